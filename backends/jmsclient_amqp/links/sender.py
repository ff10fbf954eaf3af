"""Implements the transport contract's sender on an AMQP link: sends as credit allows and tracks unconfirmed messages.

Encoding runs on the caller's thread; methods that run on the I/O thread are marked. If the broker closes the link, the next
send attaches it again.
"""

from __future__ import annotations

import logging
import struct
from collections import deque
from collections.abc import Sequence
from typing import Any

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.waits import WaitForWakeup, WaitSteps, as_steps, run_blocking, waits
from jmsclient.destination import Destination, Topic
from jmsclient.errors import (
    ConnectionLostError,
    InvalidDestinationError,
    JmsClientError,
    MessageFormatError,
    MessageTooLargeError,
    RequestTimeoutError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.events import emit
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Begun, Receipt, Sender
from jmsclient_amqp.codec.encoding import encode_all
from jmsclient_amqp.connection.context import AmqpContext, Home
from jmsclient_amqp.connection.errors import link_lost, link_refused, no_room, of_another_kind
from jmsclient_amqp.engine.delivery_states import ACCEPTED_OUTCOME, RELEASED
from jmsclient_amqp.engine.errors import Condition, EngineError
from jmsclient_amqp.engine.sending import Decided, SendingLink
from jmsclient_amqp.links.batch import SendBatch, SentRun, failure
from jmsclient_amqp.links.rabbitmq.link_pair import BLOCKS_PUBLISHERS, BlockedError
from jmsclient_amqp.links.termini import own_source, target_of

PORTION = 1 << 18
"""Bytes of messages that the engine is given at once. So the first are on their way while the others are still here, and what
else the connection has to do, reading before all, comes in between."""
AROUND = 200
"""Bytes of a message beside its body and properties, about."""
AHEAD = 8 << 20
"""Bytes of messages that may be under way by `begin`: what is encoded is here, in the engine, and in what the socket holds."""
MAX_IDLE_LINKS = 128
"""Links per session above which idle senders detach. Each routing key needs a link, and RabbitMQ allows 256 by default."""
ALARM_INTERVAL = 0.1
"""Seconds between checks whether a resource alarm has cleared."""


class AmqpSender(Sender):
    """Made by `AmqpSession.open_sender`. Thread-safe."""

    link: SendingLink

    def __init__(self, context: AmqpContext, home: Home, destination: Destination) -> None:
        self._context = context
        self._home = home
        self._loop = context.loop
        self._clock = context.clock
        self._destination = destination
        self._naming = context.product.naming
        self._address = self._target = self._naming.address(destination)
        self._what = f"a sender to {destination.address}"
        self._releases_unheard = isinstance(destination, Topic) and context.product.releases_unheard
        self._transaction = home.transaction
        self._closed = False
        self._max_bytes = 0
        self._attached = False  # this is read by others; it and the rest are written on the I/O thread
        self._waiting: deque[SendBatch] = deque()
        self._paused = False
        self._blocked = False  # by a resource alarm
        self._evicted = False  # counts as attached, but gets a new link at the next send
        self._sent: deque[SentRun] = deque()
        self._attaching: SignalSafeFuture[None] | None = None
        self._detaching: SignalSafeFuture[None] | None = None

    # -- attaching --------------------------------------------------------------------------------------------------

    def open(self, deadline: float | None) -> None:
        """Attach and wait for the peer. Raises what the contract says."""
        blocked = None
        if self._context.queues is not None:
            try:
                self._context.queues.for_sender(self._destination, deadline)
            except BlockedError as error:
                blocked = error  # an existing queue can still be attached to
        try:
            self._loop.ask(self._attach, deadline, f"the attach of {self._what}")
        except InvalidDestinationError:
            if blocked is not None:
                raise blocked from None
            raise
        except RequestTimeoutError:
            self._loop.tell(self._give_up)
            raise

    def _attach(self, answer: SignalSafeFuture[None], _: Any) -> None:
        if self._attached:
            answer.set_result(None)
            return
        self._attaching = self._context.attaching(answer, self._home, self._what)
        self._home.joined(self)
        try:
            self._make_link()
        except EngineError as error:
            self._end(no_room(self._what, error))

    def _evict_idle_sender(self) -> None:
        senders = [link.owner for link in self._home.handle.links if isinstance(link.owner, AmqpSender)]
        if len(senders) >= MAX_IDLE_LINKS:
            next((sender for sender in senders if sender._detach_if_idle()), None)

    def _detach_if_idle(self) -> bool:
        if not self._attached or self._closed or self._waiting or self._sent:
            return False
        self._evicted = True
        self.link.owner = None
        self.link.close()
        self._home.left(self)
        return True

    def _make_link(self) -> None:
        if self._context.product.declares:
            self._evict_idle_sender()
        name = self._context.link_name("sender")
        target = target_of(self._destination, self._target, durable_queue=self._context.product.durable_queues)
        self.link = self._home.handle.sender(name, own_source(name), target)
        self.link.owner = self

    @property
    def attaching(self) -> bool:
        """The broker has yet to say whether it wants the link (I/O thread)."""
        return self._attaching is not None

    def session_refused(self, condition: Condition | None) -> None:
        """The broker ended the session rather than attach it, and there is another session: try another name, or give up."""
        other = self._naming.existing(self._destination) if of_another_kind(condition) else None
        if other is not None and other != self._target:
            self._target = other
            self._make_link()
        else:
            self._end(link_refused(self._what, condition))

    def _give_up(self, *_: Any) -> None:
        if self._attaching is not None:
            self.link.close()
            self._end(RequestTimeoutError(f"the attach of {self._what} was cancelled"))

    # -- sending ----------------------------------------------------------------------------------------------------

    @waits
    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> WaitSteps[list[Receipt]]:
        return (yield from self._send(self._batch(messages), room_deadline, confirm_timeout))

    def forward(
        self, ids: Sequence[str], messages: Sequence[bytes], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> list[Receipt]:
        """Send messages that are encoded already; otherwise as `send`."""
        self._home.check_open()
        batch = SendBatch(list(ids), list(messages), self._clock, size=sum(map(len, messages)))
        return run_blocking(self._send(batch, room_deadline, confirm_timeout))

    def _send(self, batch: SendBatch, room_deadline: float | None, confirm_timeout: float | None) -> WaitSteps[list[Receipt]]:
        if not self._attached:
            yield from as_steps(self.open, room_deadline)
        self._hand_over(batch)
        return (yield from as_steps(self.wait_for, batch, room_deadline, confirm_timeout))

    @property
    def most_ahead(self) -> int:  # type: ignore[override]  # the contract has an attribute; here it changes with the link
        return AHEAD if self._attached and self._transaction is None else 0

    def begin(self, messages: Sequence[PlainContent]) -> Begun:
        batch = self._batch(messages)
        batch.begun = True
        self._hand_over(batch)
        return BegunBatch(self, batch)

    def _batch(self, messages: Sequence[PlainContent]) -> SendBatch:
        self._home.check_open()
        if not self._context.capabilities.delayed_delivery and any(one.delivery_time is not None for one in messages):
            raise UnsupportedFeatureError(
                f"{self._context.peer.product} does not support delayed delivery; send the message when it is due"
            )
        ids = [message.message_id or self._identify(message) for message in messages]
        size = sum([message.size for message in messages]) + len(messages) * AROUND
        try:
            encoded = encode_all(messages, self._address, self._naming, rabbitmq="rabbitmq" in self._context.product.products)
        except (AttributeError, OverflowError, TypeError, ValueError, struct.error) as error:
            text = f"{self._destination.address}: a header has a value that AMQP cannot carry ({error}); nothing was sent"
            raise MessageFormatError(text) from error
        batch = SendBatch(ids, encoded, self._clock, size=size)
        batch.receipts = messages  # type: ignore[assignment]  # each says its id: it is its own receipt, at no cost
        return batch

    def _hand_over(self, batch: SendBatch) -> None:
        most = self._max_bytes
        if most and (batch.size > most // 2 or len(batch.messages) == 1):  # the size of a copy can be far off
            largest = max(len(one) if isinstance(one, bytes) else len(one[0]) + len(one[1]) for one in batch.messages)
            if largest > most:
                raise MessageTooLargeError(
                    f"{self._destination.address}: the message has {largest} bytes, but "
                    f"{self._context.peer.product} accepts at most {most}; send it in parts, or raise the broker's limit"
                )
        self._loop.tell(self._enqueue, batch)
        if self._loop.error is not None:
            batch.fail(self._context.lost_error())

    @waits
    def wait_for(self, batch: SendBatch, room_deadline: float | None, confirm_timeout: float | None) -> WaitSteps[list[Receipt]]:
        """Wait until every message of the batch is decided; raises as `send`."""
        try:
            yield from self._await(batch, room_deadline, confirm_timeout)
        except BaseException:  # struck by a signal handler: nobody waits any more, so what is not on its way is not to go later
            self._loop.tell(self._cancel, SignalSafeFuture(self._clock), batch)
            raise
        if batch.error is None and batch.left == 0 and not batch.failures:
            return batch.receipts or [Receipt(one) for one in batch.ids]
        batch.blocked = batch.blocked or self._in_alarm
        exchange = self._naming.exchange(self._destination) is not None
        raise failure(batch, self._destination.address, confirm_timeout, exchange=exchange)

    @property
    def _in_alarm(self) -> bool:
        return self._home.handle.window_closed and self._context.product.declares

    def _identify(self, message: PlainContent) -> str:
        if message.message_id is None:
            message.message_id = self._context.next_message_id()
        return message.message_id

    def _await(self, batch: SendBatch, room_deadline: float | None, confirm_timeout: float | None) -> WaitSteps[None]:
        """Wait until the batch is decided, or there was no room in time, or no confirmation."""
        clock = self._clock
        came = clock.monotonic()
        while not batch.over:
            if batch.written_at is None:
                left = clock.remaining(room_deadline)
                if left is not None and left <= 0:
                    yield from as_steps(self.stop_rest, batch)
                    continue
                limits = [one for one in (left, confirm_timeout) if one is not None]  # it may be written meanwhile
                yield WaitForWakeup(batch, min(limits, default=None))
            else:
                began = max(batch.written_at, came)  # of one that was begun earlier, those before it had their time
                left = None if confirm_timeout is None else began + confirm_timeout - clock.monotonic()
                if left is not None and left <= 0:
                    self._loop.tell(self._abandon, batch)
                    return
                yield WaitForWakeup(batch, left)

    @waits
    def stop_rest(self, batch: SendBatch) -> WaitSteps[None]:
        """Keep what the engine does not have yet from being sent; then its figures stand."""
        try:
            yield from as_steps(self._loop.ask, self._cancel, None, "completing a send", batch)
        except JmsClientError as error:
            batch.error = batch.error or error

    # -- on the I/O thread ------------------------------------------------------------------------------------------

    def _enqueue(self, batch: SendBatch, _: Any) -> None:
        if not self._attached:
            batch.fail(link_lost(self._what, None))
            return
        self._waiting.append(batch)
        if self._evicted:
            self._evicted = False
            self._home.joined(self)
            try:
                self._make_link()
            except EngineError as error:
                self._end(no_room(self._what, error))
        self._pump()

    def _pump(self) -> None:
        """Send while there is credit, a portion at a time."""
        if self._paused:
            return
        if self._waiting and self._in_alarm:
            self._wait_for_alarm()
            return
        self._blocked = False
        link, waiting, room = self.link, self._waiting, PORTION
        state = None
        if self._transaction is not None and waiting:
            state = self._transaction.sending
            if state is None:
                self._transaction.when_declared(self._pump_if_attached)
                return
        while waiting:
            if room <= 0:
                self._pause()
                return
            batch = waiting[0]
            first, messages = batch.written, batch.messages
            count = min(link.credit, len(messages) - first, -(-room // batch.average))
            if count > 0:
                number = link.send(messages[first : first + count], state)
                self._sent.append(SentRun(batch, first, number, count))
                batch.written += count
                room -= count * batch.average
            elif first < len(messages):
                return
            if batch.written == len(messages):
                batch.written_at = self._clock.monotonic()
                waiting.popleft()

    def _wait_for_alarm(self) -> None:
        """Keep the messages out of the engine, so that a send that times out is known to be unsent."""
        if not self._blocked:
            address = self._destination.address
            emit("amqp", "blocked", f"a send to {address} waits: {BLOCKS_PUBLISHERS}", level=logging.WARNING, destination=address)
        self._blocked = self._paused = True
        self._loop.after(ALARM_INTERVAL, self._go_on)

    def _pause(self) -> None:
        """Go on when the socket has taken what the engine has, and what has come since is read."""
        self._paused = True
        self._loop.after_writing(lambda: self._loop.tell(self._go_on))

    def _go_on(self, *_: Any) -> None:
        self._paused = False
        self._pump_if_attached()

    def _pump_if_attached(self) -> None:
        if self._attached:
            self._pump()

    def look(self) -> None:
        """Something has happened to its link."""
        link = self.link
        if self._attaching is not None:
            self._look_at_attach(self._attaching)
            return
        for decided in link.decided():
            self._decide(decided)
        if self._waiting:
            self._pump()
        if not self._waiting:
            link.drained()
        if link.remote_closed:
            self._end(link_lost(self._what, link.condition, ours=link.failed))

    def _decide(self, decided: Decided) -> None:
        """The broker has said so of these; nearly always the oldest."""
        first, count, outcome = decided
        if self._releases_unheard and outcome.code == RELEASED:
            outcome = ACCEPTED_OUTCOME  # nobody listens, as with any topic
        for run in self._sent:
            if run.number >= first + count:
                break
            low, high = max(first, run.number), min(first + count, run.number + run.count)
            if low < high:
                run.batch.decide(run.index + low - run.number, high - low, outcome)
                run.left -= high - low
        while self._sent and not self._sent[0].left:
            self._sent.popleft()

    def _look_at_attach(self, attaching: SignalSafeFuture[None]) -> None:
        link = self.link
        if link.remote_closed:
            self._end(link_refused(self._what, link.condition))
        elif link.remote_open and not link.refused:
            self._attaching = None
            self._max_bytes = (link.remote.max_message_size or 0) if link.remote is not None else 0
            self._attached = True
            self._context.answered(attaching)
            attaching.set_result(None)

    def _cancel(self, answer: SignalSafeFuture[None], batch: SendBatch) -> None:
        """Send no more of this batch, nor of those that were begun behind it, for they were to come after it."""
        if batch in self._waiting:
            position = self._waiting.index(batch)
            waiting = list(self._waiting)
            stopped = [batch, *(one for one in waiting[position + 1 :] if one.begun and batch.begun)]
            self._waiting = deque(one for one in waiting if one not in stopped)
            for one in stopped:
                one.cancelled = True
                one.unread = self._paused
                one.blocked = self._blocked
                one.written_at = self._clock.monotonic()
        answer.set_result(None)

    def _abandon(self, batch: SendBatch, _: Any) -> None:
        """Nobody waits for its confirmations any more."""
        runs = [run for run in self._sent if run.batch is batch]
        self._sent = deque(run for run in self._sent if run.batch is not batch)
        notify = "rabbitmq" not in self._context.product.products  # RabbitMQ ends the session on a sender's disposition
        for run in runs:
            self.link.abandon(run.number, run.count, notify=notify)
        if runs and self._transaction is not None:
            self._transaction.doomed = TransactionRolledBackError(
                f"{self._what}: a message of this transaction was not confirmed in time, so the transaction was rolled back"
            )

    def lost(self, error: JmsClientError) -> None:
        """The session or the connection has ended."""
        self._end(error)

    def _end(self, error: JmsClientError) -> None:
        """The link is gone: what was sent is in doubt, what was not never will be."""
        attaching, self._attaching = self._attaching, None
        detaching, self._detaching = self._detaching, None
        self._attached = False
        self._home.left(self)
        batches = {id(batch): batch for batch in (*(run.batch for run in self._sent), *self._waiting)}
        self._sent.clear()
        self._waiting.clear()
        for batch in batches.values():
            batch.fail(error)
        if attaching is not None:
            self._context.answered(attaching)
            attaching.fail(error)
        if detaching is not None:
            self._context.answered(detaching)
            detaching.set_result(None)

    # -- closing ----------------------------------------------------------------------------------------------------

    def close(self, deadline: float | None) -> None:
        if self._closed or self._context.dead:
            return
        self._closed = True
        if self._loop.here:
            self._loop.tell(self._detach, SignalSafeFuture(self._clock))
            return
        try:
            self._loop.ask(self._detach, deadline, f"the detach of {self._what}")
        except ConnectionLostError:
            pass  # it has ended while we asked

    def _detach(self, answer: SignalSafeFuture[None], _: Any) -> None:
        if not self._attached or self._evicted:
            answer.set_result(None)
            return
        self._detaching = self._context.awaited(answer)
        self.link.close()


class BegunBatch(Begun):
    """What `AmqpSender.begin` handed over."""

    def __init__(self, sender: AmqpSender, batch: SendBatch) -> None:
        self._sender = sender
        self._batch = batch
        self.ids = batch.ids
        self.size = batch.size

    @property
    def failed(self) -> bool:
        return self._batch.failed

    def finish(self, *, room_deadline: float | None, confirm_timeout: float | None) -> list[Receipt]:
        return self._sender.wait_for(self._batch, room_deadline, confirm_timeout)

    def stop(self) -> None:
        self._sender.stop_rest(self._batch)
