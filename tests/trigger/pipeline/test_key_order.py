"""Tests `order_by` and `ordered`.

Messages with the same key run serially and in order, and different keys run concurrently (TR-71). With `ordered=False`, later
messages may overtake a waiting message (TR-62).
"""

from __future__ import annotations

import asyncio
import random
import secrets
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import ConfigurationError, Delivery, Message, Retry, Status, TransientError, Worker
from jmsclient.events import Event
from jmsclient.history import open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.contract import Verb
from jmsclient.transport.registry import parse_url
from tests.support.random_cases import tries
from tests.support.seeds import seeds
from tests.support.trigger.deferred import advance_while_held
from tests.support.waiting import wait_until

Q = "queue:///orders"
WithManualClock = Callable[[Worker], Worker]


def order(text: str, customer: str | None = None, **properties: Any) -> Message:
    """Return an order whose customer defaults to the first character of `text`. The customer `-` omits the property."""
    customer = customer or text[0]
    return Message(text, properties={"uuid": text, **({} if customer == "-" else {"customer": customer}), **properties})


class KeyOrderRecorder:
    """A handler that records the bodies that it starts and finishes.

    It blocks on the event in `gates` for a body, and raises the error that `fails` returns.
    """

    def __init__(self) -> None:
        self.started: list[str] = []
        self.done: list[str] = []
        self.overlaps: list[str] = []
        self.max_running = 0
        self.gates: dict[str, threading.Event] = {}
        self.fails: Callable[[str, int], Exception | None] = lambda body, attempt: None
        self._lock = threading.Lock()
        self._running: Counter[str] = Counter()

    def __call__(self, body: str, delivery: Delivery) -> None:
        key = delivery.message.properties.get("customer")
        with self._lock:
            self.started.append(body)
            if key is not None and self._running[key]:
                self.overlaps.append(body)
            self._running[key] += 1
            self.max_running = max(self.max_running, self._running.total())
            error = self.fails(body, self.started.count(body))
        try:
            if body in self.gates:
                assert self.gates[body].wait(60)
            if error is not None:
                raise error
            self.done.append(body)
        finally:
            with self._lock:
                self._running[key] -= 1

    def done_for(self, customer: str) -> list[str]:
        return [body for body in self.done if body.startswith(customer)]


@pytest.fixture
def ran() -> KeyOrderRecorder:
    return KeyOrderRecorder()


