"""The prefetch buffer without I/O: order, window, refill and counters (RA-6, RA-9, RA-10, RA-26, IF-17)."""

from __future__ import annotations

import threading
from typing import Any, Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from jmsclient.buffer.buffer import Buffer
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import Arrival


def arrival(number: int = 0, *, persistent: bool = True, size: int = 100, expires_at: float | None = None) -> Arrival:
    content = PlainContent(kind=MessageKind.TEXT, body=str(number), message_id=f"ID:{number}")
    receiver: Any = None
    return Arrival(receiver, number, content, delivery_count=1, persistent=persistent, size=size, expires_at=expires_at)


def create_buffer(
    window: int = 10, window_bytes: int = 8 << 20, refill: int | Literal["empty"] = 75, counts_unsettled: bool = False
) -> Buffer:
    return Buffer(window=window, window_bytes=window_bytes, refill=refill, counts_unsettled=counts_unsettled)


def bodies(arrivals: Any) -> list[Any]:
    return [message.content.body() for message in arrivals]


@pytest.mark.rule("RA-10")
def test_buffer_requests_full_window_then_refills_at_threshold() -> None:
    """With a refill of 75 percent, the buffer requests a full window again each time it falls to that level."""
    buffer = create_buffer(window=100)
    assert buffer.plan_request() == 100
    buffer.add([arrival(number) for number in range(100)], 0.0)
    requests = []
    for taken in range(1, 101):
        buffer.queue.popleft()
        if len(buffer.queue) <= buffer.refill_mark:
            requests.append((taken, buffer.plan_request()))
    assert requests == [(25, 25), (50, 25), (75, 25), (100, 25)]
    assert buffer.requests_sent == 5


@pytest.mark.rule("RA-10")
def test_empty_refill_policy_requests_messages_only_when_buffer_is_empty() -> None:
    buffer = create_buffer(window=4, refill="empty")
    assert buffer.plan_request() == 4
    buffer.add([arrival(number) for number in range(4)], 0.0)
    requests = []
    for _ in range(4):
        buffer.queue.popleft()
        requests.append(buffer.plan_request())
    assert requests == [0, 0, 0, 4]


@pytest.mark.rule("RA-9")
def test_message_larger_than_byte_limit_still_arrives() -> None:
    """An empty buffer accepts one message of any size, and requests the next only after that message is consumed."""
    buffer = create_buffer(window=10, window_bytes=1000)
    assert buffer.plan_request() == 1
    buffer.add([arrival(size=5000)], 0.0)
    assert buffer.plan_request() == 0
    buffer.queue.popleft()
    assert buffer.plan_request() == 1


@pytest.mark.rule("RA-9")
def test_request_count_adapts_to_recent_message_sizes() -> None:
    buffer = create_buffer(window=100, window_bytes=1000)
    assert buffer.plan_request() == 1
    buffer.add([arrival(size=100)], 0.0)
    buffer.queue.popleft()
    assert buffer.plan_request() == 10
    assert buffer.granted * 100 <= 1000


@pytest.mark.rule("RA-9")
def test_buffer_reports_excess_demand_when_large_messages_follow_small_messages() -> None:
    """Demand that was sized for small messages is withdrawn when large messages arrive, and then requested for the new size."""
    buffer = create_buffer(window=1000, window_bytes=100_000)
    buffer.plan_request()
    buffer.add([arrival(size=50)], 0.0)
    buffer.queue.popleft()
    buffer.plan_request()
    assert buffer.granted == 1000
    buffer.add([arrival(size=190)], 0.0)
    assert (buffer.granted, buffer.over_requested) == (999, False), (
        "up to twice the window in bytes: a small difference costs nothing"
    )
    buffer.add([arrival(size=20_000)], 0.0)
    assert (buffer.granted, buffer.over_requested) == (998, True)
    buffer.record_withdrawal(998)
    assert (buffer.granted, buffer.over_requested) == (0, False)
    buffer.add([arrival(size=20_000)] * 3, 0.0)
    assert buffer.granted == 0, "what was on its way was not asked for any more"
    buffer.queue.clear()
    assert buffer.plan_request() == 5
    buffer.add([arrival(size=20_000)] * 7, 0.0)
    assert buffer.granted == 0
    buffer.queue.clear()
    assert buffer.refill_mark >= 0, "nothing is granted, so more is asked for"
    assert buffer.plan_request() == 5


@pytest.mark.rule("RA-10")
def test_byte_total_is_not_recomputed_for_every_message() -> None:
    """If the byte limit applies, `refill_mark` postpones the next check until a request can be due.

    The request is still made at the same message as with a check after every message (RA-9, RA-10).
    """
    buffer = create_buffer(window=1000, window_bytes=8_000_000)
    buffer.add([arrival(size=10_000)], 0.0)
    buffer.queue.popleft()
    assert buffer.plan_request() == 800
    buffer.add([arrival(size=10_000) for _ in range(800)], 0.0)
    plans, requests = 0, []
    for taken in range(1, 801):
        buffer.queue.popleft()
        if len(buffer.queue) <= buffer.refill_mark:
            plans += 1
            count = buffer.plan_request()
            if count:
                requests.append((taken, count))
    assert requests == [(200, 200), (400, 200), (600, 200), (800, 200)]
    assert plans <= 3 * len(requests)


