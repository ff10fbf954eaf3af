"""Tests inline mode: fast handlers run on the pipeline thread, and another thread takes over the pipeline if a handler is slow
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
from jmsclient.trigger.execution import threads as quick
from jmsclient.trigger.execution.threads import MIN_FAST_GROUPS, HandlerThreads, InlineMode
from tests.support.waiting import wait_until

Q = "queue:///orders"
LONG = 60.0


@pytest.fixture(autouse=True)
def _any_group_is_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Count every group as fast, even on a busy machine. The watching thread still detects slow calls."""
    monkeypatch.setattr(quick, "FAST_GROUP_SECONDS", LONG)


def chain_of(execute: Callable[[Any], None] = lambda call: call()) -> Any:
    """Return a stand-in for a `CallChain`."""
    return SimpleNamespace(execute=execute)


class Giver:
    """Dispatches groups of calls to `HandlerThreads` as a pipeline does, starting on its own thread."""

    def __init__(self, number: int, groups: list[list[Callable[[], None]]]) -> None:
        self.groups = iter(groups)
        self.left = 0
        self.ran: Counter[Any] = Counter()
        self.at_once = self.most_at_once = self.taken_over = 0
        self.where: list[str] = []
        self.ended = threading.Event()
        self._lock = threading.Lock()
        self._back = threading.Event()
        self.finished: deque[Any] = deque()
        self.threads = HandlerThreads("test", number, chain_of(self._execute), self.finished, self._back.set, is_adaptive=True)
        self.first = threading.Thread(target=self._begin, name="giver", daemon=True)

    def begin(self) -> None:
        self.first.start()

    def _begin(self) -> None:
        if not self._give():
            self.threads.serve()

    def _go_on(self) -> bool:
        self.taken_over += 1
        return self._give()

    def _give(self) -> bool:
        while True:
            self._back.clear()
            while self.finished:
                self.finished.popleft()
                self.left -= 1
            if self.left:
                self._back.wait(LONG)
                continue
            self.threads.on_all_finished()
            group = next(self.groups, None)
            if group is None:
                self.threads.stop(5.0)
                self.ended.set()
                return True
            self.left = len(group)
            if not self.threads.inline_mode.active:
                self.threads.start(group)  # type: ignore[arg-type]
            elif not self.threads.run_inline(group, self._go_on):  # type: ignore[arg-type]
                return False

    def _execute(self, call: Any) -> None:
        with self._lock:
            self.at_once += 1
            self.most_at_once = max(self.most_at_once, self.at_once)
            self.ran[call] += 1
            self.where.append(threading.current_thread().name)
        call()
        with self._lock:
            self.at_once -= 1


@pytest.fixture
def threads_before() -> Iterator[None]:
    before = set(threading.enumerate())
    yield
    deadline = time.monotonic() + 30
    while (left := [thread for thread in threading.enumerate() if thread not in before]) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert left == []


def calls(number: int) -> list[Callable[[], None]]:
    """Return `number` distinct functions that do nothing."""
    return [lambda index=index: None for index in range(number)]  # type: ignore[misc]


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("threads_before")
def test_groups_run_inline_after_several_fast_groups() -> None:
    groups = [calls(3) for _ in range(MIN_FAST_GROUPS + 5)]
    giver = Giver(2, groups)
    giver.begin()
    assert giver.ended.wait(LONG)
    assert giver.taken_over == 0
    assert set(giver.ran.values()) == {1}
    assert "giver" not in giver.where[: 3 * MIN_FAST_GROUPS]
    assert giver.where[3 * MIN_FAST_GROUPS :] == ["giver"] * 15


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("threads_before")
def test_slow_inline_call_triggers_takeover_within_concurrency_limit() -> None:
    go_on, behind, later = threading.Event(), threading.Event(), threading.Event()
    slow = [*calls(1), lambda: _waited(go_on), behind.set]
    groups = [*[calls(3) for _ in range(MIN_FAST_GROUPS)], slow, [lambda: _waited(later), go_on.set]]
    giver = Giver(2, groups)
    giver.begin()
    assert behind.wait(LONG), "it ran while the one before it does"
    assert giver.taken_over == 1
    go_on.set()
    later.set()
    assert giver.ended.wait(LONG)
    assert set(giver.ran.values()) == {1}
    assert giver.most_at_once == 2
    giver.first.join(LONG)
    assert not giver.first.is_alive(), "it was a handler thread, and ended with them"


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("threads_before")
def test_takeover_preserves_concurrency() -> None:
    go_on, behind, both = threading.Event(), threading.Event(), threading.Barrier(2, timeout=LONG)
    groups = [*[calls(2) for _ in range(MIN_FAST_GROUPS)], [lambda: _waited(go_on), behind.set]]
    meet = [lambda: bool(both.wait()), lambda: bool(both.wait())]
    giver = Giver(2, [*groups, meet])  # type: ignore[list-item]
    giver.begin()
    assert behind.wait(LONG)
    go_on.set()
    assert giver.ended.wait(LONG)
    assert giver.taken_over == 1
    assert not both.broken
    assert giver.where.count("giver") == 2


