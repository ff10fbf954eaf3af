"""Checks that a provider behaves as this backend assumes. Every consumer selects only the probe's own messages."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Any

from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ConfigurationError, JmsClientError, RequestTimeoutError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import ACCEPT, RETRY, Arrival, Endpoint, Outcome, ReceiverSpec, SubscriptionKind, Transport
from jmsclient.transport.probe import MAX_REDELIVERY_DELAY, Finding, NoRedeliveryError, ProbeReport, ProbeRequest, is_refused_right
from jmsclient_jvm.codec.destinations import to_java
from jmsclient_jvm.profiles.generic import prefetch_advice
from jmsclient_jvm.slot import ConsumerSlot
from jmsclient_jvm.transport import JvmTransport

MARKER_PROPERTY = "jmsclient_probe"
REQUEST_TIMEOUT = 30.0
RECEIVE_TIMEOUT = 5.0
QUIET_TIME = 0.5
DELAY = 1.0

Result = tuple[bool, str]
"""Whether the provider behaved as assumed, and a description of the observation."""


class _Inbox:
    """A sink and transport listener that collects arrivals. It ignores failures, because the next call raises them."""

    def __init__(self) -> None:
        self.arrivals: SimpleQueue[Arrival] = SimpleQueue()

    def delivered(self, batch: list[Arrival]) -> None:
        for arrival in batch:
            self.arrivals.put(arrival)

    def closed(self, error: Exception | None) -> None: ...
    def lost(self, error: Exception) -> None: ...
    def recall(self) -> None: ...


class _Experiment:
    """The messages and the session of one check."""

    def __init__(self, transport: JvmTransport, queue: Destination, redelivery_time: float = 0.0) -> None:
        self.transport: Transport = transport
        self.context = transport.context
        self.clock = transport.context.clock
        self.token = secrets.token_hex(8)
        self.selector = f"{MARKER_PROPERTY} = '{self.token}'"
        self.redelivery_wait = 2 * redelivery_time  # a provider may vary its delay at random
        self._queue = queue
        self._expected_depth = 0
        self.session = transport.open_session(transacted=False, deadline=self.deadline)

    @property
    def deadline(self) -> float | None:
        return self.clock.deadline(REQUEST_TIMEOUT)

    def restart(self, *, transacted: bool = False) -> None:
        self.session.close(self.deadline)
        self.session = self.transport.open_session(transacted=transacted, deadline=self.deadline)

    def send(self, *bodies: str, **headers: Any) -> None:
        # Send non-persistent messages, because IBM MQ's temporary queues refuse persistent messages.
        headers |= {
            "kind": MessageKind.TEXT,
            "persistent": False,
            "properties": {MARKER_PROPERTY: self.token, "JMS_jmsclient_probe": 1},
        }
        contents = [PlainContent(body=body, **headers) for body in bodies]
        self.session.open_sender(self._queue, self.deadline).send(contents, room_deadline=self.deadline, confirm_timeout=0)
        self._expected_depth += len(bodies)

    def receive(self, count: int, timeout: float = RECEIVE_TIMEOUT, kind: SubscriptionKind = "queue") -> list[Arrival]:
        inbox = _Inbox()
        spec = ReceiverSpec(destination=self._queue, selector=self.selector, kind=kind)
        receiver = self.session.open_receiver(spec, inbox, self.deadline)
        receiver.request(count)
        arrivals: list[Arrival] = []
        with suppress(Empty):
            while len(arrivals) < count:
                arrivals.append(inbox.arrivals.get(timeout=timeout))
        receiver.drain(self.deadline)
        if any(arrival.content.properties().get(MARKER_PROPERTY) != self.token for arrival in arrivals):
            raise ConfigurationError("the provider ignored a selector; the other message was released")
        return arrivals

    def receive_one(self) -> Arrival:
        timeout = RECEIVE_TIMEOUT + self.redelivery_wait
        if arrivals := self.receive(1, timeout):
            return arrivals[0]
        raise RequestTimeoutError(f"no message arrived within {timeout:.0f} s")

    @contextmanager
    def busy_consumer(self) -> Iterator[None]:
        """Open a Java consumer, receive one message with it, and keep it open during the `with` block."""
        context = self.context
        slot = ConsumerSlot(context, context.receive_mode)

        def receive() -> None:
            source = to_java(context, slot.session, self._queue)
            slot.consumer = context.profile.open_consumer(slot.session, source, self._queue, self.selector)
            slot.work.has_releases = slot.consumer.receive(round(1000 * RECEIVE_TIMEOUT)) is not None

        try:
            slot.executor.submit(receive).wait(self.deadline, "receiving a message")
            yield
        finally:
            slot.executor.submit(slot.close).wait(self.deadline, "closing a consumer")

    def settle(self, arrivals: list[Arrival], outcome: Outcome) -> None:
        for arrival in arrivals:
            arrival.receiver.settle((arrival,), outcome)
        self.session.flush(self.deadline)
        if outcome is ACCEPT:
            self._expected_depth -= len(arrivals)

    def consume_rest(self) -> list[str]:
        self.restart()
        bodies: list[str] = []
        while arrivals := self.receive(1, QUIET_TIME + (self.redelivery_wait if self._expected_depth else 0)):
            self.settle(arrivals, ACCEPT)
            bodies.append(str(arrivals[0].content.body()))
        self._expected_depth = 0
        return sorted(bodies)


def _time_redelivery(transport: JvmTransport, queue: Destination) -> float:
    """Return the seconds that a redelivery takes, which include the queue's redelivery delay. Raises NoRedeliveryError."""
    experiment = _Experiment(transport, queue)
    try:
        experiment.send("a")
        first = experiment.receive_one()
        start = experiment.clock.monotonic()
        experiment.settle([first], RETRY)
        experiment.restart()
        arrivals = experiment.receive(1, MAX_REDELIVERY_DELAY)
        experiment.settle(arrivals, ACCEPT)
    except JmsClientError:  # the checks meet the same error, and report it
        return 0.0
    finally:
        experiment.session.close(experiment.deadline)
    if not arrivals:
        raise NoRedeliveryError(queue.address)
    return experiment.clock.monotonic() - start


