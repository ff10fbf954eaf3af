"""Tracks the messages of one send: how many were passed to the engine, the outcome of each, and the resulting error."""

from __future__ import annotations

from jmsclient.clock import Clock
from jmsclient.errors import JmsClientError, ResourceAllocationError, SendError
from jmsclient.transport.contract import NotAQueueError, Receipt
from jmsclient_amqp.codec.encoding import EncodedMessage
from jmsclient_amqp.connection.errors import describe_rejection, permanent_rejection
from jmsclient_amqp.engine.delivery_states import ACCEPTED, MODIFIED, REJECTED, RELEASED, PeerOutcome
from jmsclient_amqp.links.rabbitmq.link_pair import BLOCKS_PUBLISHERS


class SendBatch:
    """The messages of one send. The I/O thread writes the counters, and the sending thread reads them."""

    __slots__ = (
        "backpressured",
        "blocked",
        "cancelled",
        "error",
        "failures",
        "ids",
        "messages",
        "outcomes",
        "pipelined",
        "receipts",
        "remaining",
        "size",
        "wakeup",
        "written",
        "written_at",
    )

    def __init__(self, ids: list[str], messages: list[EncodedMessage], clock: Clock, *, size: int = 0) -> None:
        self.ids = ids
        self.messages = messages
        self.receipts: list[Receipt] | None = None
        """Objects to return as the receipts, such as the sent messages themselves. If None, new receipts are created."""
        self.size = size
        """The approximate total size in bytes."""
        self.wakeup = clock.wakeup()
        self.written = 0
        """The number of messages that have been passed to the engine."""
        self.written_at: float | None = None
        """The monotonic time at which the last message was passed to the engine or the batch was cancelled, or None until then."""
        self.remaining = len(messages)
        """The number of messages without an outcome, including unwritten messages."""
        self.outcomes: list[PeerOutcome | None] = [None] * len(messages)
        self.failures = 0
        self.error: JmsClientError | None = None
        self.cancelled = False
        self.backpressured = False
        """Whether the send was cancelled while it waited for the broker to read earlier data, as opposed to waiting for credit."""
        self.blocked = False
        """Whether the send was cancelled while a memory or disk alarm on RabbitMQ blocked publishers."""
        self.pipelined = False
        """Whether the batch was submitted by `Sender.begin`, which does not wait for the outcomes."""

    @property
    def average_size(self) -> int:
        """The approximate size of one message in bytes."""
        return max(1, self.size // max(1, len(self.messages)))

    @property
    def largest_size(self) -> int:
        """The size in bytes of the largest encoded message."""
        return max(len(message) if isinstance(message, bytes) else len(message[0]) + len(message[1]) for message in self.messages)

    @property
    def is_any_released(self) -> bool:
        return any(outcome is not None and outcome.code == RELEASED for outcome in self.outcomes)

    @property
    def finished(self) -> bool:
        return self.remaining == 0 or self.error is not None or (self.cancelled and self.in_flight == 0)

    @property
    def in_flight(self) -> int:
        """The number of written messages that have no outcome yet."""
        return self.written - (len(self.messages) - self.remaining)

    @property
    def failed(self) -> bool:
        """Whether the broker refused a message of the batch, or will never confirm one of them."""
        return self.failures > 0 or self.error is not None or self.cancelled

    def fail(self, error: JmsClientError) -> None:
        """Fail the batch because the link was lost. Unconfirmed written messages are in doubt, and the rest are never sent."""
        if not self.finished:
            self.error = error
        self.wakeup.wake()

    def record_outcome(self, index: int, count: int, outcome: PeerOutcome) -> None:
        """Record the broker's outcome for `count` messages, starting at `index`."""
        self.outcomes[index : index + count] = [outcome] * count
        if outcome.code != ACCEPTED:
            self.failures += count
        self.remaining -= count
        if self.finished:
            self.wakeup.wake()

    def indices(self, *, confirmed: bool) -> list[int]:
        """Return the indices of the accepted messages or, if `confirmed` is False, of the written messages without an outcome."""
        written = enumerate(self.outcomes[: self.written])
        if confirmed:
            return [index for index, outcome in written if outcome is not None and outcome.code == ACCEPTED]
        return [index for index, outcome in written if outcome is None]


class SentRun:
    """Messages of one batch that were sent with consecutive delivery numbers."""

    __slots__ = ("batch", "count", "index", "number", "remaining")

    def __init__(self, batch: SendBatch, index: int, number: int, count: int) -> None:
        self.batch = batch
        self.index = index
        """The position in the batch of this run's first message."""
        self.number = number
        """The first message's delivery number on the link."""
        self.count = count
        self.remaining = count
        """The number of messages without an outcome."""

    def mark_unwritten_from(self, number: int) -> None:
        """Record that the deliveries from `number` on never left the engine, so that they are reported as unsent."""
        if number < self.number + self.count:
            self.batch.written = min(self.batch.written, self.index + max(0, number - self.number))


def send_error(batch: SendBatch, name: str, confirm_timeout: float | None, *, exchange: bool = False) -> JmsClientError:
    """Return the error for a failed batch. A SendError lists the confirmed, in-doubt and unsent messages."""
    refused = next((outcome for outcome in batch.outcomes if outcome is not None and outcome.code != ACCEPTED), None)
    in_doubt = batch.indices(confirmed=False)
    may_have_arrived = bool(in_doubt or batch.indices(confirmed=True))

    if batch.error is not None:  # the link was lost
        is_untouched = not may_have_arrived and refused is None
        return batch.error if is_untouched else _listing_error(batch, f"{name}: {batch.error}", batch.error)

    if refused is not None and exchange and refused.code == RELEASED:
        text = f"{name}: the exchange routed the message to no queue; bind a queue, or check the routing key"
        return _listing_error(batch, text, NotAQueueError(text))

    if refused is not None:
        text = f"{name}: the broker {_describe_outcome(refused)}"
        is_queue_full = refused.condition is not None and refused.condition.name == "amqp:resource-limit-exceeded"
        if is_queue_full and not may_have_arrived:
            return ResourceAllocationError(text)
        return _listing_error(batch, text, permanent_rejection(name, refused.condition))

    if batch.blocked or (batch.cancelled and not in_doubt):  # the broker took too few messages in time
        text = f"{name}: {_describe_stall(batch, unsent=len(_unsent_ids(batch)), in_doubt=len(in_doubt))}"
        return _listing_error(batch, text) if batch.written else ResourceAllocationError(text)

    return _listing_error(batch, f"{name}: no confirmation within {confirm_timeout} s")


def _listing_error(batch: SendBatch, text: str, cause: JmsClientError | None = None) -> SendError:
    error = SendError(text, _ids(batch, confirmed=True), _ids(batch, confirmed=False), _unsent_ids(batch))
    error.__cause__ = cause
    return error


def _ids(batch: SendBatch, *, confirmed: bool) -> list[str]:
    return [batch.ids[index] for index in batch.indices(confirmed=confirmed)]


def _unsent_ids(batch: SendBatch) -> list[str]:
    confirmed_or_in_doubt = {*_ids(batch, confirmed=True), *_ids(batch, confirmed=False)}
    return [message_id for message_id in batch.ids if message_id not in confirmed_or_in_doubt]


def _describe_stall(batch: SendBatch, *, unsent: int, in_doubt: int) -> str:
    """Explain why the broker did not take the whole batch before the send was cancelled."""
    if batch.blocked:
        return f"{BLOCKS_PUBLISHERS}; {unsent} messages were not sent, and {in_doubt} are unconfirmed"
    reason = "did not read enough data" if batch.backpressured else "gave no credit"
    if batch.written:
        return f"the broker {reason} in time for the remaining messages"
    return f"the broker {reason} in time, so nothing was sent"


def _describe_outcome(outcome: PeerOutcome) -> str:
    if outcome.code == REJECTED:
        return describe_rejection(outcome.condition)
    if outcome.code == RELEASED:
        return "released it without accepting it"
    if outcome.code == MODIFIED:
        return "could not deliver it (modified)"
    return "settled it without an outcome"
