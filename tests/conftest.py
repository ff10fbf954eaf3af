"""Shared pytest setup, and fixtures for real servers. A server is either given by URL or started on a free port.

If neither is possible, the test is skipped with the reason. With JMSCLIENT_REQUIRE_REAL=1, as in CI, it fails instead.
"""

from __future__ import annotations

import contextlib
import gc
import os
import shutil
import signal
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path

import hypothesis.core
import pytest
from hypothesis import HealthCheck, settings

from jmsclient.events import Event, logger_of, subscribe
from jmsclient.settings import CONFIG_VARIABLE, VARIABLES
from jmsclient.worker.local_histories import TEST_FOLDER_VARIABLE
from tests.support.brokers.fixtures import *  # noqa: F403  fixtures for all tests
from tests.support.environment import bypass_proxies_for_local_servers, needs_lua, unavailable
from tests.support.hang_watchdog import (  # noqa: F401  hooks
    pytest_configure,
    pytest_runtest_teardown,
    pytest_timeout_cancel_timer,
    pytest_timeout_set_timer,
    pytest_unconfigure,
)
from tests.support.random_cases import tries
from tests.support.rule_option import pytest_addoption, pytest_collection_modifyitems  # noqa: F401  hooks
from tests.support.seeds import FIXED_SEED, SEED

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

# The temporary folder is often in memory, or on a container's own file system, where a worker would refuse a SQLite history.
os.environ[TEST_FOLDER_VARIABLE] = os.path.realpath(tempfile.gettempdir())

bypass_proxies_for_local_servers()

settings.register_profile(
    "repeatable",
    max_examples=tries(100),
    derandomize=SEED == FIXED_SEED,
    database=None,  # an earlier run's failures would be further input
    deadline=None,  # deadlines are meaningless on a shared machine
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("repeatable")
if SEED != FIXED_SEED:
    hypothesis.core.global_force_seed = SEED  # as `--hypothesis-seed` does, whose plugin is switched off

# pytest iterates over all loggers between test phases, and fails if a library thread creates a logger at that moment.
for area in ("amqp", "background", "connection", "consumer", "embedded", "history", "intake", "session", "transport", "trigger"):
    logger_of(area)

pytest_plugins = [f"tests.support.{name}" for name in ("isolation", "leftovers", "levels", "servers.fixtures", "source_scans")]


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


@pytest.fixture
def events() -> Iterator[list[Event]]:
    """Collect all events that are emitted during the test, in order."""
    emitted: list[Event] = []
    unsubscribe = subscribe(emitted.append)
    yield emitted
    unsubscribe()


@pytest.fixture(scope="session")
def java() -> None:
    """Require a Java 17 compiler and Maven."""
    missing = [tool for tool in ("mvn", "javac", "java") if shutil.which(tool) is None]
    if missing:
        unavailable(f"{', '.join(missing)} is not installed (Java 17 and Maven)")
