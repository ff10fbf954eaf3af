"""Tests direct mode: fast handlers run on the pipeline thread, and another thread takes over the pipeline if a handler is slow
(TR-62, TR-40).
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from jmsclient import Message, Worker
from jmsclient.history import State, open_history
from jmsclient.testing import ScriptedBackend
from jmsclient.trigger.execution import threads as handler_threads
from jmsclient.trigger.execution.threads import MIN_FAST_GROUPS, DirectMode, HandlerThreads
from tests.support.waiting import wait_until

Q = "queue:///orders"
LONG_TIMEOUT = 60.0


@pytest.fixture(autouse=True)
def _any_group_is_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Count every group as fast, even on a busy machine. The watching thread still detects slow calls."""
    monkeypatch.setattr(handler_threads, "FAST_GROUP_SECONDS", LONG_TIMEOUT)


def chain_of(execute: Callable[[Any], None] = lambda call: call()) -> Any:
    """Return a stand-in for a `CallChain`."""
    return SimpleNamespace(execute=execute)


class GroupDispatcher:
    """Dispatches groups of calls to `HandlerThreads` as a pipeline does, starting on its own thread."""

    def __init__(self, number: int, groups: list[list[Callable[[], None]]]) -> None:
        self.groups = iter(groups)
        self.remaining = 0
        self.ran: Counter[Any] = Counter()
        self.running = self.max_running = self.taken_over = 0
        self.thread_names: list[str] = []
        self.ended = threading.Event()
        self._lock = threading.Lock()
        self._call_finished = threading.Event()
        self.finished: deque[Any] = deque()
        self.threads = HandlerThreads(
            "test", number, chain_of(self._execute), self.finished, self._call_finished.set, is_adaptive=True
        )
        self.first = threading.Thread(target=self._begin, name="dispatcher", daemon=True)

    def begin(self) -> None:
        self.first.start()

    def _begin(self) -> None:
        if not self._dispatch():
            self.threads.serve()

    def _take_over(self) -> bool:
        self.taken_over += 1
        return self._dispatch()

    def _dispatch(self) -> bool:
        while True:
            self._call_finished.clear()
            while self.finished:
                self.finished.popleft()
                self.remaining -= 1
            if self.remaining:
                self._call_finished.wait(LONG_TIMEOUT)
                continue
            self.threads.on_all_finished()
            group = next(self.groups, None)
            if group is None:
                self.threads.stop(5.0)
                self.ended.set()
                return True
            self.remaining = len(group)
            if not self.threads.direct_mode.active:
                self.threads.start(group)  # type: ignore[arg-type]
            elif not self.threads.run_directly(group, self._take_over):  # type: ignore[arg-type]
                return False

    def _execute(self, call: Any) -> None:
        with self._lock:
            self.running += 1
            self.max_running = max(self.max_running, self.running)
            self.ran[call] += 1
            self.thread_names.append(threading.current_thread().name)
        call()
        with self._lock:
            self.running -= 1


@pytest.fixture
def no_leaked_threads() -> Iterator[None]:
    before = set(threading.enumerate())
    yield
    wait_until(lambda: set(threading.enumerate()) <= before, 30, message=lambda: set(threading.enumerate()) - before)


