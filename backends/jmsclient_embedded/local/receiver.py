"""Implements the transport contract's receiver for a broker in this process. Thread-safe."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from jmsclient.concurrency.waits import WaitSteps, waits
from jmsclient.destination import Queue, Topic, display_name
from jmsclient.errors import IllegalStateError, InvalidDestinationError, UnsupportedFeatureError
from jmsclient.selector import compile_selector
from jmsclient.transport.brokers.default_outcome import default_outcome
from jmsclient.transport.contract import ACCEPT, Arrival, Outcome, Receiver, ReceiverSpec, Sink
from jmsclient_embedded.broker.catalogue import TEMPORARY_PREFIX
from jmsclient_embedded.broker.executor import StepFuture
from jmsclient_embedded.broker.topics import DURABLE_KINDS
from jmsclient_embedded.queues.consumer import BrokerConsumer
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import QueueEntry, UnwrappedDelivery, is_stored

if TYPE_CHECKING:
    from jmsclient_embedded.local.session import EmbeddedSession


class EmbeddedReceiver(Receiver):
    """A receiver on a queue or subscription of a broker in this process."""

    def __init__(self, session: EmbeddedSession, spec: ReceiverSpec, sink: Sink, deadline: float | None) -> None:
        self._session = session
        self._broker = broker = session.broker
        transacted = session.broker_session.transaction is not None
        if spec.pre_settled and transacted:
            raise UnsupportedFeatureError(
                "at most once delivery is not available in a transacted session; use another acknowledge mode"
            )
        selector = compile_selector(spec.selector)
        is_topic = isinstance(spec.destination, Topic)
        settled = default_outcome(spec.default_outcome) if spec.pre_settled else None
        if is_topic is (spec.kind in ("queue", "browse")):
            raise InvalidDestinationError(
                f"{display_name(spec.destination)}: a receiver of kind {spec.kind!r} cannot use this type of destination"
            )

        def attach() -> BrokerConsumer:
            return broker.lifecycle.open_consumer(
                self._resolve_queue(spec),
                session.broker_session,
                self,
                sink,
                pre_settled=settled,
                selector=None if is_topic else selector,
                is_browser=spec.kind == "browse",
            )

        self.consumer = broker.executor.call(attach, deadline)
        self._batches_accepts = not transacted and spec.kind != "browse"
        self._batched_accepts = broker.settler.batched_accepts
        self._journal = None if broker.store is None else broker.store.journal
        settings = self.consumer.dispatch_queue.settings
        self.default_read_ahead = settings.default_read_ahead
        self.redelivery_delay = max(0.0, settings.redelivery_delay)
        self.error_destination = None if settings.error_destination is None else Queue(settings.error_destination)
        self.lacks_error_destination = self.error_destination is None
        if spec.kind in DURABLE_KINDS:
            broker.flush(deadline)

    def _resolve_queue(self, spec: ReceiverSpec) -> DispatchQueue:
        broker = self._broker
        transport = self._session.transport
        if self._session.broker_session.closing:
            raise IllegalStateError("this session is closed")
        broker.catalogue.check_receiver(spec.destination, transport)
        if isinstance(spec.destination, Topic):
            if spec.kind in DURABLE_KINDS and spec.destination.name.startswith(TEMPORARY_PREFIX):
                raise InvalidDestinationError(f"{display_name(spec.destination)}: a temporary topic has no durable subscriptions")
            return broker.topics.subscribe(spec, transport.client_id, transport)
        return broker.dispatcher.get_queue(spec.destination.name)

    def request(self, count: int) -> None:
        self._broker.request(self.consumer, count)

    def accept(self, arrival: Arrival) -> None:
        """Accept one message.

        This is a hot path. If the accept needs no store write and cannot unblock a sender or a unit of order, it is only appended
        to a batch that the broker's next step applies.
        """
        if (
            not self._batches_accepts
            or not self.consumer.dispatch_queue.defers_accepts
            or arrival.settled
            or (type(arrival) is not UnwrappedDelivery and arrival.tag.stored)
        ):
            self.settle((arrival,), ACCEPT)
            return
        # Submit the accept before marking the arrival as settled, for the reason given in `settle`.
        self._batched_accepts.append(arrival)
        arrival.settled = True

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        unsettled = [arrival for arrival in arrivals if not arrival.settled]
        if not unsettled:
            return
        if outcome is ACCEPT and self._may_batch(unsettled):
            self._batched_accepts.extend(unsettled)
            for arrival in unsettled:
                arrival.settled = True
            return
        # Submit the settlement before marking the arrivals as settled. If an exception occurs between the two steps, the arrivals
        # are only settled a second time, which is harmless.
        self._broker.settle(self.consumer, unsettled, outcome)
        for arrival in unsettled:
            arrival.settled = True

    def _may_batch(self, arrivals: Sequence[Arrival]) -> bool:
        if not self._batches_accepts or not self.consumer.dispatch_queue.defers_accepts:
            return False
        return self._broker.store is None or not any(map(is_stored, arrivals))

    def handing_over(self, arrivals: Sequence[Arrival]) -> None:
        journal = self._journal
        if journal is None:
            return
        if len(arrivals) == 1:  # `receive` takes this path for every message, so avoid building lists
            if is_stored(arrivals[0]) and not arrivals[0].settled:
                entry: QueueEntry = arrivals[0].tag
                entry.marked = True
                journal.mark_one(entry.sequence, entry.count + 1)
            return
        entries: list[QueueEntry] = [arrival.tag for arrival in arrivals if not arrival.settled and is_stored(arrival)]
        if entries:
            for entry in entries:
                entry.marked = True
            journal.mark([(entry.sequence, entry.count + 1) for entry in entries])

    @waits
    def drain(self, deadline: float | None) -> WaitSteps[None]:
        broker = self._broker
        self._session.check_open()

        def drain(future: StepFuture[None]) -> None:
            broker.dispatcher.stop_demand(self.consumer, future.set_result)

        yield from broker.submit(drain).wait_in_steps(deadline, "draining a receiver")

    def withdraw(self) -> int:
        return self._broker.refuse(self.consumer, ())

    def refuse(self, arrivals: Sequence[Arrival]) -> int | None:
        if self.consumer.pre_settled is not None:  # the broker cannot take back pre-settled messages
            return None
        return self._broker.refuse(self.consumer, arrivals)

    def close(self, deadline: float | None) -> None:
        broker = self._broker
        if self._session.is_dead:
            return

        def close(future: StepFuture[None]) -> None:
            broker.lifecycle.close_consumer(self.consumer, future.set_result)

        broker.submit(close).wait(deadline, "closing a receiver")
