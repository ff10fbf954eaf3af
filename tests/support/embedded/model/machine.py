"""A state machine that makes the same calls on a real embedded broker and on the reference model, and compares the results.

After each step, the machine waits until the broker, the store and the blocked senders are idle. It then applies the step to the
model, which reads from the sinks which receiver got each message. `compare_with_model` does the comparison.
"""

from __future__ import annotations

import itertools
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from hypothesis.stateful import RuleBasedStateMachine

from jmsclient.destination import Destination, Queue, Topic
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ReceiverSpec
from jmsclient.transport.registry import parse_url
from jmsclient_embedded.broker.core import Broker
from jmsclient_embedded.local.administration import EmbeddedAdministration
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.transport import EmbeddedBackend
from tests.support.embedded.client import Listener
from tests.support.embedded.invariants import check
from tests.support.embedded.model.participants import ModelSink, Participants, ReceiverPair, SessionPair
from tests.support.embedded.reference.broker import BrokerModel, TopicModel
from tests.support.embedded.reference.queue import ModelMessage, ModelQueue, ModelReceiver, ModelSession
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import TIMEOUT

T = TypeVar("T")
TOPIC = Topic("t")
_numbers = itertools.count(1)
_ERROR_BY_ENDING = {
    "entered": None,
    "timeout": "ResourceAllocationError",
    "closed": "IllegalStateError",
    "lost": "ConnectionLostError",
    "repointed": "ResourceAllocationError",
}
"""The exception that a blocked send raises for each way its wait can end."""