def calls(number: int) -> list[Callable[[], None]]:
    """Return `number` distinct functions that do nothing."""
    return [lambda index=index: None for index in range(number)]  # type: ignore[misc]


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("no_leaked_threads")
def test_calls_run_on_the_pipeline_thread_after_several_fast_groups_of_calls() -> None:
    groups = [calls(3) for _ in range(MIN_FAST_GROUPS + 5)]
    dispatcher = GroupDispatcher(2, groups)
    dispatcher.begin()
    assert dispatcher.ended.wait(LONG_TIMEOUT)
    assert dispatcher.taken_over == 0
    assert set(dispatcher.ran.values()) == {1}
    assert "dispatcher" not in dispatcher.thread_names[: 3 * MIN_FAST_GROUPS]
    assert dispatcher.thread_names[3 * MIN_FAST_GROUPS :] == ["dispatcher"] * 15


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("no_leaked_threads")
def test_another_thread_takes_over_the_pipeline_during_a_slow_direct_call() -> None:
    proceed, behind, later = threading.Event(), threading.Event(), threading.Event()
    slow = [*calls(1), lambda: _wait_for(proceed), behind.set]
    groups = [*[calls(3) for _ in range(MIN_FAST_GROUPS)], slow, [lambda: _wait_for(later), proceed.set]]
    dispatcher = GroupDispatcher(2, groups)
    dispatcher.begin()
    assert behind.wait(LONG_TIMEOUT), "the next call should run while the slow call blocks"
    assert dispatcher.taken_over == 1
    proceed.set()
    later.set()
    assert dispatcher.ended.wait(LONG_TIMEOUT)
    assert set(dispatcher.ran.values()) == {1}
    assert dispatcher.max_running == 2
    dispatcher.first.join(LONG_TIMEOUT)
    assert not dispatcher.first.is_alive(), "the replaced thread should exit with the handler threads"


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("no_leaked_threads")
def test_full_concurrency_is_available_after_another_thread_takes_over_the_pipeline() -> None:
    proceed, behind, both = threading.Event(), threading.Event(), threading.Barrier(2, timeout=LONG_TIMEOUT)
    groups = [*[calls(2) for _ in range(MIN_FAST_GROUPS)], [lambda: _wait_for(proceed), behind.set]]
    meet = [lambda: bool(both.wait()), lambda: bool(both.wait())]
    dispatcher = GroupDispatcher(2, [*groups, meet])  # type: ignore[list-item]
    dispatcher.begin()
    assert behind.wait(LONG_TIMEOUT)
    proceed.set()
    assert dispatcher.ended.wait(LONG_TIMEOUT)
    assert dispatcher.taken_over == 1
    assert not both.broken
    assert dispatcher.thread_names.count("dispatcher") == 2


@pytest.mark.slow
@pytest.mark.usefixtures("no_leaked_threads")
def test_pipeline_is_not_taken_over_during_a_group_of_fast_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_threads, "CHECK_INTERVAL", 0.4)
    dispatcher = GroupDispatcher(2, [*[calls(2) for _ in range(MIN_FAST_GROUPS)], [lambda: time.sleep(0.1) for _ in range(12)]])
    dispatcher.begin()
    assert dispatcher.ended.wait(LONG_TIMEOUT)
    assert dispatcher.taken_over == 0


@pytest.mark.slow
@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("no_leaked_threads")
def test_each_call_runs_once_despite_random_slow_calls() -> None:
    rng = random.Random(62)
    slow: list[Callable[[], None]] = []

    def call(seconds: float) -> Callable[[], None]:
        function = (lambda: time.sleep(seconds)) if seconds else (lambda: None)
        slow.extend([function] if seconds else [])
        return function

    groups = [[call(0.03 if rng.random() < 0.01 else 0.0) for _ in range(rng.randint(1, 8))] for _ in range(400)]
    dispatcher = GroupDispatcher(4, groups)
    dispatcher.begin()
    assert dispatcher.ended.wait(LONG_TIMEOUT)
    assert sum(dispatcher.ran.values()) == sum(map(len, groups))
    assert set(dispatcher.ran.values()) == {1}
    assert dispatcher.max_running <= 4
    assert dispatcher.taken_over > 0
    assert slow