@pytest.mark.usefixtures("threads_before")
def test_group_of_fast_calls_is_not_taken_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_threads, "CHECK_INTERVAL", 0.4)
    giver = Giver(2, [*[calls(2) for _ in range(MIN_FAST_GROUPS)], [lambda: time.sleep(0.1) for _ in range(12)]])
    giver.begin()
    assert giver.ended.wait(LONG)
    assert giver.taken_over == 0


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("threads_before")
def test_each_call_runs_once_despite_random_slow_calls() -> None:
    chance = random.Random(62)
    slow: list[Callable[[], None]] = []

    def call(seconds: float) -> Callable[[], None]:
        made = (lambda: time.sleep(seconds)) if seconds else (lambda: None)
        slow.extend([made] if seconds else [])
        return made

    groups = [[call(0.03 if chance.random() < 0.01 else 0.0) for _ in range(chance.randint(1, 8))] for _ in range(400)]
    giver = Giver(4, groups)
    giver.begin()
    assert giver.ended.wait(LONG)
    assert sum(giver.ran.values()) == sum(map(len, groups))
    assert set(giver.ran.values()) == {1}
    assert giver.most_at_once <= 4
    assert giver.taken_over > 0
    assert slow


@pytest.mark.usefixtures("threads_before")
def test_replaced_pipeline_thread_exits_after_stop() -> None:
    go_on, stopped = threading.Event(), threading.Event()
    threads: HandlerThreads

    def taken_over() -> bool:
        threads.stop(0.0)
        stopped.set()
        return True

    threads = HandlerThreads("test", 2, chain_of(), deque(), lambda: None, is_adaptive=True)
    for _ in range(MIN_FAST_GROUPS):
        threads.inline_mode.on_dispatched()
        threads.on_all_finished()
    result: list[bool] = []

    def first() -> None:
        result.append(threads.run_inline([lambda: _waited(go_on)], taken_over))  # type: ignore[list-item]
        threads.serve()

    thread = threading.Thread(target=first, daemon=True)
    thread.start()
    assert stopped.wait(LONG)
    go_on.set()
    thread.join(LONG)
    assert result == [False]


@pytest.mark.rule("TR-62")
@pytest.mark.usefixtures("threads_before")
def test_late_handler_thread_takes_no_call_from_inline_group() -> None:
    """If the late thread took a call, the concurrency limit would be exceeded and no thread would be free to watch the pipeline."""
    number, go_on, late = 2, threading.Event(), threading.Event()
    inside, lock, most = [0], threading.Lock(), [0]
    begun = threading.Semaphore(0)
    finished: deque[Any] = deque()
    came_back, done = threading.Semaphore(0), threading.Event()
    taken_over = threading.Event()

    def slow() -> None:
        with lock:
            inside[0] += 1
            most[0] = max(most[0], inside[0])
        begun.release()
        _waited(go_on)
        with lock:
            inside[0] -= 1

    def woken() -> None:
        if threading.current_thread().name.startswith("jmsclient-") and not late.is_set():
            came_back.release()
            _waited(late)  # pause after the thread has returned its work and before it polls for more

    def go_on_elsewhere() -> bool:
        taken_over.set()
        _waited(done)
        threads.stop(0.0)
        return True

    threads = HandlerThreads("test", number, chain_of(), finished, woken, is_adaptive=True)
    meet = threading.Barrier(2, timeout=LONG)
    threads.start([lambda: bool(meet.wait())] * 2)  # type: ignore[list-item]
    for _ in range(number):
        assert came_back.acquire(timeout=LONG)
    for _ in range(MIN_FAST_GROUPS):
        threads.inline_mode.on_dispatched()
        threads.on_all_finished()

    def first() -> None:
        assert not threads.run_inline([slow] * 5, go_on_elsewhere)  # type: ignore[list-item]
        threads.serve()

    thread = threading.Thread(target=first, daemon=True)
    thread.start()
    assert begun.acquire(timeout=LONG)
    late.set()
    assert taken_over.wait(LONG), "somebody watches"
    assert begun.acquire(timeout=LONG), "and the other one runs what is behind the slow one"
    go_on.set()
    for _ in range(3):
        assert begun.acquire(timeout=LONG)
    done.set()
    thread.join(LONG)
    assert not thread.is_alive()
    assert most == [number]


