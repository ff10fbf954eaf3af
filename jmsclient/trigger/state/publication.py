"""The outgoing messages of one handler call, the progress of sending them, and the errors for unconfirmed sends."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import islice, pairwise, takewhile
from types import MappingProxyType
from typing import NamedTuple

from jmsclient.destination import Destination
from jmsclient.errors import InDoubtError, JmsClientError
from jmsclient.history.commands import Outgoing as OutboxRow
from jmsclient.instrumentation import SendSpan
from jmsclient.message import PlainContent
from jmsclient.message.commit_groups import GroupedContent, commit_group
from jmsclient.transport.capabilities import DUPLICATE_ID

Outgoing = tuple[Destination, PlainContent]
MAX_WINDOW = 1024


class SendInDoubtError(JmsClientError):
    """A handler returned, but the broker has not confirmed all of its messages."""


class SendWithdrawnError(SendInDoubtError):
    """The trigger stopped waiting for the broker. The unconfirmed messages are known to be unsent."""


class SendRefusedError(SendInDoubtError):
    """The broker has refused a message for good, after the handler's work took effect."""


class DuplicateSendError(InDoubtError):
    """A handler returned with an outgoing message that its receiver would skip as a Duplicate, so none of them is sent."""


@dataclass(slots=True, eq=False)
class OutgoingMessage:
    """A message that a handler call sends, with its final id and headers."""

    token: str
    """The token of the received message whose handler sent this message."""
    destination: Destination
    content: PlainContent
    confirmed: bool = False
    row: OutboxRow | None = None
    """The outbox row that stores the message, if the trigger has `outbox=True`."""


class Repeat(NamedTuple):
    """The terms on which unconfirmed messages, up to `last`, are sent again: to the same duplicate cache, and until a deadline."""

    cache: str
    until: float
    last: OutgoingMessage


class PublicationPart:
    """The unconfirmed messages that one handler call sends to one destination, in order."""

    __slots__ = ("destination", "may_refuse", "messages", "span")

    def __init__(self, destination: Destination) -> None:
        self.destination = destination
        self.messages: deque[OutgoingMessage] = deque()
        self.span: SendSpan | None = None
        self.may_refuse = True
        """Whether the destination may be one that refuses messages when it is full. The check of its limits clears this."""

    @property
    def contents(self) -> list[PlainContent]:
        return [message.content for message in self.messages]

    def end_span(self, error: BaseException | None) -> None:
        span, self.span = self.span, None
        if span is not None:
            span.end(error)


def by_destination(messages: Iterable[OutgoingMessage]) -> deque[PublicationPart]:
    """Group messages by destination. Those for one address keep their order, even if its options differ between them."""
    parts: deque[PublicationPart] = deque()
    latest: dict[str, PublicationPart] = {}
    for message in messages:
        destination = message.destination
        address = destination.address
        part = latest.get(address)
        if part is None or part.destination.route != destination.route:
            part = latest[address] = PublicationPart(destination)
            parts.append(part)
        part.messages.append(message)
    return parts


def group_repeated_ids(messages: Sequence[OutgoingMessage]) -> None:
    """Make a commit group of a delivery's messages to one destination that share an `_AMQ_DUPL_ID`, and of those in between."""
    if len(messages) < 2 or not any(DUPLICATE_ID in message.content.properties() for message in messages):
        return
    for part in by_destination(messages):
        keys = [(message.token, message.content.properties().get(DUPLICATE_ID)) for message in part.messages]
        last = {key: index for index, key in enumerate(keys) if key[1] is not None}
        end = -1
        group = None
        for index, (key, message) in enumerate(zip(keys, part.messages, strict=True)):
            if index > end:
                group = message.content.message_id if last.get(key, index) > index else None
            end = max(end, last.get(key, index))
            if group:
                message.content = GroupedContent(message.content, group)