@pytest.mark.rule("RA-9")
def test_remove_surplus_drops_messages_over_byte_limit() -> None:
    """The surplus starts at the first message over the limit, which preserves order. One message always fits."""
    buffer = create_buffer(window=100, window_bytes=1000)
    buffer.add([arrival(number, size=100) for number in range(5)], 0.0)
    assert (buffer.may_overflow, buffer.remove_surplus(5)) == (False, [])
    later = [arrival(number, size=size) for number, size in ((5, 400), (6, 200), (7, 1), (8, 1))]
    buffer.add(later, 1.0)
    assert buffer.may_overflow
    surplus = buffer.remove_surplus(4)
    assert (surplus, buffer.fetched, len(buffer.queue)) == (later[1:], 6, 6)
    buffer.restore(surplus)
    assert (bodies(buffer.queue), buffer.fetched) == ([str(number) for number in range(9)], 9)
    buffer.queue.clear()
    buffer.add([arrival(size=5000), arrival(size=1)], 2.0)
    assert len(buffer.remove_surplus(2)) == 1


@pytest.mark.rule("RA-9")
@given(
    sizes=st.lists(st.sampled_from([1, 10, 1000, 9_999, 50_000, 250_000]), min_size=1, max_size=300),
    steps=st.lists(st.booleans(), max_size=40),
    window=st.sampled_from([1, 7, 100]),
    refill=st.sampled_from(["empty", 1, 75, 100]),
)
def test_demand_never_stalls_for_any_message_sizes(sizes: list[int], steps: list[bool], window: int, refill: Any) -> None:
    """A caller that requests only when the buffer falls to `refill_mark` still gets every message."""
    buffer = create_buffer(window=window, window_bytes=100_000, refill=refill)
    buffer.plan_request()
    coming = [arrival(number, size=size) for number, size in enumerate(sizes)]
    choices = iter(steps)
    while coming:
        assert buffer.granted or buffer.queue, "neither asked for nor here: it would wait for ever"
        if buffer.granted and (not buffer.queue or next(choices, True)):
            count = min(buffer.granted, 3, len(coming))
            buffer.add(coming[:count], 0.0)
            del coming[:count]
        else:
            buffer.queue.popleft()
        if len(buffer.queue) <= buffer.refill_mark:
            buffer.plan_request()


@pytest.mark.rule("IF-17")
def test_unsettled_messages_count_toward_trigger_window() -> None:
    buffer = create_buffer(window=4, refill=100, counts_unsettled=True)
    assert buffer.plan_request() == 4
    buffer.add([arrival(number) for number in range(4)], 0.0)
    taken, _ = buffer.check_out(3, wall=0.0)
    assert buffer.plan_request() == 0
    assert buffer.forget(taken) == (3, 3)
    assert buffer.plan_request() == 3


@pytest.mark.rule("IF-16")
def test_zero_window_requests_one_message_at_a_time() -> None:
    buffer = create_buffer(window=0)
    assert buffer.plan_request() == 0
    assert buffer.plan_single_request()
    assert not buffer.plan_single_request()
    buffer.add([arrival()], 0.0)
    assert not buffer.plan_single_request()
    buffer.queue.popleft()
    assert buffer.plan_single_request()


@pytest.mark.rule("RA-11")
def test_take_returns_expired_messages_separately() -> None:
    buffer = create_buffer()
    buffer.add([arrival(1, expires_at=5.0), arrival(2), arrival(3, expires_at=50.0)], 0.0)
    taken, expired = buffer.check_out(5, wall=10.0)
    assert (bodies(taken), bodies(expired), buffer.expired) == (["2", "3"], ["1"], 1)


def test_put_back_keeps_the_order() -> None:
    buffer = create_buffer()
    buffer.add([arrival(number) for number in range(5)], 0.0)
    taken, _ = buffer.check_out(3, wall=0.0)
    buffer.put_back(taken)
    assert bodies(buffer.queue) == ["0", "1", "2", "3", "4"]
    assert not buffer.checked_out


def test_oldest_age_is_the_age_of_the_first_message() -> None:
    buffer = create_buffer()
    assert buffer.oldest_age(9.0) == 0.0
    buffer.add([arrival(1), arrival(2)], 10.0)
    buffer.add([arrival(3)], 12.0)
    assert buffer.oldest_age(15.0) == 5.0
    buffer.queue.popleft()
    buffer.queue.popleft()
    assert buffer.oldest_age(15.0) == 3.0


def test_add_returns_whether_buffer_was_empty() -> None:
    buffer = create_buffer()
    assert buffer.add([arrival(1), arrival(2)], 0.0)
    assert not buffer.add([arrival(3)], 0.0)


