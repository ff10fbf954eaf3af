"""The background executor: order, errors, notes, the end (architecture "Threads, signals, finalizers")."""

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


def test_calls_run_on_its_thread_one_after_the_other(background: BackgroundExecutor) -> None:
    names = [background.call(lambda: threading.current_thread().name) for _ in range(3)]
    assert names == ["jmsclient-test-background"] * 3


def test_a_call_raises_what_the_work_raised(background: BackgroundExecutor) -> None:
    with pytest.raises(ZeroDivisionError):
        background.call(lambda: 1 / 0)
    assert background.call(lambda: 7) == 7


def test_a_call_from_its_own_thread_does_not_wait_for_itself(background: BackgroundExecutor) -> None:
    assert background.call(lambda: background.call(lambda: 7)) == 7


def test_shielded_moves_only_the_main_threads_work(background: BackgroundExecutor) -> None:
    assert background.call_shielded(threading.get_ident) != threading.get_ident()
    found: list[bool] = []
    thread = threading.Thread(target=lambda: found.append(background.call_shielded(threading.get_ident) == threading.get_ident()))
    thread.start()
    thread.join()
    assert found == [True]


def test_a_note_that_fails_is_told_and_the_next_is_done(background: BackgroundExecutor) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    done: list[int] = []
    background.post(lambda: 1 / 0)
    background.post(lambda: done.append(1))
    wait_until(lambda: done)
    unsubscribe()
    assert [event.name for event in events] == ["note_failed"]


def test_what_is_timed_runs_when_due_in_order() -> None:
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


def test_after_the_end_calls_are_done_by_the_caller() -> None:
    background = BackgroundExecutor("ended")
    background.stop()
    assert background.call(threading.get_ident) == threading.get_ident()


def test_a_call_that_is_not_done_in_time_is_done_all_the_same() -> None:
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
