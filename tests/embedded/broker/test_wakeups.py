"""Tests the wakeups between the broker's threads: no wakeup is lost, and unrelated wakeups do not complete a future."""

from __future__ import annotations

import errno
import gc
import os
import threading
import time
from collections.abc import Callable

import pytest

from jmsclient.clock import SYSTEM_CLOCK, Wakeup
from jmsclient.errors import RequestTimeoutError
from jmsclient.system.wakeup import EventfdWakeup, new_wakeup, thread_wakeup
from jmsclient.testing import ManualClock
from jmsclient_embedded.broker.executor import StepFuture
from tests.support.waiting import TIMEOUT

ROUNDS = 3_000


def run_on_thread(call: Callable[[], object]) -> None:
    """Run `call` on a thread other than the main thread."""
    done = []

    def run() -> None:
        call()
        done.append(True)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(TIMEOUT)
    assert done


def test_wakeups_sent_before_a_wait_are_kept_and_merged_into_one() -> None:
    wakeup = EventfdWakeup()
    for _ in range(3):
        wakeup.wake()
    assert wakeup.wait(TIMEOUT)
    assert not wakeup.wait(0)
    assert not wakeup.wait(0.001)
    assert not wakeup.wait(-1.0)
    wakeup.wake()
    assert wakeup.wait(0)
    wakeup.wake()
    assert wakeup.wait()
    wakeup.wake()
    assert wakeup.wait(1e9)


def test_wait_lasts_until_timeout() -> None:
    started = time.monotonic()
    assert not EventfdWakeup().wait(0.02)
    assert time.monotonic() - started >= 0.02


def test_no_wakeup_is_lost_between_two_threads() -> None:
    ping, pong = EventfdWakeup(), EventfdWakeup()
    seen, sent = [0], [0]

    def respond() -> None:
        while seen[0] < ROUNDS:
            assert ping.wait(TIMEOUT)
            while seen[0] < sent[0]:
                seen[0] = sent[0]
                pong.wake()

    thread = threading.Thread(target=respond)
    thread.start()
    for number in range(1, ROUNDS + 1):
        sent[0] = number
        ping.wake()
        while seen[0] < number:
            assert pong.wait(TIMEOUT if number % 2 else None)
    thread.join(TIMEOUT)
    assert not thread.is_alive()


def test_no_wakeup_is_lost_with_many_waking_threads() -> None:
    wakeup, remaining = EventfdWakeup(), list(range(8 * ROUNDS))
    done = []

    def wake() -> None:
        for _ in range(ROUNDS):
            done.append(remaining.pop())
            wakeup.wake()

    threads = [threading.Thread(target=wake) for _ in range(8)]
    for thread in threads:
        thread.start()
    while len(done) < 8 * ROUNDS:
        assert wakeup.wait(TIMEOUT)
    for thread in threads:
        thread.join(TIMEOUT)


def test_thread_wakeup_is_per_thread_and_closed_afterwards(monkeypatch: pytest.MonkeyPatch) -> None:
    def get_twice() -> tuple[Wakeup, Wakeup]:
        return thread_wakeup(SYSTEM_CLOCK), thread_wakeup(SYSTEM_CLOCK)

    pairs: list[tuple[Wakeup, Wakeup]] = []
    for _ in range(2):
        run_on_thread(lambda: pairs.append(get_twice()))
    (first, again), (other, _) = pairs
    assert first is again is not other
    assert isinstance(first, EventfdWakeup)
    file = first._file
    os.fstat(file)
    closed: list[int] = []  # records the closes, because the descriptor number may be reused
    close = os.close
    monkeypatch.setattr(os, "close", lambda number: (closed.append(number), close(number)))
    del first, again
    pairs.clear()
    gc.collect()
    assert file in closed


@pytest.mark.rule("IF-40")
def test_main_thread_and_manual_clock_do_not_use_eventfd() -> None:
    assert threading.current_thread() is threading.main_thread()
    assert not isinstance(thread_wakeup(SYSTEM_CLOCK), EventfdWakeup)
    others: list[Wakeup] = []
    run_on_thread(lambda: others.append(thread_wakeup(ManualClock())))
    assert not isinstance(others[0], EventfdWakeup)
    assert not isinstance(new_wakeup(ManualClock()), EventfdWakeup)
    assert isinstance(new_wakeup(SYSTEM_CLOCK), EventfdWakeup)


def test_wakeup_falls_back_to_lock_without_file_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(value: int) -> int:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(os, "eventfd", fail)
    wakeup = new_wakeup(SYSTEM_CLOCK)
    wakeup.wake()
    assert wakeup.wait(TIMEOUT)


def test_future_ignores_wakeups_for_other_futures() -> None:
    def wait_for_futures() -> None:
        late: StepFuture[int] = StepFuture(SYSTEM_CLOCK)
        with pytest.raises(RequestTimeoutError):
            late.wait(SYSTEM_CLOCK.deadline(0.001))
        future: StepFuture[int] = StepFuture(SYSTEM_CLOCK)
        late.set_result(1)  # no thread waits for this future any more
        threading.Timer(0.02, lambda: future.set_result(2)).start()
        assert future.wait(SYSTEM_CLOCK.deadline(TIMEOUT)) == 2
        both = future.new_sibling()
        third: StepFuture[int] = StepFuture(SYSTEM_CLOCK)

        def complete() -> None:
            both.set_result(3)
            third.set_result(4)

        run_on_thread(complete)
        assert third.wait(SYSTEM_CLOCK.deadline(TIMEOUT)) == 4
        assert both.wait(SYSTEM_CLOCK.deadline(TIMEOUT)) == 3

    run_on_thread(wait_for_futures)


def test_future_completed_by_waiting_thread_needs_no_wakeup() -> None:
    def wait_for_futures() -> None:
        woken: list[Wakeup] = []
        future: StepFuture[int] = StepFuture(SYSTEM_CLOCK, woken.append)
        future.set_result(1)
        assert future.wait(SYSTEM_CLOCK.deadline(TIMEOUT)) == 1
        other: StepFuture[int] = StepFuture(SYSTEM_CLOCK, woken.append)
        run_on_thread(lambda: other.set_result(2))
        assert woken == [thread_wakeup(SYSTEM_CLOCK)]
        assert other.wait(SYSTEM_CLOCK.deadline(TIMEOUT)) == 2

    run_on_thread(wait_for_futures)