def _round_trip(experiment: _Experiment) -> Result:
    experiment.send("größe")
    content = experiment.receive_one().content
    intact = content.body() == "größe" and content.properties().get("JMS_jmsclient_probe") == 1
    return intact, "the text and properties " + ("were intact" if intact else "changed")


def _independent_settlement(experiment: _Experiment) -> Result:
    experiment.send("a", "b", "c")
    arrivals = experiment.receive(3)
    if len(arrivals) < 3:
        return False, f"{len(arrivals)} of 3 arrived; turn the client's prefetch off"
    experiment.settle([arrival for arrival in arrivals if arrival.content.body() == "b"], ACCEPT)
    remaining = experiment.consume_rest()
    return remaining == ["a", "c"], f"accepting b of a, b, c left {', '.join(remaining) or 'nothing'}"


def _no_prefetch(experiment: _Experiment) -> Result:
    experiment.send("a", "b", "c")
    with experiment.busy_consumer():
        held = 2 - len(experiment.receive(2))
    observation = f"a busy consumer held {held} of 2 further messages"
    return not held, f"{observation}; {prefetch_advice(experiment.context.factory)}" if held else observation


def _delivery_count(experiment: _Experiment) -> Result:
    experiment.send("a")
    first = experiment.receive_one()
    experiment.settle([first], RETRY)
    second = experiment.receive_one()
    counts = first.delivery_count, second.delivery_count
    experiment.settle([second], ACCEPT)  # a second redelivery may have a longer delay
    return counts == (1, 2), f"count {counts[0]}, then {counts[1]}"


def _transactions(experiment: _Experiment) -> Result:
    experiment.restart(transacted=True)
    experiment.send("rolled back")
    experiment.session.rollback(redelivery_delay=0.0, deadline=experiment.deadline)
    experiment.send("committed")
    experiment.session.commit(experiment.deadline)
    remaining = experiment.consume_rest()
    return remaining == ["committed"], f"received: {', '.join(remaining) or 'nothing'}"


def _browse(experiment: _Experiment) -> Result:
    experiment.send("a", "b")
    browsed = len(experiment.receive(2, kind="browse"))
    remaining = len(experiment.consume_rest())
    return browsed == remaining == 2, f"{browsed} of 2 shown, {remaining} left"


def _delayed_delivery(experiment: _Experiment) -> Result:
    start = experiment.clock.monotonic()
    experiment.send("a", delivery_time=experiment.clock.wall() + DELAY)
    experiment.receive_one()
    elapsed = experiment.clock.monotonic() - start
    return elapsed >= DELAY / 2, f"a delay of {DELAY:g} s took {elapsed:.1f} s"


_CHECKS: tuple[tuple[str, str, Callable[[_Experiment], Result]], ...] = (
    ("round_trip", "Messages arrive as sent", _round_trip),
    ("independent_settlement", "Messages are settled independently", _independent_settlement),
    ("no_prefetch", "The client's prefetch is off", _no_prefetch),
    ("delivery_count", "A redelivery is counted once", _delivery_count),
    ("transactions", "Transactions work", _transactions),
    ("browse", "Queues can be browsed", _browse),
    ("delayed_delivery", "Delivery can be delayed", _delayed_delivery),
)


def probe(endpoint: Endpoint, request: ProbeRequest) -> ProbeReport:
    """Run all checks. Raises the errors of `Backend.connect`, and ConfigurationError if there is no queue to use."""
    transport = JvmTransport(endpoint, _Inbox(), endpoint.clock.deadline(REQUEST_TIMEOUT))
    findings = []
    leftovers = []
    try:
        queue = _choose_queue(transport, request.queue, endpoint.clock.deadline(REQUEST_TIMEOUT))
        redelivery_time = _time_redelivery(transport, queue)
        for name, question, check in _CHECKS:
            request.on_progress(question)
            experiment = _Experiment(transport, queue, redelivery_time)
            measured: bool | None
            try:
                measured, observation = check(experiment)
            except JmsClientError as error:
                measured = None if is_refused_right(error) else False
                observation = str(error)
            try:
                experiment.consume_rest()
            except JmsClientError:
                leftovers.append(f"any messages on {queue.address} with {experiment.selector}")
            experiment.session.close(experiment.deadline)
            assumed = _assumption(transport, name)
            findings.append(Finding(name=name, question=question, measured=measured, assumed=assumed, observation=observation))
    finally:
        transport.close(endpoint.clock.deadline(REQUEST_TIMEOUT))
    return ProbeReport(peer=transport.peer, findings=tuple(findings), leftovers=tuple(leftovers))


def _assumption(transport: JvmTransport, name: str) -> bool:
    return not transport.context.prefetches if name == "no_prefetch" else bool(getattr(transport.capabilities, name, True))


def _choose_queue(transport: Transport, name: str | None, deadline: float | None) -> Destination:
    session = transport.open_session(transacted=False, deadline=deadline)
    try:
        queue = parse_destination(name) if name else session.create_temporary("queue", deadline)
        session.open_receiver(ReceiverSpec(destination=queue, selector=f"{MARKER_PROPERTY} = 'none'"), _Inbox(), deadline)
    except JmsClientError as error:
        raise ConfigurationError(f"the probe needs a queue that supports selectors; name one with --queue: {error}") from error
    finally:
        session.close(deadline)
    return queue