@pytest.mark.usefixtures("no_leaked_threads")
def test_replaced_pipeline_thread_exits_after_stop() -> None:
    proceed, stopped = threading.Event(), threading.Event()
    threads: HandlerThreads

    def taken_over() -> bool:
        threads.stop(0.0)
        stopped.set()
        return True

    threads = HandlerThreads("test", 2, chain_of(), deque(), lambda: None, is_adaptive=True)
    for _ in range(MIN_FAST_GROUPS):
        threads.direct_mode.on_dispatched()
        threads.on_all_finished()
    result: list[bool] = []

    def first() -> None:
        result.append(threads.run_directly([lambda: _wait_for(proceed)], taken_over))  # type: ignore[list-item]
        threads.serve()

    thread = threading.Thread(target=first, daemon=True)
    thread.start()
    assert stopped.wait(LONG_TIMEOUT)
    proceed.set()
    thread.join(LONG_TIMEOUT)
    assert result == [False]


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("no_leaked_threads")
def test_delayed_handler_thread_does_not_take_calls_meant_to_run_directly() -> None:
    """If the late thread took a call, the concurrency limit would be exceeded and no thread would be free to watch the pipeline."""
    number, proceed, late = 2, threading.Event(), threading.Event()
    running, lock, max_running = [0], threading.Lock(), [0]
    started = threading.Semaphore(0)
    finished: deque[Any] = deque()
    returned, done = threading.Semaphore(0), threading.Event()
    taken_over = threading.Event()

    def slow() -> None:
        with lock:
            running[0] += 1
            max_running[0] = max(max_running[0], running[0])
        started.release()
        _wait_for(proceed)
        with lock:
            running[0] -= 1

    def woken() -> None:
        if threading.current_thread().name.startswith("jmsclient-") and not late.is_set():
            returned.release()
            _wait_for(late)  # pause after the thread has returned its work and before it polls for more

    def take_over() -> bool:
        taken_over.set()
        _wait_for(done)
        threads.stop(0.0)
        return True

    threads = HandlerThreads("test", number, chain_of(), finished, woken, is_adaptive=True)
    meet = threading.Barrier(2, timeout=LONG_TIMEOUT)
    threads.start([lambda: bool(meet.wait())] * 2)  # type: ignore[list-item]
    for _ in range(number):
        assert returned.acquire(timeout=LONG_TIMEOUT)
    for _ in range(MIN_FAST_GROUPS):
        threads.direct_mode.on_dispatched()
        threads.on_all_finished()

    def first() -> None:
        assert not threads.run_directly([slow] * 5, take_over)  # type: ignore[list-item]
        threads.serve()

    thread = threading.Thread(target=first, daemon=True)
    thread.start()
    assert started.acquire(timeout=LONG_TIMEOUT)
    late.set()
    assert taken_over.wait(LONG_TIMEOUT), "a watching thread should take over"
    assert started.acquire(timeout=LONG_TIMEOUT), "the other thread should run the next call"
    proceed.set()
    for _ in range(3):
        assert started.acquire(timeout=LONG_TIMEOUT)
    done.set()
    thread.join(LONG_TIMEOUT)
    assert not thread.is_alive()
    assert max_running == [number]


@pytest.mark.rule("TR-40")
@pytest.mark.usefixtures("no_leaked_threads")
def test_pipeline_is_taken_over_during_a_very_long_group_of_fast_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_threads, "MAX_CHECKS_PER_GROUP", 1)
    shared = threading.Event()
    dispatcher: GroupDispatcher

    def one_of_many() -> None:
        if dispatcher.taken_over:
            shared.set()
        shared.wait(0.001)

    dispatcher = GroupDispatcher(2, [*[calls(2) for _ in range(MIN_FAST_GROUPS)], [lambda: one_of_many() for _ in range(20_000)]])
    dispatcher.begin()
    assert shared.wait(LONG_TIMEOUT)
    assert dispatcher.ended.wait(LONG_TIMEOUT)
    assert dispatcher.taken_over == 1
    assert set(dispatcher.ran.values()) == {1}


@pytest.mark.usefixtures("no_leaked_threads")
def test_queued_calls_do_not_start_after_stop() -> None:
    started, proceed, behind = threading.Semaphore(0), threading.Event(), threading.Event()
    finished: deque[Any] = deque()
    threads = HandlerThreads("test", 2, chain_of(), finished, lambda: None)

    def slow() -> None:
        started.release()
        _wait_for(proceed)

    threads.start([slow, slow, behind.set])  # type: ignore[list-item]
    for _ in range(2):
        assert started.acquire(timeout=LONG_TIMEOUT)
    threads.stop(0.0)
    proceed.set()
    threads.stop(LONG_TIMEOUT)
    assert len(finished) == 2
    assert not behind.is_set()


