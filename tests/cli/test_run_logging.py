"""Tests that the application's logging configuration takes effect under `jmsclient run`."""

from __future__ import annotations

import json
import logging
import signal
import sys
from types import SimpleNamespace

import pytest

from jmsclient.cli.logs import CommandLogging
from jmsclient.instrumentation import instruments
from jmsclient.settings import LayeredSettings

APP = """
import contextlib, logging, logging.config, logging.handlers, sys
from jmsclient import Worker, connect

CONSOLE = {{"version": 1, "handlers": {{"console": {{"class": "logging.StreamHandler"}}}}}}
add_request = lambda record: vars(record).setdefault("request", "-")
{at_import}

@contextlib.contextmanager
def lifespan(worker):
    {at_start}
    with connect("embedded:") as connection:
        connection.send("orders", "tea")
        yield

worker = Worker("embedded:", history=None, lifespan=lifespan)

@worker.trigger("orders")
def book(order: str):
    logging.getLogger("shop").debug("details")
    logging.getLogger("shop").info("booking")
    print("handled")
"""


def run(jmsclient, *options, at_import="", at_start="pass"):
    jmsclient.write("app.py", APP.format(at_import=at_import, at_start=at_start))
    running = jmsclient.start("run", "app:worker", *options)
    running.wait_for("handled")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0, running.text()
    return running.text()


@pytest.mark.parametrize("moment", ["at_import", "at_start"])
def test_basic_config_takes_effect(jmsclient, moment):
    code = "logging.getLogger('shop').info('early'); logging.basicConfig(filename='app.log', level='DEBUG', format='> %(message)s')"
    output = run(jmsclient, **{moment: code})
    log = (jmsclient.folder / "app.log").read_text()
    assert (log.count("> details"), log.count("runs orders")) == (1, 1)
    assert (output.count("early"), output.count("booking")) == (1, 0)


@pytest.mark.parametrize(
    "code",
    [
        "logging.config.dictConfig({**CONSOLE, 'root': {'handlers': ['console'], 'level': 'INFO'}})",
        "logging.config.dictConfig({**CONSOLE, 'root': {'level': 'INFO'}})",
        "logging.config.dictConfig({**CONSOLE, 'loggers': {'shop': {'handlers': ['console']}}})",
        "logging.root.addHandler(logging.StreamHandler(sys.stdout))",
        "logging.getLogger('shop').addHandler(logging.NullHandler())",
        "logging.root.addHandler(logging.handlers.BufferingHandler(10))",
        "logging.basicConfig(format='%(request)s %(message)s'); logging.root.handlers[0].addFilter(add_request)",
        "logging.info('adds a handler to the root logger')",
    ],
)
@pytest.mark.parametrize("moment", ["at_import", "at_start"])
@pytest.mark.slow_except(3)
def test_no_line_is_lost_or_doubled(jmsclient, code, moment):
    output = run(jmsclient, **{moment: code})
    assert (output.count("booking"), output.count("runs orders")) == (1, 1), output


def test_level_alone_keeps_the_format_and_the_flag_still_governs_the_library(jmsclient):
    output = run(jmsclient, "--log-format", "json", "--log-level", "warning", at_import="logging.basicConfig(level='DEBUG')")
    assert "details" in [json.loads(line)["message"] for line in output.splitlines() if line.startswith("{")]
    assert "runs orders" not in output


@pytest.mark.parametrize(
    "setup", [{"at_import": "logging.basicConfig(format='> %(message)s')"}, {"at_start": "logging.basicConfig(filename='app.log')"}]
)
def test_log_format_that_has_no_effect_is_reported(jmsclient, setup):
    lines = run(jmsclient, "--log-format", "json", **setup).splitlines()
    (warning,) = [json.loads(line) for line in lines if "--log-format has no effect" in line]
    assert warning["level"] == "warning"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("emit", "logger"), [("logger.log(record)", ""), ("from loguru import logger; logger.log(record)", "shop")]
)
def test_records_that_go_to_loguru_are_printed_once(jmsclient, emit, logger):
    jmsclient.write("loguru.py", "class Logger:\n    def log(self, record): print(record.getMessage())\nlogger = Logger()")
    code = (
        "from loguru import logger\n"
        f"class Intercept(logging.Handler):\n    def emit(self, record): {emit}\n"
        f"logging.getLogger({logger!r}).addHandler(Intercept())"
    )
    output = run(jmsclient, at_import=code)
    assert (output.count("booking"), output.count("runs orders")) == (1, 1)


@pytest.mark.parametrize(("level", "expected"), [(logging.WARNING, logging.INFO), (logging.ERROR, logging.ERROR)])
def test_handler_of_opentelemetry_does_not_count_as_a_chosen_level(monkeypatch, level, expected):
    """`tests/scenarios/tracers` tests the real launcher."""
    root = logging.RootLogger(level)
    root.addHandler(type("LoggingHandler", (logging.NullHandler,), {"__module__": "opentelemetry.sdk._logs"})())
    with monkeypatch.context() as patch:
        patch.setattr(logging, "root", root)
        patch.setattr(logging, "lastResort", None)
        patch.setattr(instruments, "log_context", False)
        CommandLogging(LayeredSettings())
    assert root.level == expected


def test_level_of_django_wins_beside_the_handler_of_opentelemetry(monkeypatch):
    root = logging.RootLogger(logging.WARNING)
    root.addHandler(type("LoggingHandler", (logging.NullHandler,), {"__module__": "opentelemetry.sdk._logs"})())
    django = SimpleNamespace(settings=SimpleNamespace(configured=True, LOGGING={"root": {"level": "WARNING"}}))
    settings = LayeredSettings()
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "django.conf", django)
        patch.setattr(logging, "root", root)
        patch.setattr(logging, "lastResort", None)
        patch.setattr(instruments, "log_context", False)
        CommandLogging(settings)
    assert root.level == logging.WARNING