class BrokerMachine(RuleBasedStateMachine):
    """Runs a step on the broker and on the model. Subclasses define the steps."""

    stored = False

    def __init__(self) -> None:
        super().__init__()
        self.clock = ManualClock()
        self.model = BrokerModel(self.clock, stored=self.stored)
        self.folder = tempfile.TemporaryDirectory() if self.stored else None
        self.path = Path(self.folder.name) / "model.db" if self.folder else None
        self.pool = ThreadPoolExecutor(1)
        self.senders = ThreadPoolExecutor(8)
        self.ids = itertools.count(1)
        self.participants = Participants()
        self.name = f"model-{next(_numbers)}"
        self.connect()

    def connect(self) -> None:
        """Open two connections, the first with a client identifier."""
        for client_id in ("one", None):
            self.connect_one(client_id)
        self.scanned_at = self.broker._next_scan

    def connect_one(self, client_id: str | None) -> None:
        url = f"embedded:{self.name}" + (f"?store={self.path}" if self.path else "")
        endpoint = parse_url(url, client_id=client_id, clock=self.clock)
        self.participants.transports.append(EmbeddedBackend().connect(endpoint, Listener(), deadline=None))

    @property
    def broker(self) -> Broker:
        return self.participants.transports[0].broker

    @property
    def admin(self) -> EmbeddedAdministration:
        return EmbeddedAdministration(self.broker)

    def teardown(self) -> None:
        for session in self.participants.sessions:
            session.real.close(None)
        for send in self.participants.blocked:
            send.result.exception(TIMEOUT)
        close_broker(self.broker)
        self.pool.shutdown()
        self.senders.shutdown()
        if self.folder is not None:
            self.folder.cleanup()

    # -- one step -------------------------------------------------------------------------------------------------------

    def do(self, call: Callable[[], T], *, on_worker: bool = False) -> T:
        """Run `call` on the main thread, which delegates to the broker's thread, or on a worker thread if `on_worker` is true."""
        return self.pool.submit(call).result(TIMEOUT) if on_worker else call()

    def assert_rejected(self, call: Callable[[], object], expect: type[Exception], reason: str) -> None:
        """Assert that `call` raises exactly `expect`. The next comparison checks that the call changed nothing."""
        error: Exception | None = None
        try:
            call()
        except expect as raised:
            error = raised
        assert type(error) is expect, f"{reason}: {error!r}, not {expect.__name__}"

    def wait_until_idle(self) -> bool:
        """Wait until the broker is idle, and return whether an expiry scan has run since the previous call."""
        end = time.monotonic() + TIMEOUT
        while True:
            self.broker.flush(None)
            if self.broker.executor.call(self._is_idle):
                break
            assert time.monotonic() < end, "the broker does not become idle"
        before, self.scanned_at = self.scanned_at, self.broker._next_scan
        return before != self.scanned_at

    def _is_idle(self) -> bool:
        broker = self.broker
        if broker.dispatcher.timed_queues:
            broker._process_due()
        commits = broker.store_writer._commits
        if commits.running is not None or commits.next.changes or broker._deferred.recalls:
            return False
        consumers = [consumer for dispatch_queue in broker.dispatcher.queues.values() for consumer in dispatch_queue.consumers]
        consumers += [pair.real.consumer for pair in self.participants.receivers]
        return not any(consumer.is_pushing or consumer.idle_callbacks for consumer in consumers)

    def apply_to_model(self, change: Callable[[], T]) -> T:
        """Wait until the broker is idle, then apply `change` to the model and return its result."""
        scanned = self.wait_until_idle()
        result = change()
        self.model.run_until_idle()
        if scanned:
            self.model.scan()
            self.model.run_until_idle()
        self.finish_blocked()
        return result

    # -- blocked senders -------------------------------------------------------------------------------------------------

    def block(self, call: Callable[[], None]) -> Future[None]:
        """Start a send that is expected to block, and wait until it is blocked."""
        expected = sum(not send.waiter.ended for send in self.participants.blocked) + 1
        result = self.senders.submit(call)
        end = time.monotonic() + TIMEOUT
        while not result.done() and len(self.broker.admission._waiting) < expected:
            assert time.monotonic() < end, "T1: the send neither waits nor ends"
            threading.Event().wait(0.0002)
        return result

    def finish_blocked(self) -> None:
        """Assert that the sends whose wait has ended in the model have returned with the expected result."""
        for send in [send for send in self.participants.blocked if send.waiter.ended]:
            self.participants.blocked.remove(send)
            send.session.busy = False
            error = send.result.exception(TIMEOUT)
            expect = _ERROR_BY_ENDING[send.waiter.ended]
            if expect is not None and send.waiter.entered:
                expect = "SendError"
            actual = None if error is None else type(error).__name__
            assert actual == expect, f"T2, T3: a send of which {send.waiter.entered} entered ended with {error!r}, not {expect}"
        assert not [send for send in self.participants.blocked if send.result.done()], (
            "T1: a send returned that should still wait for room"
        )

    # -- sessions, receivers and messages --------------------------------------------------------------------------------

    def session(self, number: int, *, transacted: bool) -> SessionPair:
        """Return an idle session of the requested kind on the connection that `number` selects, creating it if necessary."""
        connection = number % 2
        free = [
            pair
            for pair in self.participants.sessions
            if pair.model.connection == connection and pair.model.transacted is transacted and not pair.busy
        ]
        if free:
            return free[number // 2 % len(free)]
        real = self.participants.transports[connection].open_session(transacted=transacted, deadline=None)
        pair = SessionPair(real, ModelSession(real.broker_session.name, transacted, connection))
        self.participants.sessions.append(pair)
        return pair

    def receiver(self, number: int) -> ReceiverPair | None:
        candidates = [pair for pair in self.participants.receivers if not self.session_of(pair).busy]
        return candidates[number % len(candidates)] if candidates else None

    def session_of(self, receiver: ReceiverPair) -> SessionPair:
        return next(pair for pair in self.participants.sessions if pair.model is receiver.model.session)

    def content(
        self,
        *,
        persistent: bool,
        priority: int = 4,
        time_to_live: float | None = None,
        delay: float | None = None,
        colour: str = "red",
        size: int = 3,
    ) -> PlainContent:
        wall = self.clock.wall()
        number = next(self.ids)
        return PlainContent(
            kind=MessageKind.TEXT,
            body="x" * size,
            message_id=f"m{number}",
            persistent=persistent,
            priority=priority,
            expiration=None if time_to_live is None else wall + time_to_live,
            delivery_time=None if delay is None else wall + delay,
            timestamp=wall,
            properties={"colour": colour, "unit": f"u{number % 2}"},
        )

    def message(self, content: PlainContent, settings: QueueSettings) -> ModelMessage:
        """Return the model's message for `content`, with the destination's overrides applied."""
        wall = self.clock.wall()
        persistent, priority, expires_at, delivery_time = (
            content.persistent,
            content.priority,
            content.expiration,
            content.delivery_time,
        )
        if settings.time_to_deliver_override >= 0:
            delivery_time = wall + settings.time_to_deliver_override
        if settings.time_to_live_override >= 0:
            expires_at = wall + settings.time_to_live_override if settings.time_to_live_override else None
        if settings.priority_override >= 0:
            priority = settings.priority_override
        if settings.delivery_mode_override is not None:
            persistent = settings.delivery_mode_override == "persistent"
        colour, unit = str(content.properties()["colour"]), str(content.properties()["unit"])
        return ModelMessage(
            str(content.message_id), priority or 0, persistent, content.size, colour, unit, expires_at, delivery_time
        )

    def open_receiver_pair(
        self, session: SessionPair, model_queue: ModelQueue, spec: ReceiverSpec, colour: str | None
    ) -> ReceiverPair:
        sink = ModelSink()
        real = sink.receiver = session.real.open_receiver(spec, sink, None)
        model_receiver = ModelReceiver(
            real.consumer.owner.name, model_queue, session.model, colour, lambda: sink.arrivals, spec.pre_settled
        )
        receiver = ReceiverPair(real, sink, model_receiver)
        self.participants.receivers.append(receiver)
        return receiver

    def topic(self) -> TopicModel:
        return self.model.topics[TOPIC.name]

    def queues_of(self, destination: Destination | None) -> list[ModelQueue]:
        if destination is None:
            return self.model.all_queues()
        return list(self.topic().subscriptions) if isinstance(destination, Topic) else [self.model.queues[destination.name]]

    def flags(self, destination: Destination | None) -> set[str]:
        """Return the pauses set directly on a destination, or on the broker if `destination` is None."""
        if destination is None:
            return self.model.server
        return self.topic().flags if isinstance(destination, Topic) else self.model.queues[destination.name].flags

    # -- the comparison -------------------------------------------------------------------------------------------------------

    def compare_with_model(self) -> None:
        """Check the invariants (IF-7, IF-8) and assert that the broker's observable state matches the model."""
        self.do(self._compare, on_worker=True)

    def _compare(self) -> None:
        check(self.broker)
        for receiver in self.participants.receivers:
            unknown = [arrival.content.message_id for arrival in receiver.sink.arrivals[receiver.model.seen :]]
            assert not unknown, f"T10: {unknown} came to {receiver.model.name}, which should not have them"
        for model_queue in self.model.queues.values():
            blocked = sum(send.waiter.queue is model_queue and not send.waiter.ended for send in self.participants.blocked)
            self._compare_queue(model_queue, blocked)
        self._compare_topic()

    def _compare_queue(self, model_queue: ModelQueue, blocked: int) -> None:
        shown = [
            (info.message_id, info.state, info.owner, info.delivery_count, info.priority, info.persistent, info.size)
            for info in self.admin.messages(Queue(model_queue.name))
        ]
        visible = sum(row[1] == "visible" for row in shown)
        expect = model_queue.describe()
        assert shown[:visible] == expect[:visible], f"J-5 {model_queue.name}: what is visible\n{shown}\nis not\n{expect}"
        assert sorted(map(repr, shown)) == sorted(map(repr, expect)), f"J-4 {model_queue.name}: there is\n{shown}\nnot\n{expect}"
        stats, wanted = self.admin.statistics(Queue(model_queue.name)), model_queue.statistics(blocked)
        assert stats == wanted, f"J-2 {model_queue.name}: the numbers\n{stats}\nare not\n{wanted}"

    def _compare_topic(self) -> None:
        if TOPIC.name not in self.model.topics:
            return
        topic = self.topic()
        dispatch_queues = self.broker.topics.topics[TOPIC.name].queues
        actual = sorted(
            [str(entry.content.message_id) for entry in dispatch_queue.queue.browse()] for dispatch_queue in dispatch_queues
        )
        wanted = sorted([message.id for message in model_queue.visible] for model_queue in topic.subscriptions)
        assert actual == wanted, f"J-5 the subscriptions show {actual}, not {wanted}"
        infos = sorted(repr((info.message_id, info.state, info.owner, info.delivery_count)) for info in self.admin.messages(TOPIC))
        expect = sorted(repr(row[:4]) for model_queue in topic.subscriptions for row in model_queue.describe())
        assert infos == expect, f"J-4 the topic has\n{infos}\nnot\n{expect}"
        numbers, parts = self.admin.statistics(TOPIC), [model_queue.statistics(0) for model_queue in topic.subscriptions]
        for name in (
            "messages_current",
            "messages_pending",
            "messages_high",
            "messages_received",
            "bytes_received",
            "bytes_removed",
        ):
            assert getattr(numbers, name) == sum(getattr(part, name) for part in parts), (
                f"J-2 the topic's {name}: {numbers}, {parts}"
            )


def ids_of(messages: Sequence[ModelMessage]) -> list[str]:
    return [message.id for message in messages]


def no_change() -> None:
    pass
