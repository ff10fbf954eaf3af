"""The scripted backend's receivers and senders. Calls that affect delivery run on the transport's thread."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from jmsclient.errors import IllegalStateError, SendError, UnsupportedFeatureError
from jmsclient.events import emit
from jmsclient.message import PlainContent
from jmsclient.testing.scripted.state import Confirmation, ScriptedMessage, ScriptedTransaction
from jmsclient.transport.contract import ACCEPT, Arrival, Outcome, Receipt, Receiver, ReceiverSpec, Sender, Sink, Verb

if TYPE_CHECKING:
    from jmsclient.testing.scripted.session import ScriptedSession


class ScriptedReceiver(Receiver):
    """A scripted receiver. The state's lock guards its fields, and `push` runs only on the transport's thread."""

    def __init__(self, session: ScriptedSession, spec: ReceiverSpec, sink: Sink) -> None:
        self.session = session
        self.transport = session.transport
        self.state = session.transport.state
        self.address = spec.destination.address
        self.spec = spec
        self.sink = sink
        self.demand = 0
        self.open = True
        self.unsettled: dict[int, tuple[ScriptedMessage, Arrival]] = {}
        self.number = self.state.next_number()
        self.last_browsed = 0

    def request(self, count: int) -> None:
        with self.state.lock:
            if not self.open:
                return
            if count <= 0:
                self.state.violations.append(f"request({count}): expected at least 1")
                return
            self.state.requests.append((self.address, count))
            self.demand += count
        self.transport.wake()

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        stale = 0
        transaction = self.session.transaction if outcome.verb is Verb.ACCEPT else None
        now = self.transport.clock.monotonic()
        wall = self.transport.clock.wall()
        with self.state.lock:
            for arrival in arrivals:
                if transaction is not None and arrival.tag in self.unsettled:
                    self._accept(transaction, arrival)
                    continue
                message, _ = self.unsettled.pop(arrival.tag, (None, None))
                if message is not None:
                    arrival.settled = True
                    handed_over = arrival.handed_over
                    self.state.settle(message, outcome, receiver=self.number, handed_over=handed_over, now=now, wall=wall)
                elif not arrival.settled:
                    stale += 1
            self.state.stale_settlements += stale
        if stale:
            emit("transport", "stale_settlement", f"{stale} settlements of a dead receiver were dropped", count=stale)
        if outcome.verb is not Verb.ACCEPT:
            self.transport.wake_all()

    def _accept(self, transaction: ScriptedTransaction, arrival: Arrival) -> None:
        """Move a message from `unsettled` into the transaction.

        The message is added before it is removed. If a signal handler interrupts in between, the message is in both, and the
        transaction takes precedence.
        """
        message, _ = transaction.accepted[arrival.tag] = self.unsettled[arrival.tag]
        del self.unsettled[arrival.tag]
        arrival.settled = True
        self.state.log(message, ACCEPT, handed_over=arrival.handed_over)

    def withdraw(self) -> int:
        with self.state.lock:
            withdrawn, self.demand = self.demand, 0
        return withdrawn

    def drain(self, deadline: float | None) -> None:
        if self.transport.capabilities.drain == "no":
            raise UnsupportedFeatureError("this scripted backend cannot drain a receiver")
        with self.state.lock:
            self.transport.check_alive()
        self.transport.call(self._drain, deadline)

    def _drain(self) -> None:
        if self.transport.capabilities.drain == "yes":
            self.push()
        with self.state.lock:
            self.demand = 0

    def close(self, deadline: float | None) -> None:
        self.transport.call(self._close, deadline)

    def _close(self) -> None:
        with self.state.lock:
            self.detach()
            if self.transport.capabilities.close_returns_unsettled == "at_close":
                self.requeue(counted=True)
        self.transport.wake_all()

    def close_by_peer(self, error: Exception | None) -> None:
        """Close the receiver from the broker's side. Runs on the transport's thread."""
        with self.state.lock:
            if not self.open:
                return
            self.detach()
            self.requeue(counted=True)
        self.sink.closed(error)
        self.transport.wake_all()

    def push(self) -> bool:
        """Deliver available messages up to the demand. Runs on the transport's thread, so it never overlaps a close or drain."""
        with self.state.lock:
            if not self.open or not self.demand:
                return False
            batch = self._browse_next() if self.spec.kind == "browse" else self._take_next()
            self.demand -= len(batch)
        if batch:
            self.sink.delivered(batch)
        return bool(batch)

    def _take_next(self) -> list[Arrival]:
        taken = self.state.queues.take(self.address, self.number, self.demand, self.transport.clock.monotonic())
        return [self._arrival(message, settled=self.spec.pre_settled) for message in taken]

    def _browse_next(self) -> list[Arrival]:
        """Return a browser's next messages, without removing them from the queue."""
        messages = self.state.queues.visible_after(self.address, self.last_browsed, self.demand, self.transport.clock.monotonic())
        self.last_browsed = messages[-1].number if messages else self.last_browsed
        return [self._arrival(message, settled=True) for message in messages]

    def _arrival(self, message: ScriptedMessage, *, settled: bool) -> Arrival:
        accuracy = self.transport.capabilities.delivery_count
        count = message.delivery_count
        if accuracy == "none":
            count = -1
        elif accuracy == "derived":
            count = min(count, 2)
        arrival = Arrival(
            self,
            self.state.next_number(),
            message.content,
            delivery_count=count,
            persistent=message.content.persistent,
            size=message.content.size,
            count_derived=accuracy == "derived",
            settled=settled,
            expires_at=message.content.expiration,
        )
        if not settled:
            self.unsettled[arrival.tag] = (message, arrival)
        return arrival

    def detach(self) -> None:
        """Cancel the demand and stop deliveries. The caller holds the state's lock."""
        self.open = False
        self.demand = 0
        if self in self.transport.receivers:
            self.transport.receivers.remove(self)

    def requeue(self, *, counted: bool) -> None:
        """Requeue the unsettled messages. The caller holds the state's lock.

        If `counted` is true, the delivery count rises for the messages that the application has seen, or as `counts_unseen` says.
        """
        transaction = self.session.transaction
        for tag, (message, arrival) in self.unsettled.items():
            if transaction is not None and tag in transaction.accepted:
                continue
            self.state.queues.requeue(message, counted=counted and (arrival.handed_over or self.transport.counts_unseen))
        self.unsettled.clear()


