"""A backend that connects to the real embedded broker through a simulated network link.

Like a networked broker, it counts every message that it sent over a lost link as delivered.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

from jmsclient.clock import SYSTEM_CLOCK, SystemClock
from jmsclient.destination import Destination, Queue
from jmsclient.errors import (
    ConnectionLostError,
    IllegalStateError,
    MessageTooLargeError,
    RequestTimeoutError,
    ResourceAllocationError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.message import Content, PlainContent
from jmsclient.transport import contract
from jmsclient.transport.contract import Arrival, Outcome, ReceiverSpec, Sink, TransportListener
from jmsclient_embedded.broker.core import Broker
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.transport import EmbeddedTransport
from tests.scenarios.simulation.handler import OVERSIZED
from tests.scenarios.simulation.network import Link, UnansweredError
from tests.scenarios.simulation.scheduler import Process
from tests.scenarios.simulation.stream import SimulatedStreamReceiver, Stream
from tests.scenarios.simulation.world import World
from tests.support.embedded import invariants

JAVA_CLIENT = {
    "records_hand_over": False,
    "release_without_count": False,
    "delayed_release": False,
    "count_after_loss": "unspecified",
    "reject": "requeue",
    "drain": "may_miss",
    "commit_takes_delivered": True,
    "prefetch_by_default": False,
    "pipelines_sends": False,
}
"""The capabilities that give a trigger a `SessionWindow`, a `WindDown` and elastic lanes with one message per commit."""


class BrokerClock(SystemClock):
    """A distinct clock type. With `SystemClock` itself, the broker would wait on file descriptors, which bypass the scheduler."""


class SimulatedBroker(contract.Backend):
    """The simulated backend. `capabilities` overrides the embedded broker's capabilities.

    Workers call only `connect`. Call the other methods from threads of the server process.
    """

    def __init__(self, world: World, capabilities: dict[str, Any], redelivery_limit: int) -> None:
        self.unavailable_until = 0.0
        self.connections: dict[Process, SimulatedTransport] = {}
        """The latest connection of each worker."""
        self.deliveries: Counter[str] = Counter()
        """The highest delivery count of each order."""
        self.arrivals: Counter[str] = Counter()
        """The number of each order's deliveries that reached a worker and were not released to other consumers."""
        self.unsafe_commits: list[str] = []
        """Describes each commit that would, on a Java client, consume a message which the worker has not accepted."""
        self.has_own_ids = False
        """Whether each sent message has a new id, so that its return can prove a rollback."""
        self.full_until = 0.0
        """The time until which a queue accepts only the first message of each batch that a worker sends."""
        self.stream = Stream()
        self._world = world
        self._broker = Broker("broker", QueueSettings(redelivery_limit=redelivery_limit), BrokerClock())
        transport = self._accept()
        self._session = transport.open_session(transacted=False, deadline=None)
        self.capabilities = replace(transport.capabilities, **capabilities)
        self.administration = transport.administration()

    def connect(self, endpoint: contract.Endpoint, listener: TransportListener, *, deadline: float | None) -> SimulatedTransport:
        if self._world.scheduler.now < self.unavailable_until:
            raise ConnectionLostError("connection refused")
        remote = self._accept()
        transport = SimulatedTransport(self, Link(self._world, listener.lost, remote.lose), remote)
        transport.peer, transport.capabilities = remote.peer, self.capabilities
        self.connections[transport.link.worker] = transport
        return transport

    def subscribe(self, topic: Destination, name: str, selector: str | None) -> None:
        """Create a durable subscription, as an earlier start of the application would have."""
        spec = ReceiverSpec(destination=topic, kind="shared_durable", name=name, selector=selector)
        self._session.open_receiver(spec, SimpleNamespace(), None).close(None)

    def send(self, destination: Destination, contents: Sequence[PlainContent]) -> None:
        if destination.offset is not None:
            self.stream.append(contents)
        else:
            self._session.open_sender(destination, None).send(contents, room_deadline=None, confirm_timeout=None)

    def waiting(self, queue: Queue) -> list[Content]:
        broker = self._broker
        return broker.executor.call(lambda: [entry.content for entry in broker.dispatcher.get_queue(queue.name).queue.browse()])

    def unconsumed(self, ignored: Sequence[Queue]) -> list[str]:
        """Describe the queues and subscriptions that have messages, whether visible, delayed or delivered."""
        broker, names = self._broker, [queue.name for queue in ignored]
        queues = broker.dispatcher.queues
        sizes = broker.executor.call(
            lambda: {name: dispatch.queue.stats.current + dispatch.queue.stats.pending for name, dispatch in queues.items()}
        )
        return [f"{name} has {size} messages" for name, size in sizes.items() if size and name not in names]

    def capacity_for(self, messages: Sequence[PlainContent]) -> int:
        return 1 if self._world.scheduler.now < self.full_until else len(messages)

    def check(self) -> None:
        invariants.check(self._broker)

    def _accept(self) -> EmbeddedTransport:
        return EmbeddedTransport(self._broker, SimpleNamespace(lost=lambda error: None), lambda broker, deadline: None)