@contextmanager
def running_clock(clock: ManualClock) -> Iterator[None]:
    """Advance the manual clock in the background at about fifty times real speed."""
    stopped = threading.Event()

    def tick() -> None:
        while not stopped.wait(0.001):
            clock.advance(0.05)

    thread = threading.Thread(target=tick)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@pytest.fixture(params=["scripted", "embedded"])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide the URL of a provider that cannot delay a redelivery (scripted) or that can (embedded)."""
    if request.param == "embedded":
        yield f"embedded:keys-{secrets.token_hex(6)}?redelivery_limit=-1"
    else:
        with ScriptedBackend() as backend:
            yield backend.url
            assert backend.violations == []


@pytest.fixture
def send_orders(url: str, clock: ManualClock) -> Iterator[Callable[[list[str]], None]]:
    """Provide a function that sends orders over a connection that uses the manual clock."""
    with connect_to(
        replace(parse_url(url), clock=clock), start=True, request_timeout=10.0, options=ConnectionOptions()
    ) as connection:
        producer = connection.create_session().create_producer(Q)
        yield lambda texts: producer.send_many(map(order, texts)) and None


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize("settings", [{}, {"batch": 3}, {"micro_batch": 3}, {"concurrency": 1}, {"prefetch": 9}], ids=str)
@pytest.mark.parametrize("seed", seeds(tries(3)))
@pytest.mark.slow
def test_key_order_is_kept_despite_random_failures(
    url: str,
    send_orders: Callable[[list[str]], None],
    ran: KeyOrderRecorder,
    clock: ManualClock,
    with_manual_clock: WithManualClock,
    settings: dict[str, Any],
    seed: int,
) -> None:
    rng = random.Random(seed)
    texts = [f"{key}{number}" for number in range(20) for key in "abcdef"]
    errors = {text: [rng.choice((TransientError, ValueError)) for _ in range(rng.choice((0, 0, 0, 1, 3)))] for text in texts}
    ran.fails = lambda body, run: errors[body][run - 1](body) if run <= len(errors[body]) else None
    worker = with_manual_clock(Worker(url, history=MemoryHistory(clock=clock)))

    def several(bodies: list[str], deliveries: list[Delivery]) -> None:
        assert len({delivery.message.properties["customer"] for delivery in deliveries}) == len(deliveries)
        ran.done += bodies

    handler: Any = several if "batch" in settings else ran
    worker.trigger(Q, **{"concurrency": 4, "order_by": "customer", "on_error": "redeliver", "retry": 1, **settings})(handler)
    with running_clock(clock), worker:
        send_orders(texts)
        wait_until(lambda: len(ran.done) == len(texts))
    assert ran.overlaps == []
    assert {key: ran.done_for(key) for key in "abcdef"} == {key: [f"{key}{number}" for number in range(20)] for key in "abcdef"}
    assert ran.max_running <= settings.get("concurrency", 4)


@pytest.mark.rule("TR-71")
def test_busy_key_does_not_block_other_keys(backend: ScriptedBackend, ran: KeyOrderRecorder) -> None:
    """Other keys run even if they are queued behind a long backlog of the busy key."""
    ran.gates = {"a0": threading.Event(), "b0": threading.Event()}
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, concurrency=3, order_by="customer")(ran)
    with worker:
        backend.deliver(Q, [order(f"a{number}") for number in range(60)] + [order("b0"), order("b1"), order("c0")])
        wait_until(lambda: ran.done == ["c0"])
        assert sorted(ran.started) == ["a0", "b0", "c0"]
        ran.gates["b0"].set()
        wait_until(lambda: ran.done == ["c0", "b0", "b1"])
        ran.gates["a0"].set()
        wait_until(lambda: len(backend.settlements) == 63)
    assert ran.done_for("a") == [f"a{number}" for number in range(60)]


@pytest.mark.rule("TR-71")
def test_async_handlers_keep_key_order(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, concurrency=8, order_by=True)
    async def book(body: str) -> None:
        await asyncio.sleep(0.02 if body.endswith("0") else 0)
        ran.append(body)

    with worker:
        backend.deliver(Q, [order(f"{key}{number}", JMSXGroupID=key) for number in range(3) for key in "ab"])
        wait_until(lambda: len(backend.settlements) == 6)
    assert [body for body in ran if body[0] == "a"] == ["a0", "a1", "a2"]
    assert [body for body in ran if body[0] == "b"] == ["b0", "b1", "b2"]


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize(
    ("settings", "passed"),
    [({"concurrency": 2, "order_by": "customer"}, ["b0"]), ({"ordered": False}, ["a1", "b0"]), ({}, [])],
    ids=["a key", "none", "all"],
)
def test_message_running_on_another_worker_blocks_the_messages_ordered_after_it(
    backend: ScriptedBackend,
    ran: KeyOrderRecorder,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
    settings: dict[str, Any],
    passed: list[str],
) -> None:
    history = MemoryHistory(clock=clock)
    claim = history.claim(Q, "a0", source="uuid", lease=20.0)
    worker = with_manual_clock(Worker(backend.url, history=history))
    worker.trigger(Q, **settings)(ran)
    with worker:
        backend.deliver(Q, [order("a0"), order("a1"), order("b0")])
        wait_until(lambda: worker.triggers[Q].counters["in_progress"] == 1)
        wait_until(lambda: ran.done == passed)
        advance_while_held(worker.triggers[Q], clock, 5.0)
        wait_until(lambda: worker.triggers[Q].counters["in_progress"] == 2)
        assert ran.done == passed
        history.complete(Q, "a0", source="uuid", token=claim.token)
        advance_while_held(worker.triggers[Q], clock, 5.0)
        wait_until(lambda: len(backend.settlements) == 3)
    warnings = [event for event in events if event.name == "order_waits"]
    assert len(warnings) == (0 if "ordered" in settings else 1)  # emitted once per message, however often the message is checked
    for event in warnings:
        assert (event.fields["seconds"], event.fields["lease_left"]) == (5.0, 20.0)
    assert Verb.RELEASE not in [settlement.outcome.verb for settlement in backend.settlements]


@pytest.mark.rule("TR-71")
def test_parked_message_does_not_block_its_key_and_waits_its_turn_once_decided(
    backend: ScriptedBackend, ran: KeyOrderRecorder, tmp_path: Any
) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    history.claim(Q, "a0", source="uuid", lease=0.001)  # the claim of a worker that died
    ran.gates = {"a1": threading.Event()}
    worker = Worker(backend.url, history=history)
    worker.trigger(Q, concurrency=4, order_by="customer")(ran)
    with worker:
        backend.deliver(Q, [order("a0"), order("a1"), order("a2")])
        wait_until(lambda: ran.started == ["a1"])
        history.decide(Q, "a0", Status.NEW, "ada", source="uuid")
        polled = threading.Event()
        trigger = worker.triggers[Q]
        trigger.pipeline.poll_decided()
        trigger.pipeline.post(polled.set)
        assert polled.wait(30)
        backend.deliver(Q, [order("b0")])
        wait_until(lambda: ran.done == ["b0"])
        assert ran.started == ["a1", "b0"]
        ran.gates["a1"].set()
        wait_until(lambda: len(ran.done) == 4)
        wait_until(lambda: trigger.counters["completed"] == 4)
    assert ran.overlaps == []
    history.close()


@pytest.mark.rule("TR-71")
def test_next_message_of_a_key_waits_until_the_dead_letter_is_confirmed(backend: ScriptedBackend, ran: KeyOrderRecorder) -> None:
    ran.fails = lambda body, run: ValueError("no") if body == "a0" else None
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, concurrency=4, order_by="customer", error_destination="queue:///errors")(ran)
    backend.hold_confirmations()
    with worker:
        backend.deliver(Q, [order("a0"), order("a1"), order("b0")])
        wait_until(lambda: ran.done == ["b0"])
        wait_until(lambda: backend.sent == 1)
        assert ran.started.count("a1") == 0
        backend.release_confirmations()
        wait_until(lambda: ran.done == ["b0", "a1"])


@pytest.mark.rule("TR-71")
def test_key_order_is_kept_across_suspension_and_restart(
    url: str,
    send_orders: Callable[[list[str]], None],
    ran: KeyOrderRecorder,
    clock: ManualClock,
    with_manual_clock: WithManualClock,
) -> None:
    """The retries are exhausted, the trigger is suspended, and then the worker is restarted."""
    ran.fails = lambda body, run: TransientError("down") if run == 1 and body in ("a0", "b0") else None
    worker = with_manual_clock(Worker(url, history=MemoryHistory(clock=clock)))
    worker.trigger(Q, concurrency=4, order_by="customer", on_retry_failure="suspend")(ran)
    texts = [f"{key}{number}" for number in range(4) for key in "ab"]
    with worker:
        send_orders(texts)
        wait_until(lambda: worker.triggers[Q].state == "suspended" and not worker.triggers[Q].pipeline.running_messages)
        assert ran.done == []
    with worker:
        wait_until(lambda: len(ran.done) == 8)
    assert (ran.done_for("a"), ran.done_for("b")) == (["a0", "a1", "a2", "a3"], ["b0", "b1", "b2", "b3"])


@pytest.mark.rule("TR-71")
def test_next_message_of_a_key_waits_for_the_running_handler_after_a_connection_loss(
    backend: ScriptedBackend, ran: KeyOrderRecorder
) -> None:
    ran.gates = {"a0": threading.Event()}
    worker = Worker(f"failover:({backend.url})?initial_reconnect_delay=0.001", history="memory:")
    worker.trigger(Q, concurrency=4, order_by="customer")(ran)
    with worker:
        backend.deliver(Q, [order("a0"), order("a1"), order("a2")])
        wait_until(lambda: ran.started == ["a0"])
        backend.lose_link()
        backend.deliver(Q, [order("b0")])
        wait_until(lambda: ran.done == ["b0"])
        assert ran.started == ["a0", "b0"]
        ran.gates["a0"].set()
        wait_until(lambda: len(ran.done) == 4)
        wait_until(lambda: worker.triggers[Q].counters["duplicate"] == 1)
    assert ran.done_for("a") == ["a0", "a1", "a2"]


@pytest.mark.rule("RA-15")
@pytest.mark.parametrize("settings", [{"concurrency": 2, "order_by": "customer"}, {"prefetch": 10}], ids=str)
def test_messages_released_at_hold_limit_keep_their_order(
    ran: KeyOrderRecorder, with_manual_clock: WithManualClock, clock: ManualClock, settings: dict[str, Any]
) -> None:
    """Newer messages are released too, because they would otherwise overtake the released message."""
    ran.gates = {"a0": threading.Event()}
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, hold_limit=20.0)) as backend:
        worker = with_manual_clock(Worker(backend.url, history=MemoryHistory(clock=clock)))
        worker.trigger(Q, **settings)(ran)
        with worker:
            intake = worker.triggers[Q].pipeline._parts.intake
            backend.deliver(Q, [order("a0"), order("a1")])
            wait_until(lambda: ran.started == ["a0"] and (intake.buffered or backend.waiting(Q)))
            clock.advance(6.0)
            backend.deliver(Q, [order("a2")])
            wait_until(lambda: intake.buffered + len(backend.waiting(Q)) == 2)
            clock.advance(6.0)
            worker.triggers[Q].pipeline._parts.waker.wake()  # a wait that began just after the advance would never time out
            wait_until(
                lambda: any(settlement.outcome.verb is Verb.RELEASE for settlement in backend.settlements) or backend.waiting(Q)
            )
            ran.gates["a0"].set()
            wait_until(lambda: len(ran.done) == 3)
        assert ran.done == ["a0", "a1", "a2"]


@pytest.mark.rule("TR-71")
def test_messages_without_a_key_run_unordered_once_a_message_has_had_one(
    backend: ScriptedBackend, ran: KeyOrderRecorder, events: list[Event]
) -> None:
    ran.gates = {"-0": threading.Event()}
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, concurrency=2, order_by="customer")(ran)
    with worker:
        backend.deliver(Q, [order("a0"), order("-0"), order("-1"), order("-2")])
        wait_until(lambda: sorted(ran.done) == ["-1", "-2", "a0"])
        ran.gates["-0"].set()
    warnings = [event.name for event in events if event.fields.get("order_by") == "customer"]
    assert warnings == ["order_within_worker", "no_order_key"]


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize("order_by", ["costumer", "body.customer", lambda _: 1 / 0], ids=["property", "expression", "function"])
def test_messages_keep_their_order_while_no_message_has_had_the_key(
    backend: ScriptedBackend, events: list[Event], order_by: object
) -> None:
    done, failures = [], [TransientError()]

    def book(message: Message) -> None:
        if message.text == "a0" and failures:
            raise failures.pop()
        done.append(message.text)

    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, concurrency=3, order_by=order_by, retry=Retry(1, first=0.05))(book)
    with worker:
        backend.deliver(Q, [order("a0"), order("a1"), order("a2")])
        wait_until(lambda: len(done) == 3)
    assert done == ["a0", "a1", "a2"]
    assert ["one at a time" in event.text for event in events if event.name == "no_order_key"] == [True]


@pytest.mark.rule("TR-71")
def test_messages_outside_every_group_share_no_key(backend: ScriptedBackend, ran: KeyOrderRecorder) -> None:
    ran.gates = {"-0": threading.Event()}
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, concurrency=2, order_by=True)(ran)
    with worker:
        backend.deliver(Q, [order("-0"), order("-1")])
        wait_until(lambda: ran.done == ["-1"])
        ran.gates["-0"].set()


@pytest.mark.rule("TR-62")
def test_unordered_trigger_runs_other_messages_during_retry_delay(backend: ScriptedBackend, ran: KeyOrderRecorder) -> None:
    ran.fails = lambda body, run: TransientError("busy") if body == "a0" and run == 1 else None
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, ordered=False, retry=Retry(1, first=0.2, factor=1))(ran)
    with worker:
        backend.deliver(Q, [order("a0"), order("a1")])
        wait_until(lambda: len(ran.done) == 2)
    assert (ran.started, ran.max_running) == (["a0", "a1", "a0"], 1)


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize(
    ("settings", "expected_text"),
    [
        ({"order_by": ""}, "expected a property's name"),
        ({"order_by": 3}, "expected a property's name"),
        ({"order_by": "JMSCorrelationID"}, "expected a property's name"),
        ({"order_by": "customer", "transacted": True}, "transacted=True"),
        ({"ordered": "no"}, "expected True or False"),
    ],
)
def test_invalid_order_settings_are_rejected(
    backend: ScriptedBackend, ran: KeyOrderRecorder, settings: dict[str, Any], expected_text: str
) -> None:
    worker = Worker(backend.url)
    worker.trigger(Q, **settings)(ran)
    with pytest.raises(ConfigurationError, match=expected_text):
        worker.start()


@pytest.mark.rule("TR-71")
def test_join_rejects_order_by(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.join([Q, "queue:///payments"], "or", "id", order_by="customer")
    def book(message: Message) -> None: ...

    with pytest.raises(ConfigurationError, match="cannot be used with a join"):
        worker.start()
