"""Sends messages through a JMS producer.

Outside the application's transactions, each send call has its own commit, because a commit is the only confirmation that all
providers give reliably.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import groupby
from typing import Any

import jpype

from jmsclient.concurrency.waits import WaitSteps, waits
from jmsclient.destination import Destination, display_name
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    InvalidDestinationError,
    JmsClientError,
    MessageFormatError,
    RequestTimeoutError,
    ResourceAllocationError,
    SendError,
    TransactionInDoubtError,
)
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Receipt, Sender
from jmsclient.transport.replies import TemporaryQueueGoneError, note_temporary
from jmsclient_jvm.codec.destinations import is_temporary, java_name, to_java
from jmsclient_jvm.codec.encoding import encode_message
from jmsclient_jvm.codec.writer import MessageWriter, SentHeaders, time_to_live
from jmsclient_jvm.errors import SendRefusedAtCommitError
from jmsclient_jvm.slot import Slot

MAX_MESSAGES_PER_CALL = 500
_UNKNOWN_OUTCOMES = (ConnectionLostError, RequestTimeoutError, TransactionInDoubtError)
_REFUSALS = (ConfigurationError, MessageFormatError, ResourceAllocationError)


class _SendProgress:
    """The progress of one `send`, shared by the caller and the Java thread."""

    def __init__(self, messages: Sequence[PlainContent]) -> None:
        self.messages = messages
        self.receipts: list[Receipt] = []
        self._attempted = 0
        self._cancelled = False
        self._lock = threading.Lock()

    def mark_attempted(self, count: int) -> None:
        """Record that the first `count` messages may reach the broker. Raises RequestTimeoutError if the send was cancelled."""
        with self._lock:
            if self._cancelled:
                raise RequestTimeoutError("the send was cancelled")
            self._attempted = count

    def cancel(self) -> int:
        """Stop sending, and return how many messages may have taken effect."""
        with self._lock:
            self._cancelled = True
            return self._attempted


class JvmSender(Sender):
    """A JMS producer, which is recreated if it or its session was closed. Construct it on the slot's executor."""

    def __init__(self, slot: Slot, destination: Destination, *, transacted: bool) -> None:
        self._slot = slot
        self._context = slot.context
        self._name = display_name(destination)
        self._commits_each_call = slot.is_transacted and not transacted
        self._target = to_java(slot.context, slot.session, destination)
        self._destination = destination
        self._missing_addresses = slot.context.refusals.missing_addresses
        self._java_name = java_name(self._target)
        self._is_temporary = is_temporary(slot.context, destination, self._target)
        self._may_override_headers = destination.jndi or bool(destination.properties)
        """Whether the Java destination may have its own expiry or priority, which overrides the message's."""
        self._writer = MessageWriter(slot.context)
        self._closed = False
        try:
            with self._noticing_deletion():
                self._ensure_producer()
        except Exception:
            slot.close_producer(self)
            raise

    @contextmanager
    def _noticing_deletion(self) -> Iterator[None]:
        """Raise TemporaryQueueGoneError if the provider refuses a temporary destination as invalid, and mark its other errors."""
        try:
            yield
        except jpype.JException as exception:
            if not self._is_temporary:
                if self._context.naming is not None:
                    self._forget_target(exception)
                raise
            error = self._context.diagnose(exception)
            if isinstance(error, InvalidDestinationError):
                raise TemporaryQueueGoneError(f"the temporary destination {self._name} has gone") from None
            note_temporary(error)
            raise error from None

    def _forget_target(self, exception: Exception) -> None:
        """Have the destination looked up again, because it may have moved. Raises DestinationPausedError while it is moving."""
        self._slot.close_producer(self)
        self._target = None
        if isinstance(self._context.translate(exception), InvalidDestinationError):
            with suppress(jpype.JException):
                self._target = to_java(self._context, self._slot.session, self._destination)

    def _ensure_producer(self) -> None:
        context, slot, session = self._context, self._slot, self._slot.session
        if self._destination.jndi and self._missing_addresses != context.refusals.missing_addresses:
            # A commit does not tell its senders why it failed, so check whether this name is still bound.
            slot.close_producer(self)
            self._target, self._missing_addresses = None, context.refusals.missing_addresses
        if self not in slot.producers:
            if self._target is None:
                self._target = to_java(context, session, self._destination)
            self._producer = slot.producers[self] = slot.open_handle(partial(session.createProducer, self._target))
            self._delay, self._is_synchronous = 0, False
        expects_refusals = context.refusals.are_expected
        if self._is_temporary and expects_refusals and context.profile.is_deleted(session, self._target):
            raise TemporaryQueueGoneError(f"the temporary destination {self._name} has gone")
        is_synchronous = self._is_temporary or expects_refusals
        if is_synchronous != self._is_synchronous:
            context.profile.set_synchronous(context.factory, self._producer, is_synchronous)
            self._is_synchronous = is_synchronous

    @waits
    def send(
        self, messages: Sequence[PlainContent], *, room_deadline: float | None, confirm_timeout: float | None
    ) -> WaitSteps[list[Receipt]]:
        clock, progress = self._context.clock, _SendProgress(messages)
        # JMS does not show whether a send waits for free capacity or for its confirmation, so the later deadline applies.
        deadline = clock.deadline(confirm_timeout)
        deadline = None if deadline is None or room_deadline is None else max(deadline, room_deadline)
        future = self._slot.executor.submit(partial(self._send_all, progress))
        try:
            yield from future.wait_in_steps(deadline, f"sending to {self._name}")
        except JmsClientError as error:
            attempted, confirmed = progress.cancel(), [receipt.message_id for receipt in progress.receipts]
            is_outcome_unknown = isinstance(error, _UNKNOWN_OUTCOMES) or type(error) is JmsClientError
            if not attempted and isinstance(error, RequestTimeoutError):
                raise ResourceAllocationError(f"{self._name} is full or the broker is not responding; nothing was sent") from error
            if not confirmed and not (attempted and is_outcome_unknown):
                raise
            ids = [content.message_id or "" for content in messages]
            end = attempted if is_outcome_unknown else len(confirmed)
            raise SendError(f"{self._name}: {error}", confirmed, ids[len(confirmed) : end], ids[end:]) from error
        finally:
            progress.cancel()
        return progress.receipts

    def _send_all(self, progress: _SendProgress) -> None:
        with self._noticing_deletion():
            (self._send_and_commit if self._commits_each_call else self._send_each)(progress)

    def _send_and_commit(self, progress: _SendProgress) -> None:
        try:
            self._ensure_producer()
            receipts = list(self._send_uncommitted(progress.messages))
            progress.mark_attempted(len(receipts))
            self._slot.commit()
        except Exception as error:
            self._slot.abort()
            if not isinstance(self._context.translate(error), SendRefusedAtCommitError) or self._is_synchronous:
                raise
            # Nothing was sent. A synchronous attempt either succeeds or raises the broker's reason.
            progress.mark_attempted(0)
            self._context.refusals.expect()
            self._send_and_commit(progress)
        else:
            progress.receipts = receipts

    def _send_uncommitted(self, messages: Sequence[PlainContent]) -> Iterator[Receipt]:
        """Send each run of ordinary messages in few Java calls, and the other messages singly."""
        writer = self._writer
        for is_ordinary, group in groupby(messages, writer.can_send):
            run = list(group)
            while run and (self._delay or not is_ordinary):  # a single send also resets the producer's delay
                content = run.pop(0)
                yield self._send(content, self._encode(content))
            for start in range(0, len(run), MAX_MESSAGES_PER_CALL):
                part = run[start : start + MAX_MESSAGES_PER_CALL]
                yield from map(self._apply_headers, part, writer.prepare(self._slot.session, self._producer, part)())

    def _apply_headers(self, content: PlainContent, sent: SentHeaders) -> Receipt:
        content.message_id = sent.message_id or content.message_id or ""
        content.timestamp = sent.timestamp / 1000 or None
        if content.expiration or self._may_override_headers:
            content.expiration = sent.expiration / 1000 or None
        if self._may_override_headers:
            content.priority = sent.priority
        return Receipt(content.message_id)

    def _send_each(self, progress: _SendProgress) -> None:
        self._ensure_producer()
        self._context.refusals.check(self._java_name)
        for count, content in enumerate(progress.messages, 1):
            send = self._prepare(content)
            progress.mark_attempted(count)
            work = self._slot.work
            had_sends, work.has_sends = work.has_sends, True
            try:
                progress.receipts.append(send())
            except jpype.JException as exception:
                # A refused send needs no rollback, which would redeliver a received message that is about to be dead-lettered.
                work.has_sends = had_sends or not isinstance(self._context.translate(exception), _REFUSALS)
                raise

    def _prepare(self, content: PlainContent) -> Callable[[], Receipt]:
        """Encode a message, and return the function that sends it. An ordinary message takes one Java call."""
        if self._delay or not self._writer.can_send(content):
            return partial(self._send, content, self._encode(content))
        send = self._writer.prepare(self._slot.session, self._producer, [content])
        return lambda: self._apply_headers(content, *send())

    def _encode(self, content: PlainContent) -> Any:
        return encode_message(self._context, self._slot.session, content)

    def _send(self, content: PlainContent, message: Any) -> Receipt:
        profile, now = self._context.profile, self._context.clock.wall()
        delay = max(0, math.ceil((content.delivery_time - now) * 1000)) if content.delivery_time else 0
        if delay or self._delay:
            profile.set_delay(self._producer, message, delay)
            self._delay = delay
        profile.prepare_send(self._producer, message, content.properties())
        self._producer.send(message, 2 if content.persistent else 1, content.priority, time_to_live(content, now))
        content.message_id = str(message.getJMSMessageID() or content.message_id)
        self._read_back(content, message)
        return Receipt(content.message_id)

    def _read_back(self, content: PlainContent, message: Any) -> None:
        """Copy the headers that the provider has set into the sent message. Headers that cannot differ are not read from Java."""
        timestamp = message.getJMSTimestamp()
        content.timestamp = timestamp / 1000 or None
        if content.expiration or self._may_override_headers:
            content.expiration = message.getJMSExpiration() / 1000 or None
        if self._may_override_headers:
            content.priority = int(message.getJMSPriority())
        if self._delay:
            with suppress(AttributeError, jpype.JException):  # JMS 1.1 has no delivery time
                if (delivery_time := message.getJMSDeliveryTime()) > timestamp:
                    content.delivery_time = delivery_time / 1000

    def close(self, deadline: float | None) -> None:
        if not self._closed and not self._slot.is_closed:
            self._closed = True
            self._slot.executor.submit(partial(self._slot.close_producer, self))