class SimulatedTransport(contract.Transport):
    def __init__(self, broker: SimulatedBroker, link: Link, remote: contract.Transport) -> None:
        self._broker = broker
        self.link = link
        self._remote = remote

    def open_session(self, *, transacted: bool, deadline: float | None) -> SimulatedSession:
        remote = self.link.request(
            "open session", lambda: self._remote.open_session(transacted=transacted, deadline=None), deadline
        )
        return SimulatedSession(self._broker, self.link, remote)

    def source_status(self, spec: ReceiverSpec, deadline: float | None) -> contract.SourceStatus:
        return self.link.request("count consumers", lambda: self._remote.source_status(spec, None), deadline)

    def close(self, deadline: float | None) -> None:
        with suppress(ConnectionLostError, RequestTimeoutError):
            self.link.request("close", lambda: self._remote.close(None), deadline)
        self.link.close()


class SimulatedSession(contract.TransportSession):
    def __init__(self, broker: SimulatedBroker, link: Link, remote: contract.TransportSession) -> None:
        self.broker = broker
        self._link = link
        self._remote = remote
        self._closed = False
        self._receivers: list[SimulatedReceiver] = []

    def request(self, operation: str, call: Callable[[], Any], deadline: float | None, *details: object) -> Any:
        if self._closed:
            raise IllegalStateError("this session is closed")
        return self._link.request(operation, call, deadline, *details)

    def open_receiver(self, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> contract.Receiver:
        if spec.destination.offset is not None:
            self.request("open receiver", lambda: None, deadline)
            return SimulatedStreamReceiver(self.broker.stream, self._link, spec, sink, self.broker.deliveries)
        create = partial(SimulatedReceiver, self.broker, self._link, self._remote, spec, sink)
        self._receivers.append(self.request("open receiver", create, deadline))
        return self._receivers[-1]

    def open_sender(self, destination: Destination, deadline: float | None) -> SimulatedSender:
        return SimulatedSender(self, self.request("open sender", lambda: self._remote.open_sender(destination, None), deadline))

    def flush(self, deadline: float | None) -> None:
        self.request("flush", lambda: self._remote.flush(None), deadline)

    def commit(self, deadline: float | None) -> None:
        if self.broker.capabilities.commit_takes_delivered and not self._closed:
            for receiver in self._receivers:
                self.broker.unsafe_commits += [f"a commit would consume {label}" for label in _labels(receiver.unsettled)]
        try:
            self.request("commit", lambda: self._remote.commit(None), deadline)
        except (UnansweredError, RequestTimeoutError) as error:
            raise TransactionInDoubtError(str(error)) from error
        except ConnectionLostError as error:
            raise TransactionRolledBackError(str(error)) from error

    def rollback(self, *, redelivery_delay: float, deadline: float | None) -> None:
        self.request("rollback", lambda: self._remote.rollback(redelivery_delay=redelivery_delay, deadline=None), deadline)

    def close(self, deadline: float | None) -> None:
        closed, self._closed = self._closed, True
        if not closed:
            with suppress(ConnectionLostError):
                self._link.request("close session", lambda: self._remote.close(None), deadline)


class SimulatedSender(contract.Sender):
    def __init__(self, session: SimulatedSession, remote: contract.Sender) -> None:
        self._session = session
        self._remote = remote

    def send(self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None) -> Any:
        def send() -> object:
            if any(message.properties().get(OVERSIZED) for message in messages):
                raise SendError("refused", unsent=[message.message_id for message in messages]) from MessageTooLargeError(
                    "too large"
                )
            ids, capacity = [message.message_id for message in messages], self._session.broker.capacity_for(messages)
            receipts = self._remote.send(messages[:capacity], room_deadline=None, confirm_timeout=None)
            if ids[capacity:]:
                raise SendError("the queue is full", confirmed=ids[:capacity], unsent=ids[capacity:]) from ResourceAllocationError(
                    "full"
                )
            return receipts

        details = messages[0].destination, *(message.body() for message in messages)
        try:
            return self._session.request("send", send, SYSTEM_CLOCK.deadline(confirm_timeout), *details)
        except (UnansweredError, RequestTimeoutError) as error:
            raise SendError(str(error), in_doubt=[message.message_id for message in messages]) from error


class SimulatedReceiver(contract.Receiver):
    """The worker's receiver, which is also the sink of the broker's receiver. Each arrival's tag is the broker-side arrival."""

    def __init__(
        self, broker: SimulatedBroker, link: Link, session: contract.TransportSession, spec: ReceiverSpec, sink: Sink
    ) -> None:
        self._broker = broker
        self._received: list[Arrival] = []
        self._deliveries = broker.deliveries
        self._arrivals = broker.arrivals
        self._link = link
        self._sink = sink
        self._spec = spec
        self._requested_at = 0.0
        self._remote = session.open_receiver(spec, self, None)
        self.error_destination = self._remote.error_destination

    @property
    def unsettled(self) -> list[Arrival]:
        return [arrival for arrival in self._received if not arrival.settled]

    def provenance(self, arrival: Arrival) -> tuple[str, float] | None:
        if not self._broker.has_own_ids or self._spec.kind == "topic":
            return None
        age = math.inf if self._link.lost else SYSTEM_CLOCK.monotonic() - self._requested_at
        return f"{self._spec.destination} {arrival.content.message_id}", age

    def request(self, count: int) -> None:
        if not self.unsettled:
            self._requested_at = SYSTEM_CLOCK.monotonic()
        self._link.post("request", lambda: self._remote.request(count), count)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        unsettled = [arrival.tag for arrival in arrivals if not arrival.settled]
        if unsettled:
            self._arrivals.subtract(arrival.content.body() for arrival in unsettled if outcome.verb is contract.Verb.RELEASE)
            if outcome.verb is contract.Verb.RELEASE and not self._broker.capabilities.release_without_count:
                outcome = contract.RETRY
            self._link.post("settle", lambda: self._remote.settle(unsettled, outcome), outcome.verb.value, *_labels(unsettled))
        for arrival in arrivals:
            arrival.settled = True

    def drain(self, deadline: float | None) -> None:
        self._link.request("drain", lambda: self._remote.drain(None), deadline)

    def close(self, deadline: float | None) -> None:
        with suppress(ConnectionLostError):
            self._link.request("close receiver", lambda: self._remote.close(None), deadline)

    def delivered(self, batch: list[Arrival]) -> None:
        for arrival in batch:
            arrival.handed_over = True
            self._deliveries[arrival.content.body()] = max(self._deliveries[arrival.content.body()], arrival.delivery_count)
        worker_arrivals = [
            Arrival(
                self,
                arrival,
                arrival.content,
                delivery_count=arrival.delivery_count,
                persistent=arrival.persistent,
                size=arrival.size,
            )
            for arrival in batch
        ]
        self._link.push("delivery", lambda: self._arrive(worker_arrivals), *_labels(batch))

    def _arrive(self, arrivals: list[Arrival]) -> None:
        self._arrivals.update(arrival.content.body() for arrival in arrivals)
        self._received = self.unsettled + arrivals
        self._sink.delivered(arrivals)

    def recall(self) -> None:
        self._link.push("recall", self._sink.recall)


def _labels(arrivals: Sequence[Arrival]) -> list[str]:
    return [f"{arrival.content.body()}#{arrival.delivery_count}" for arrival in arrivals]
