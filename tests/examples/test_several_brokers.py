"""Runs the example for several brokers as a program, and stops it with real signals."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from jmsclient import connect
from tests.support.environment import free_port
from tests.support.example_projects import EXAMPLES, assert_tests_pass
from tests.support.import_path import python_path
from tests.support.readme_shell import ReadmeShell
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.skipif(os.name == "nt", reason="sends POSIX signals")]
FOLDER = EXAMPLES / "several_brokers"
SIGNALS = pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["SIGINT", "SIGTERM"])
GATED = """
import alert_service

def gated_print(text, flush):
    print(text, flush=flush)
    input()
    print("finished", flush=flush)

alert_service.print = gated_print
raise SystemExit(alert_service.main())
"""
LATE_WORKER = """
import time, alert_service

class LateWorker(alert_service.Worker):
    def run(self):
        time.sleep(5 * alert_service.POLL_INTERVAL)
        return super().run()

late = LateWorker("embedded:late")
late.include(alert_service.router)
alert_service.run_all([alert_service.Worker("embedded:empty"), late])
"""


class Service:
    """The example's process, and its two brokers."""

    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.urls = [f"embedded:?store={folder}/{name}.db&attach=yes" for name in ("east", "west")]
        self.east, self.west = (stack.enter_context(connect(url)) for url in self.urls)

    def start(self, *more_urls, source=None, **variables):
        environment = {**os.environ, "BROKER_URLS": " ".join([*more_urls, *self.urls]), **variables}
        environment["JMSCLIENT_CONFIG"] = str(FOLDER / "jmsclient.toml")
        environment["PYTHONPATH"] = python_path(FOLDER)
        command = [sys.executable, *(["-c", source] if source else [FOLDER / "alert_service.py"])]
        with (self.folder / "output").open("w") as output:
            process = subprocess.Popen(
                command, cwd=self.folder, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=output
            )
        self.process = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def output(self):
        return (self.folder / "output").read_text()

    def wait_for(self, text, count=1):
        wait_until(lambda: self.output().count(text) >= count, message=self.output)

    def assert_exit_code(self, code):
        assert self.process.wait(TIMEOUT) == code, self.output()


@pytest.fixture
def service(tmp_path):
    with ExitStack() as stack:
        yield Service(tmp_path, stack)


def send(connection, *names):
    for name in names:
        connection.send("alerts", {"id": name, "text": "disk full"})


def waiting(connection):
    return [message.body["id"] for message in connection.create_session().create_browser("alerts")]


def test_example_passes_its_own_test():
    assert_tests_pass(["several_brokers"])


@SIGNALS
def test_each_alert_is_handled_once_while_a_third_broker_is_down(service, number):
    send(service.east, "both", "east")
    send(service.west, "both", "west")
    service.start(f"amqp://127.0.0.1:{free_port()}")
    service.wait_for("disk full", 3)
    wait_until(lambda: not waiting(service.east) and not waiting(service.west))
    service.process.send_signal(number)
    service.assert_exit_code(0)
    assert [service.output().count(f"alert {name}: ") for name in ("both", "east", "west")] == [1, 1, 1]


@SIGNALS
def test_signal_lets_the_running_handler_finish(service, number):
    send(service.east, "first", "second")
    service.start(source=GATED)
    service.wait_for("alert first")
    service.wait_for("runs alerts", 2)
    service.process.send_signal(number)
    service.wait_for("has stopped")  # the idle worker
    service.process.communicate(b"\n", TIMEOUT)
    service.assert_exit_code(0)
    assert service.output().count("finished\n") == 1
    assert waiting(service.east) == ["second"]


def test_handler_that_outlasts_the_grace_period_gives_exit_code_1(service):
    send(service.east, "first")
    service.start(source=GATED.replace("input()", "import threading; threading.Event().wait()"), JMSCLIENT_GRACE="0.5")
    service.wait_for("alert first")
    service.process.terminate()
    service.assert_exit_code(1)
    assert waiting(service.east) == ["first"]


def test_error_also_stops_a_worker_that_starts_later(service):
    service.start(source=LATE_WORKER)
    service.assert_exit_code(1)
    assert "ConfigurationError: the worker has no trigger" in service.output()


@pytest.mark.real
def test_refused_login_stops_all_workers(service, artemis):
    service.start(artemis.url.replace(f"//{artemis.user}:", "//nobody:", 1))
    service.assert_exit_code(1)
    assert "ConfigurationError" in service.output()


@pytest.mark.real
@pytest.mark.full
def test_readme_commands_start_the_service(service, tmp_path):
    addresses = dict(zip((f"amqps://app:secret@{name}.example.com" for name in ("east", "west")), service.urls, strict=True))
    send(service.east, "east")
    send(service.west, "west")
    with closing(ReadmeShell(tmp_path, "examples/several_brokers/README.md", addresses)) as shell:
        shell.run("cd", "pip install", "export")
        shell.start("python").wait_for("disk full", 2)
    assert shell.untyped == []