@pytest.mark.rule("RA-6")
@given(st.lists(st.booleans(), max_size=30))
def test_remove_keeps_order_of_removed_and_remaining_messages(kept: list[bool]) -> None:
    buffer = create_buffer()
    if kept:
        buffer.add([arrival(number, persistent=persistent) for number, persistent in enumerate(kept)], 0.0)
    removed = buffer.remove(lambda candidate: candidate.persistent)
    assert [candidate.tag for candidate in removed] == [number for number, persistent in enumerate(kept) if persistent]
    assert [candidate.tag for candidate in buffer.queue] == [number for number, persistent in enumerate(kept) if not persistent]


@pytest.mark.rule("IF-17")
@pytest.mark.parametrize("refill", [1, 50, 75, 100, "empty"])
@given(steps=st.lists(st.tuples(st.sampled_from(["arrive", "pop", "plan"]), st.integers(1, 20)), max_size=60))
@pytest.mark.slow_except(2)
def test_demand_plus_buffered_messages_never_exceeds_the_window(refill: Any, steps: list[tuple[str, int]]) -> None:
    buffer = create_buffer(window=12, refill=refill)
    for step, count in steps:
        if step == "plan":
            buffer.plan_request()
        elif step == "arrive" and (batch := min(count, buffer.granted)):
            buffer.add([arrival() for _ in range(batch)], 0.0)
        elif step == "pop" and buffer.queue:
            buffer.queue.popleft()
        assert 0 <= buffer.granted + len(buffer.queue) <= 12


class BufferMachine(RuleBasedStateMachine):
    """Compares the buffer with a model of plain lists, and checks that the counters account for every fetched message (RA-26)."""

    def __init__(self) -> None:
        super().__init__()
        self.buffer = create_buffer(window=20, refill=50, counts_unsettled=True)
        self.model: list[int] = []
        self.checked_out: list[Arrival] = []
        self.next = 0
        self.settled = self.released = 0

    @rule(count=st.integers(1, 8))
    def arrive(self, count: int) -> None:
        self.buffer.plan_request()
        batch = [arrival(self.next + index) for index in range(min(count, self.buffer.granted))]
        if batch:
            self.buffer.add(batch, 0.0)
            self.next += len(batch)
            self.model += [message.tag for message in batch]

    @rule(limit=st.integers(1, 5))
    def check_out(self, limit: int) -> None:
        taken, _ = self.buffer.check_out(limit, wall=0.0)
        assert [message.tag for message in taken] == self.model[:limit]
        del self.model[:limit]
        self.checked_out += taken

    @rule()
    def put_back(self) -> None:
        self.buffer.put_back(self.checked_out)
        self.model = [message.tag for message in self.checked_out] + self.model
        self.checked_out = []

    @rule(count=st.integers(1, 5))
    def settle(self, count: int) -> None:
        done, self.checked_out = self.checked_out[:count], self.checked_out[count:]
        assert self.buffer.forget(done) == (len(done), len(done))
        assert self.buffer.forget(done) == (0, 0)
        self.settled += len(done)

    @rule(parity=st.integers(0, 1))
    def remove(self, parity: int) -> None:
        removed = self.buffer.remove(lambda message: message.tag % 2 == parity)
        assert [message.tag for message in removed] == [tag for tag in self.model if tag % 2 == parity]
        self.model = [tag for tag in self.model if tag % 2 != parity]
        self.released += len(removed)

    @invariant()
    def counters_match_model(self) -> None:
        assert [message.tag for message in self.buffer.queue] == self.model
        counters = self.buffer.counters()
        assert counters.fetched == self.settled + self.released + counters.buffered + counters.held
        assert counters.granted + counters.buffered + counters.held <= 20


TestBufferMachine = BufferMachine.TestCase


@pytest.mark.rule("RA-11")
def test_older_than_returns_old_messages_with_their_ages() -> None:
    """Ages are tracked per batch. Removing a message from the middle must not make another message appear older."""
    buffer = create_buffer()
    buffer.plan_request()
    first, second, third = [[arrival(number), arrival(number + 1)] for number in (1, 3, 5)]
    for at, batch in ((10.0, first), (20.0, second), (30.0, third)):
        buffer.add(batch, at)
    assert buffer.older_than(40.0, 31.0) == {}
    assert buffer.older_than(40.0, 20.0) == {id(message): 30.0 for message in first} | {id(message): 20.0 for message in second}
    buffer.queue.popleft()
    assert buffer.older_than(40.0, 30.0) == {id(first[1]): 30.0}
    buffer.remove(lambda message: message is second[0])
    assert set(buffer.older_than(40.0, 20.0)) <= {id(first[1]), id(second[1])}
    assert len(buffer.older_than(40.0, 10.0)) == 4


def test_buffer_can_be_read_while_another_thread_pops() -> None:
    """Without the GIL, iterating over the deque itself raises RuntimeError."""
    shared = create_buffer(window=500)
    shared.add([arrival(number) for number in range(500)], 0.0)
    done = threading.Event()

    def cycle() -> None:
        while not done.is_set():
            shared.queue.append(shared.queue.popleft())

    thread = threading.Thread(target=cycle)
    thread.start()
    try:
        for _ in range(300):
            assert shared.counters().buffered in (499, 500)
            assert shared.bytes in (49_900, 50_000)
            assert len(shared.older_than(1.0, 1.0)) in (499, 500)
    finally:
        done.set()
        thread.join()