def test_slow_group_of_calls_resets_the_count_of_fast_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_threads, "FAST_GROUP_SECONDS", 0.001)
    now = [0.0]
    mode = DirectMode(lambda: now[0])

    def group(seconds: float) -> bool:
        mode.on_dispatched()
        mode.on_dispatched()  # a second dispatch in the same group does not restart the timer
        now[0] += seconds
        return mode.on_group_finished()

    assert [group(0.0005) for _ in range(MIN_FAST_GROUPS - 1)] == [False] * (MIN_FAST_GROUPS - 1)
    assert not group(0.002)
    assert [group(0.0005) for _ in range(MIN_FAST_GROUPS)] == [False] * (MIN_FAST_GROUPS - 1) + [True]
    mode.enter()
    now[0] += 0.002
    assert mode.leave()
    assert not mode.active
    assert not mode.on_group_finished(), "no group was dispatched"


def test_pipeline_can_be_taken_over_only_once_and_only_while_calls_run_directly() -> None:
    mode = DirectMode()
    assert not mode.take_over()
    mode.enter()
    assert mode.take_over()
    assert not mode.take_over()
    assert not mode.leave()
    entered, proceed = threading.Event(), threading.Event()
    results: list[bool] = []

    def another() -> None:
        mode.enter()
        entered.set()
        _wait_for(proceed)
        results.append(mode.leave())

    thread = threading.Thread(target=another)
    thread.start()
    assert entered.wait(LONG_TIMEOUT)
    assert not mode.leave(), "this thread was replaced, even though another group is running"
    proceed.set()
    thread.join(LONG_TIMEOUT)
    assert results == [True]


def test_replaced_thread_wakes_pipeline_when_its_call_ends() -> None:
    wakes: list[bool] = []

    def another_runs_a_group(_: Any) -> None:
        threads.direct_mode.take_over()
        threads.direct_mode.running_thread = -1

    threads = HandlerThreads("test", 2, chain_of(another_runs_a_group), deque(), lambda: wakes.append(True), is_adaptive=True)
    assert not threads.run_directly([cast(Any, "one")], lambda: True)
    assert wakes == [True]


# -- in a trigger -----------------------------------------------------------------------------------------------------------


class HangingHandler:
    """A handler that returns immediately, except that its first call on the pipeline thread blocks until `proceed` is set."""

    def __init__(self) -> None:
        self.proceed, self.hangs = threading.Event(), threading.Event()
        self.hung: str | None = None
        self.bodies: list[str] = []

    def __call__(self, message: Message) -> None:
        self.bodies.append(str(message.body))
        if not self.hung and threading.current_thread().name == f"jmsclient-{Q}-pipeline":
            self.hung = message.message_id
            self.hangs.set()
            _wait_for(self.proceed)

    def deliver_until_hung(self, backend: ScriptedBackend) -> int:
        """Deliver messages until a call blocks, and return the number of messages delivered."""
        number = 0
        while not self.hangs.is_set():
            backend.deliver(Q, [str(index) for index in range(number, number + 100)])
            number += 100
            wait_until(lambda number=number: len(self.bodies) >= number or self.hangs.is_set(), LONG_TIMEOUT)
        return number


@pytest.fixture
def book() -> Iterator[HangingHandler]:
    handler = HangingHandler()
    yield handler
    handler.proceed.set()


