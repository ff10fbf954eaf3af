"""Ends hanging tests in the cases that pytest-timeout misses.

The SIGALRM timer of pytest-timeout works only if the main thread runs Python code again, and a test may lose the signal. Its thread
timer prints no stacks under pytest-xdist. A test failure cancels both timers, so fixture teardown has no time limit just when it is
most likely to hang.

This watchdog uses faulthandler, which needs no Python code to run. It fires `GRACE` seconds after the test's own timeout, writes
all stacks to the real stderr and ends the process. Under pytest-xdist that counts as one failed test (see `xdist_scheduler.py`).
"""

from __future__ import annotations

import faulthandler
import os
import sys
from typing import Any

import pytest

try:
    from pytest_timeout import is_debugging
except ImportError:  # without pytest-timeout nothing calls the hooks below
    is_debugging = lambda: False  # noqa: E731

GRACE = 60.0
"""Seconds between a test's own timeout and the end of its process. Process exit may take twice this long."""

_STDERR = pytest.StashKey[int]()
_LIMIT = pytest.StashKey[Any]()
_ENDED = pytest.StashKey[bool]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_STDERR] = os.dup(
        sys.__stderr__.fileno() if sys.__stderr__ is not None else 2
    )  # pytest does not capture output yet


def pytest_unconfigure(config: pytest.Config) -> None:
    """Limit the time until the process exits, because a leftover thread may block the exit.

    Workers of pytest-xdist are exempt, because they wait for each other.
    """
    if not is_debugging() and not hasattr(config, "workerinput"):
        faulthandler.dump_traceback_later(2 * GRACE, file=config.stash[_STDERR], exit=True)


@pytest.hookimpl(tryfirst=True, optionalhook=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> bool | None:
    """Start the watchdog. It replaces the thread timer of pytest-timeout, which would also end the process."""
    if is_debugging():
        return None
    item.stash[_LIMIT] = settings
    item.stash[_ENDED] = False
    replaces_timer = settings.method == "thread"
    faulthandler.dump_traceback_later(
        settings.timeout + (0.0 if replaces_timer else GRACE), file=item.config.stash[_STDERR], exit=True
    )
    return True if replaces_timer else None


@pytest.hookimpl(tryfirst=True, optionalhook=True)
def pytest_timeout_cancel_timer(item: pytest.Item) -> None:
    item.stash[_ENDED] = True
    faulthandler.cancel_dump_traceback_later()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Restart the timer and the watchdog if a test failure cancelled them."""
    settings = item.stash.get(_LIMIT, None)
    if settings is not None and item.stash[_ENDED] and not settings.func_only:
        item.config.pluginmanager.hook.pytest_timeout_set_timer(item=item, settings=settings)