@pytest.mark.rule("TR-40")
@pytest.mark.usefixtures("threads_before")
def test_long_group_of_fast_calls_is_taken_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_threads, "MAX_CHECKS_PER_GROUP", 1)
    shared = threading.Event()
    giver: Giver

    def one_of_many() -> None:
        if giver.taken_over:
            shared.set()
        shared.wait(0.001)

    giver = Giver(2, [*[calls(2) for _ in range(MIN_FAST_GROUPS)], [lambda: one_of_many() for _ in range(20_000)]])
    giver.begin()
    assert shared.wait(LONG)
    assert giver.ended.wait(LONG)
    assert giver.taken_over == 1
    assert set(giver.ran.values()) == {1}


@pytest.mark.usefixtures("threads_before")
def test_queued_calls_do_not_start_after_stop() -> None:
    begun, go_on, behind = threading.Semaphore(0), threading.Event(), threading.Event()
    finished: deque[Any] = deque()
    threads = HandlerThreads("test", 2, chain_of(), finished, lambda: None)

    def slow() -> None:
        begun.release()
        _waited(go_on)

    threads.start([slow, slow, behind.set])  # type: ignore[list-item]
    for _ in range(2):
        assert begun.acquire(timeout=LONG)
    threads.stop(0.0)
    go_on.set()
    threads.stop(LONG)
    assert len(finished) == 2
    assert not behind.is_set()


def test_slow_group_resets_fast_group_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quick, "FAST_GROUP_SECONDS", 0.001)
    now = [0.0]
    one = InlineMode(lambda: now[0])

    def group(seconds: float) -> bool:
        one.on_dispatched()
        one.on_dispatched()  # a second dispatch in the same group does not restart the timer
        now[0] += seconds
        return one.on_group_finished()

    assert [group(0.0005) for _ in range(MIN_FAST_GROUPS - 1)] == [False] * (MIN_FAST_GROUPS - 1)
    assert not group(0.002)
    assert [group(0.0005) for _ in range(MIN_FAST_GROUPS)] == [False] * (MIN_FAST_GROUPS - 1) + [True]
    one.enter()
    now[0] += 0.002
    assert one.leave()
    assert not one.active
    assert not one.on_group_finished(), "nothing was given"


def test_takeover_succeeds_once_and_only_while_group_runs() -> None:
    one = InlineMode()
    assert not one.take_over()
    one.enter()
    assert one.take_over()
    assert not one.take_over()
    assert not one.leave()
    entered, go_on = threading.Event(), threading.Event()
    results: list[bool] = []

    def another() -> None:
        one.enter()
        entered.set()
        _waited(go_on)
        results.append(one.leave())

    thread = threading.Thread(target=another)
    thread.start()
    assert entered.wait(LONG)
    assert not one.leave(), "this thread's place was taken, whoever runs a group now"
    go_on.set()
    thread.join(LONG)
    assert results == [True]


def test_replaced_thread_wakes_pipeline_when_its_call_ends() -> None:
    wakes: list[bool] = []

    def another_runs_a_group(_: Any) -> None:
        threads.inline_mode.take_over()
        threads.inline_mode.running_thread = -1

    threads = HandlerThreads("test", 2, chain_of(another_runs_a_group), deque(), lambda: wakes.append(True), is_adaptive=True)
    assert not threads.run_inline([cast(Any, "one")], lambda: True)
    assert wakes == [True]


# -- in a trigger -----------------------------------------------------------------------------------------------------------