class Publication:
    """The progress of sending one call's messages. The send queue's lock guards it from submission until `on_done` is called."""

    error: BaseException | None = None
    on_done: Callable[[Publication], None] | None = None
    """The completion callback, set only while the publication is in the send queue."""
    repeatable = False
    """Whether the trigger tolerates duplicates, so that a message in doubt is sent again."""
    repeat: Repeat | None = None
    confirmed = 0
    """The number of confirmed messages."""
    maybe_sent = False
    """Whether a message may have arrived without a confirmation, or may have been sent by an earlier worker."""
    keeps_refused = False
    """Whether a refusal parks the received message with its unsent messages, even if none has been sent."""
    refused: Mapping[str, BaseException] = MappingProxyType({})
    """The broker's refusals in a batch call, by the token of the received message whose send was refused.

    That message's other outgoing messages are dropped.
    """
    in_transaction = False
    """Whether the call's history transaction waits for the sends. A permanent refusal rolls it back, so nothing more is sent."""
    withdrawn = False
    may_share = True
    """Whether the messages may be part of a `SharedAttempt`. One that has left them unsent clears this."""
    one_at_a_time = False
    """Whether each attempt sends only the outgoing messages of one received message.

    This is set after the broker has refused a combined attempt, to find the message that caused the refusal.
    A failed commit group sets it too, because a retry cannot shrink a group, and several may never fit a queue together.
    """
    refused_at: float | None = None
    window = MAX_WINDOW
    """The maximum number of messages in the next attempt.

    It shrinks after a refusal, because resending all remaining messages to a full queue at each attempt would take quadratic time.
    """

    def __init__(self, messages: Sequence[OutgoingMessage]) -> None:
        group_repeated_ids(messages)
        self._messages = messages
        self.parts = by_destination(messages)
        """The unconfirmed messages, grouped by destination. Each group is sent once the previous group is confirmed."""
        self.attempted: list[OutgoingMessage] = []
        """The messages of the latest attempt, which are at the front of `parts[0]`."""
        self.needs_check = len(messages) > 1
        """Whether the messages have yet to be checked against their destinations' limits. A single one is checked by its send."""

    def attempt(self, *, singly: bool) -> None:
        """Choose the messages to send next."""
        self.attempted = list(islice(self.parts[0].messages, 1 if singly else self.window))
        if not singly and (group := commit_group(self.attempted[-1].content)):
            later = islice(self.parts[0].messages, len(self.attempted), None)
            self.attempted += takewhile(lambda message: commit_group(message.content) == group, later)
        if self.one_at_a_time:
            token = self.attempted[0].token
            self.attempted = list(takewhile(lambda message: message.token == token, self.attempted))

    @property
    def has_gap(self) -> bool:
        """Whether the broker confirmed a message of the latest attempt, but not an earlier one."""
        return any(later.confirmed and not earlier.confirmed for earlier, later in pairwise(self.attempted))

    def may_have_sent(self, token: str) -> bool:
        """Return whether an outgoing message of this received message has arrived, or may have."""
        return self.maybe_sent or any(message.confirmed for message in self._messages if message.token == token)

    def refuse(self, token: str, error: BaseException) -> bool:
        """Record that the broker refused the sends of the received message with this token, and drop those outgoing messages.

        Return False, and change nothing, if the publication has no other messages left.
        """
        if all(message.token == token for part in self.parts for message in part.messages):
            return False
        self.refused, self.refused_at = {**self.refused, token: error}, None
        for part in self.parts:
            part.messages = deque(message for message in part.messages if message.token != token)
            if not part.messages:
                part.end_span(error)
        self.parts = deque(part for part in self.parts if part.messages)
        return True

    def confirm(self, ids: Set[str] | None, *, shrinks: bool = True) -> list[OutgoingMessage]:
        """Mark the messages with these ids as confirmed, or all messages of the attempt if `ids` is None.

        Return the messages of the attempt that remain unconfirmed. If there are any, `shrinks` makes the next attempt smaller.
        """
        part = self.parts[0]
        unconfirmed = []
        for message in self.attempted:
            part.messages.popleft()
            message.confirmed = ids is None or message.content.message_id in ids
            if not message.confirmed:
                unconfirmed.append(message)
        if count := len(self.attempted) - len(unconfirmed):
            self.confirmed += count
            self.refused_at = None
            if self.repeat is not None and self.repeat.last.confirmed:
                self.repeat = None
        if unconfirmed:
            part.messages.extendleft(reversed(unconfirmed))
            if shrinks:
                self.window = count + 1
        elif part.messages:
            self.window = min(2 * self.window, MAX_WINDOW)
        else:
            self.parts.popleft().end_span(None)
        return unconfirmed

    def end_spans(self, error: BaseException | None) -> None:
        for part in self.parts:
            part.end_span(error)
