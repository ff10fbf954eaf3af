"""The background executor: ordering, errors, posted and scheduled tasks, and shutdown."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from jmsclient.errors import RequestTimeoutError
from jmsclient.events import Event, subscribe
from jmsclient.jms.core.background_executor import BackgroundExecutor
from jmsclient.testing import ManualClock
from tests.support.waiting import wait_until


@pytest.fixture
def background() -> Iterator[BackgroundExecutor]:
    background = BackgroundExecutor("test")
    yield background
    background.stop()


def test_calls_run_on_the_executor_thread(background: BackgroundExecutor) -> None:
    names = [background.call(lambda: threading.current_thread().name) for _ in range(3)]
    assert names == ["jmsclient-test-background"] * 3


def test_call_propagates_exception_to_caller(background: BackgroundExecutor) -> None:
    with pytest.raises(ZeroDivisionError):
        background.call(lambda: 1 / 0)
    assert background.call(lambda: 7) == 7


def test_nested_call_does_not_deadlock(background: BackgroundExecutor) -> None:
    assert background.call(lambda: background.call(lambda: 7)) == 7


def test_call_shielded_offloads_only_from_main_thread(background: BackgroundExecutor) -> None:
    assert background.call_shielded(threading.get_ident) != threading.get_ident()
    results: list[bool] = []
    thread = threading.Thread(target=lambda: results.append(background.call_shielded(threading.get_ident) == threading.get_ident()))
    thread.start()
    thread.join()
    assert results == [True]


def test_failed_posted_task_is_logged_and_next_task_runs(background: BackgroundExecutor) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    done: list[int] = []
    background.post(lambda: 1 / 0)
    background.post(lambda: done.append(1))
    wait_until(lambda: done)
    unsubscribe()
    assert [event.name for event in events] == ["note_failed"]


def test_scheduled_tasks_run_in_due_order() -> None:
    clock = ManualClock()
    background = BackgroundExecutor("timed", clock)
    done: list[str] = []
    start = clock.monotonic()
    background.post_at(start + 2, lambda: done.append("second"))
    background.post_at(start + 1, lambda: done.append("first"))
    wait_until(lambda: clock.waiters)
    background.call(lambda: None)
    assert done == []
    clock.advance(2)
    wait_until(lambda: len(done) == 2)
    background.stop()
    assert done == ["first", "second"]


@pytest.mark.slow
def test_call_after_stop_runs_on_calling_thread() -> None:
    background = BackgroundExecutor("ended")
    background.stop()
    assert background.call(threading.get_ident) == threading.get_ident()


def test_timed_out_call_still_runs() -> None:
    background = BackgroundExecutor("test")
    free, done = threading.Event(), threading.Event()
    background.post(lambda: free.wait(10))
    for timeout in (0.0, 0.05):
        with pytest.raises(RequestTimeoutError):
            background.call(done.set, timeout)
    free.set()
    assert done.wait(20)
    assert background.call(lambda: 7, 5.0) == 7
    background.stop()