class Book:
    """A handler that returns immediately, except that its first call on the pipeline thread blocks until `proceed` is set."""

    def __init__(self) -> None:
        self.go_on, self.hangs = threading.Event(), threading.Event()
        self.hung: str | None = None
        self.bodies: list[str] = []

    def __call__(self, message: Message) -> None:
        self.bodies.append(str(message.body))
        if not self.hung and threading.current_thread().name == f"jmsclient-{Q}-pipeline":
            self.hung = message.message_id
            self.hangs.set()
            _waited(self.go_on)

    def delivered_to(self, backend: ScriptedBackend) -> int:
        """Deliver messages until a call blocks, and return the number of messages delivered."""
        number = 0
        while not self.hangs.is_set():
            backend.deliver(Q, [str(index) for index in range(number, number + 100)])
            number += 100
            deadline = time.monotonic() + LONG
            while len(self.bodies) < number and not self.hangs.is_set():
                assert time.monotonic() < deadline
                time.sleep(0.001)
        return number


@pytest.fixture
def book() -> Iterator[Book]:
    made = Book()
    yield made
    made.go_on.set()


@pytest.mark.rule("TR-62")
def test_trigger_handles_other_messages_while_inline_handler_hangs(backend: ScriptedBackend, book: Book) -> None:
    worker = Worker(backend.url, history=open_history("memory:"))
    worker.trigger(Q, concurrency=4, prefetch=200)(book)
    with worker:
        number = book.delivered_to(backend)
        wait_until(lambda: len(book.bodies) == number)
        wait_until(lambda: backend.unsettled(Q) == [book.hung])
        backend.deliver(Q, ["later"])
        wait_until(lambda: "later" in book.bodies and len(backend.unsettled(Q)) == 1)
        book.go_on.set()
        wait_until(lambda: not backend.unsettled(Q))
        assert worker.triggers[Q].pipeline.counters.completed == number + 1
    assert set(Counter(book.bodies).values()) == {1}


@pytest.mark.rule("TR-40")
def test_lease_of_hung_inline_handler_is_renewed(
    backend: ScriptedBackend, by_hand: Callable[[Worker], Worker], leased: Any, book: Book
) -> None:
    worker = by_hand(Worker(backend.url, history=leased))
    worker.trigger(Q, concurrency=2, prefetch=200, lease=30.0)(book)
    with worker:
        book.delivered_to(backend)
        wait_until(lambda: len(backend.unsettled(Q)) == 1)
        leased.outlast(30.0)
        assert leased.lookup(Q, book.hung).lease_alive
        book.go_on.set()
        wait_until(lambda: leased.lookup(Q, book.hung).state is State.COMPLETED)


def test_stop_returns_after_grace_period_despite_hung_inline_handler(backend: ScriptedBackend, book: Book) -> None:
    worker = Worker(backend.url, history=open_history("memory:"))
    worker.trigger(Q, concurrency=2, prefetch=200)(book)
    worker.start()
    book.delivered_to(backend)
    pipeline = worker.triggers[Q].pipeline
    began = time.monotonic()
    report = worker.stop(0.3)
    assert time.monotonic() - began < 20.0
    (one,) = report.triggers
    assert (one.unfinished, report.clean) == (1, False)
    before = list(backend.settlements)
    book.go_on.set()
    pipeline._thread.join(LONG)
    assert not pipeline._thread.is_alive()
    assert backend.settlements == before


@pytest.mark.rule("TR-59")
def test_inline_handler_can_wait_for_its_trigger_to_suspend(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url, history=open_history("memory:"))
    disabled = threading.Event()

    @worker.trigger(Q, concurrency=2, prefetch=200)
    def book(body: str) -> None:
        if threading.current_thread().name == f"jmsclient-{Q}-pipeline" and not disabled.is_set():
            disabled.set()
            worker.triggers[Q].suspend()
            wait_until(lambda: worker.triggers[Q].state == "suspended")

    with worker:
        deadline = time.monotonic() + LONG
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
            wait_until(lambda: not worker.triggers[Q].pipeline._parts.executor.prefers_inline)
            wait_until(lambda: not worker.triggers[Q].pipeline._parts.executor._threads.inline_mode._fast_groups)
    assert all("-handler-" in name for name in names)


def _waited(event: threading.Event) -> None:
    assert event.wait(LONG)