@pytest.mark.rule("TR-62")
def test_trigger_handles_other_messages_while_direct_handler_hangs(backend: ScriptedBackend, book: HangingHandler) -> None:
    worker = Worker(backend.url, history=open_history("memory:"))
    worker.trigger(Q, concurrency=4, prefetch=200)(book)
    with worker:
        number = book.deliver_until_hung(backend)
        wait_until(lambda: len(book.bodies) == number)
        wait_until(lambda: backend.unsettled(Q) == [book.hung])
        backend.deliver(Q, ["later"])
        wait_until(lambda: "later" in book.bodies and len(backend.unsettled(Q)) == 1)
        book.proceed.set()
        wait_until(lambda: not backend.unsettled(Q))
        assert worker.triggers[Q].pipeline.counters.completed == number + 1
    assert set(Counter(book.bodies).values()) == {1}


@pytest.mark.rule("TR-40")
def test_lease_of_hung_direct_handler_is_renewed(
    backend: ScriptedBackend, with_manual_clock: Callable[[Worker], Worker], lease_history: Any, book: HangingHandler
) -> None:
    worker = with_manual_clock(Worker(backend.url, history=lease_history))
    worker.trigger(Q, concurrency=2, prefetch=200, lease=30.0)(book)
    with worker:
        book.deliver_until_hung(backend)
        wait_until(lambda: len(backend.unsettled(Q)) == 1)
        lease_history.advance_past_lease(30.0)
        assert lease_history.lookup(Q, book.hung).lease_alive
        book.proceed.set()
        wait_until(lambda: lease_history.lookup(Q, book.hung).state is State.COMPLETED)


def test_stop_returns_after_grace_period_despite_hung_direct_handler(backend: ScriptedBackend, book: HangingHandler) -> None:
    worker = Worker(backend.url, history=open_history("memory:"))
    worker.trigger(Q, concurrency=2, prefetch=200)(book)
    worker.start()
    book.deliver_until_hung(backend)
    pipeline = worker.triggers[Q].pipeline
    started_at = time.monotonic()
    report = worker.stop(0.3)
    assert time.monotonic() - started_at < 20.0
    (trigger_report,) = report.triggers
    assert (trigger_report.unfinished, report.clean) == (1, False)
    before = list(backend.settlements)
    book.proceed.set()
    pipeline._thread.join(LONG_TIMEOUT)
    assert not pipeline._thread.is_alive()
    assert backend.settlements == before


@pytest.mark.rule("TR-59")
def test_direct_handler_can_wait_for_its_trigger_to_suspend(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url, history=open_history("memory:"))
    disabled = threading.Event()

    @worker.trigger(Q, concurrency=2, prefetch=200)
    def book(body: str) -> None:
        if threading.current_thread().name == f"jmsclient-{Q}-pipeline" and not disabled.is_set():
            disabled.set()
            worker.triggers[Q].suspend()
            wait_until(lambda: worker.triggers[Q].state == "suspended")

    with worker:
        deadline = time.monotonic() + LONG_TIMEOUT
        while not disabled.is_set():
            assert time.monotonic() < deadline
            backend.deliver(Q, [str(index) for index in range(100)])
            wait_until(lambda: disabled.is_set() or not backend.unsettled(Q))
        wait_until(lambda: worker.triggers[Q].state == "suspended" and not backend.unsettled(Q))


@pytest.mark.rule("TR-62")
def test_messages_arriving_singly_run_on_handler_threads(backend: ScriptedBackend) -> None:
    names: list[str] = []
    worker = Worker(backend.url, history=open_history("memory:"))

    @worker.trigger(Q, concurrency=2)
    def book(body: str) -> None:
        names.append(threading.current_thread().name)

    with worker:
        for index in range(3 * MIN_FAST_GROUPS):
            backend.deliver(Q, [str(index)])
            wait_until(lambda index=index: worker.triggers[Q].pipeline.counters.completed == index + 1)
            wait_until(lambda: not worker.triggers[Q].pipeline._parts.executor.prefers_direct)
            wait_until(lambda: not worker.triggers[Q].pipeline._parts.executor._threads.direct_mode._fast_groups)
    assert all("-handler-" in name for name in names)


def _wait_for(event: threading.Event) -> None:
    assert event.wait(LONG_TIMEOUT)
