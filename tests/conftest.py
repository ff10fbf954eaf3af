"""Shared pytest setup, and fixtures for real servers. A server is either given by URL or started on a free port.

If neither is possible, the test is skipped with the reason. With JMSCLIENT_REQUIRE_REAL=1, as in CI, it fails instead.
"""

from __future__ import annotations

import contextlib
import gc
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from jmsclient.events import Event, logger_of, subscribe
from jmsclient.history.sweeper import Sweeper
from jmsclient.settings import CONFIG_VARIABLE, VARIABLES
from jmsclient.testing import ManualClock
from jmsclient_embedded import registry
from tests.support.brokers.fixtures import *  # noqa: F403  fixtures for all tests
from tests.support.brokers.launching import die_with_parent
from tests.support.embedded.shutdown import close_broker
from tests.support.environment import bypass_proxies_for_local_servers, free_port, needs_lua, unavailable
from tests.support.hang_watchdog import (  # noqa: F401  hooks
    pytest_configure,
    pytest_runtest_teardown,
    pytest_timeout_cancel_timer,
    pytest_timeout_set_timer,
    pytest_unconfigure,
)
from tests.support.random_cases import tries
from tests.support.rule_option import pytest_addoption, pytest_collection_modifyitems  # noqa: F401  hooks

with contextlib.suppress(ImportError):
    from tests.support.xdist_scheduler import pytest_xdist_make_scheduler  # noqa: F401  a hook; without pytest-xdist there is one process

# A background job of a shell ignores SIGINT, and `nohup` ignores SIGHUP. The programs that tests start would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)  # a program does not inherit a handler

# Workers in tests must not connect to a broker or history that is configured in the developer's environment.
for variable in (*VARIABLES.values(), CONFIG_VARIABLE):
    os.environ.pop(variable, None)

bypass_proxies_for_local_servers()

# Hypothesis deadlines are meaningless on a shared machine.
settings.register_profile("unhurried", max_examples=tries(100), deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("unhurried")

# pytest iterates over all loggers between test phases, and fails if a library thread creates a logger at that moment.
for area in ("amqp", "background", "connection", "consumer", "embedded", "history", "intake", "session", "transport", "trigger"):
    logger_of(area)

pytest_plugins = ["tests.support.levels", "tests.support.source_scans"]

REDIS_URL = "JMSCLIENT_TEST_REDIS_URL"


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude the collected modules and tests from garbage collection, because they live until the end of the run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Give all tests that lack Lua one location, so that the summary has one line for them."""
    if isinstance(report.longrepr, tuple) and report.longrepr[2].endswith(needs_lua.kwargs["reason"]):
        report.longrepr = (str(Path(__file__).parent), None, report.longrepr[2])


def pytest_runtest_logfinish() -> None:
    """Stop the sweepers of the histories that a test has left open on a manual clock, which they poll every millisecond."""
    for thread in threading.enumerate():
        match getattr(thread, "_args", None):
            case [Sweeper() as sweeper, ManualClock(), *_]:
                sweeper.close()


@pytest.fixture(autouse=True, scope="module")
def _close_in_memory_brokers() -> Iterator[None]:
    """Close the in-memory brokers that a test file leaves open.

    Each has a thread that may poll a manual clock every millisecond.
    """
    yield
    for broker in list(registry._brokers.values()):
        if broker.store is None:
            close_broker(broker)


@pytest.fixture
def events() -> Iterator[list[Event]]:
    """Collect all events that are emitted during the test, in order."""
    emitted: list[Event] = []
    unsubscribe = subscribe(emitted.append)
    yield emitted
    unsubscribe()


@pytest.fixture(scope="session")
def redis_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the URL of a Redis that tests may modify: JMSCLIENT_TEST_REDIS_URL, or a server started for this run."""
    configured_url = os.environ.get(REDIS_URL)
    if configured_url:
        yield configured_url
        return
    server = shutil.which("redis-server")
    if server is None:
        unavailable(f"redis-server is not installed and {REDIS_URL} is not set")
        return
    folder = tmp_path_factory.mktemp("redis")
    port = free_port()
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", str(folder)]
    options += ["--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0"]
    with (folder / "log.txt").open("wb") as log:
        process = subprocess.Popen([*die_with_parent(), server, *options], stdout=log, stderr=log)
    try:
        wait_for_redis(process, port, folder / "log.txt")
        yield f"redis://127.0.0.1:{port}/0"
    finally:
        process.terminate()
        process.wait(10)


@pytest.fixture(scope="session")
def java() -> None:
    """Require a Java 17 compiler and Maven."""
    missing = [tool for tool in ("mvn", "javac", "java") if shutil.which(tool) is None]
    if missing:
        unavailable(f"{', '.join(missing)} is not installed (Java 17 and Maven)")


def wait_for_redis(process: subprocess.Popen[bytes], port: int, log: Path) -> None:
    end = time.monotonic() + 20
    while process.poll() is None and time.monotonic() < end:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
            connection.sendall(b"PING\r\n")
            if connection.recv(16).startswith(b"+PONG"):
                return
        time.sleep(0.02)
    pytest.fail(f"redis-server does not answer on port {port}:\n{log.read_text(errors='replace')}", pytrace=False)
