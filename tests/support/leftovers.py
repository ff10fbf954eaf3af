"""Fails a test that leaves a thread or an asyncio task behind, because it would disturb later tests of the same process.

The check follows the test's teardown. A fixture that outlives the test owns the threads and event loops that its set-up starts.
A test whose handler hangs for good opts out with `@pytest.mark.leaves_running("the reason")`.
"""

from __future__ import annotations

import asyncio
import concurrent.futures.thread
import gc
import sys
import threading
import time
import traceback
from collections.abc import Generator
from typing import Any
from weakref import WeakSet

import pytest

from jmsclient.concurrency.thread_pool import ThreadPool

GRACE = 10.0
"""Seconds for the test's threads to end. A close only signals some threads, and the machine may be busy."""
_BEFORE_COLLECTING = 0.2
"""Most threads end within these seconds. The others may be waiting for their owner to be collected, which takes longer."""
_IDLE_LOOPS = (ThreadPool._run.__code__, concurrent.futures.thread._worker.__code__)
_HAS_FAILED = pytest.StashKey[bool]()
_threads_of_others: WeakSet[threading.Thread] = WeakSet()
_loops_of_others: WeakSet[asyncio.AbstractEventLoop] = WeakSet()
_tasks: WeakSet[asyncio.Task[Any]] = WeakSet()


def pytest_configure(config: pytest.Config) -> None:
    """Record each task, because asyncio lists only those of a given loop."""
    create_task = asyncio.BaseEventLoop.create_task

    def create_recorded_task(loop: asyncio.BaseEventLoop, *arguments: Any, **keywords: Any) -> asyncio.Task[Any]:
        task = create_task(loop, *arguments, **keywords)
        _tasks.add(task)
        return task

    patch = pytest.MonkeyPatch()
    patch.setattr(asyncio.BaseEventLoop, "create_task", create_recorded_task)
    config.add_cleanup(patch.undo)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    _threads_of_others.update(threading.enumerate())
    _tasks.clear()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    if request.scope == "function":
        return (yield)
    earlier_threads = set(threading.enumerate())
    earlier_tasks = set(_tasks)
    try:
        return (yield)
    finally:
        _threads_of_others.update(set(threading.enumerate()) - earlier_threads)
        _loops_of_others.update(task.get_loop() for task in set(_tasks) - earlier_tasks)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    item.stash[_HAS_FAILED] = item.stash.get(_HAS_FAILED, False) or report.failed
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    yield
    if item.stash.get(_HAS_FAILED, False) or item.get_closest_marker("leaves_running"):
        return
    if leftovers := [*map(_describe, _remaining_threads()), *_remaining_tasks()]:
        pytest.fail("\n".join(["the test must close what it starts, but it has left this behind:", *leftovers]), pytrace=False)


def _remaining_threads() -> list[threading.Thread]:
    if not _wait_for_threads(_BEFORE_COLLECTING):
        return []
    gc.collect()
    return _wait_for_threads(GRACE)


def _wait_for_threads(seconds: float) -> list[threading.Thread]:
    deadline = time.monotonic() + seconds
    while (threads := [thread for thread in threading.enumerate() if _is_at_work(thread)]) and time.monotonic() < deadline:
        time.sleep(0.002)
    return threads


def _is_at_work(thread: threading.Thread) -> bool:
    """Return whether this is a thread of the test that can still act. A pool's idle thread only waits to end."""
    if thread in _threads_of_others or (frame := sys._current_frames().get(thread.ident or 0)) is None:
        return False
    return frame.f_code not in _IDLE_LOOPS


def _describe(thread: threading.Thread) -> str:
    frame = sys._current_frames().get(thread.ident or 0)
    return f"the thread {thread.name!r}\n{''.join(traceback.format_stack(frame, limit=4)) if frame else ''}"


def _remaining_tasks() -> list[str]:
    """Describe the unfinished tasks, and those with an unread error. asyncio logs both when a later test collects them."""
    tasks = [task for task in list(_tasks) if task.get_loop() not in _loops_of_others]
    return [f"the task {task!r}" for task in tasks if not task.done() or task._log_traceback]