class ScriptedSender(Sender):
    """A scripted sender. It writes messages at once, and the transport's thread confirms them."""

    def __init__(self, session: ScriptedSession, address: str) -> None:
        self._session = session
        self._transport = session.transport
        self._address = address

    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> list[Receipt]:
        transport = self._transport
        state = self._transport.state
        confirmation = Confirmation(transport.clock.wakeup())
        with state.lock:
            transport.check_alive()
            if not self._session.open:
                raise IllegalStateError("this transport session is closed")
            if state.refused_send is not None:
                raise state.refused_send
            if any(content.delivery_time is not None for content in messages):
                raise UnsupportedFeatureError("the scripted backend has no delayed delivery")
            ids = [self._write(content) for content in messages]
            transport.unconfirmed.append(confirmation)
        transport.wake_all()
        if transport.on_thread:
            transport.confirm()
        else:
            transport.post(transport.confirm)
        if not confirmation.wakeup.wait(confirm_timeout):
            raise SendError("not confirmed in time", in_doubt=ids)
        if confirmation.error is not None:
            raise SendError("the link was lost before the confirmation", in_doubt=ids) from confirmation.error
        return [Receipt(message_id) for message_id in ids]

    def _write(self, content: PlainContent) -> str:
        self._transport.state.sent_count += 1
        if content.message_id is None:
            content.message_id = f"ID:scripted-{self._transport.state.next_number()}"
        transaction = self._session.transaction
        if transaction is None:
            self._transport.state.queues.put(self._address, content)
        else:
            transaction.sent.append((self._address, content))
        return content.message_id
