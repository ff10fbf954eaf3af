"""The scripted backend's state: queues, open transactions, requested faults and the logs that tests read.

A released message returns to its original position. `ScriptedState.lock` guards everything here, and is never held while calling
a sink, a listener or a waiter.
"""

from __future__ import annotations

import threading
from bisect import insort
from collections.abc import Mapping
from dataclasses import dataclass, field

from jmsclient.clock import Wakeup
from jmsclient.errors import ConfigurationError
from jmsclient.message import PlainContent, PropertyValue
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Arrival, Outcome, Verb

ERROR_DESTINATION = "queue:///scripted.error"


class ScriptedTransaction:
    """The messages that an open transaction has sent and accepted. Not thread-safe.

    Accepting a message is idempotent, because an exception from a signal handler can interrupt it halfway.
    """

    def __init__(self) -> None:
        self.sent: list[tuple[str, PlainContent]] = []
        self.accepted: dict[int, tuple[ScriptedMessage, Arrival]] = {}

    def commit(self, queues: Queues) -> None:
        """Enqueue the sent messages in order, and discard the accepted messages."""
        for address, content in self.sent:
            queues.put(address, content)
        self._clear()

    def roll_back(self, queues: Queues, *, due: float = 0.0, counted: bool = True, counts_unseen: bool = False) -> None:
        """Discard the sent messages, and requeue the accepted messages for delivery at the monotonic time `due`."""
        for message, arrival in self.accepted.values():
            queues.requeue(message, counted=counted and (arrival.handed_over or counts_unseen), due=due)
        self._clear()

    def _clear(self) -> None:
        self.sent.clear()
        self.accepted.clear()


class ScriptedMessage:
    """A stored message. `delivery_count` is the count of its next delivery, and stays -1 if it is unknown."""

    __slots__ = ("address", "content", "delivery_count", "due", "excluded_receivers", "number")

    def __init__(self, address: str, number: int, content: PlainContent, delivery_count: int) -> None:
        self.address = address
        self.number = number
        self.content = content
        self.delivery_count = delivery_count
        self.excluded_receivers: set[int] = set()
        self.due = 0.0


class Queues:
    """The waiting messages of each queue, by address. Not thread-safe: `ScriptedState.lock` guards it."""

    def __init__(self) -> None:
        self._waiting: dict[str, list[ScriptedMessage]] = {}
        self._number = 0

    def put(self, address: str, content: PlainContent, delivery_count: int = 1) -> None:
        """Append a message."""
        self._number += 1
        self._waiting.setdefault(address, []).append(ScriptedMessage(address, self._number, content, delivery_count))

    def take(self, address: str, receiver: int, count: int, now: float) -> list[ScriptedMessage]:
        """Remove and return the first `count` messages that this receiver may get at the monotonic time `now`."""
        taken: list[ScriptedMessage] = []
        remaining: list[ScriptedMessage] = []
        for message in self._waiting.get(address, ()):
            is_eligible = len(taken) < count and message.due <= now and receiver not in message.excluded_receivers
            (taken if is_eligible else remaining).append(message)
        if taken:
            self._waiting[address] = remaining
        return taken

    def requeue(self, message: ScriptedMessage, *, counted: bool, due: float = 0.0, excluded_receiver: int | None = None) -> None:
        """Return a message to its original position.

        If `counted` is true, its delivery count increases. `excluded_receiver` is the number of a receiver that must not get it
        again.
        """
        if counted and message.delivery_count > 0:
            message.delivery_count += 1
        message.due = due
        if excluded_receiver is not None:
            message.excluded_receivers.add(excluded_receiver)
        insort(self._waiting.setdefault(message.address, []), message, key=lambda queued: queued.number)

    def contents(self, address: str) -> list[PlainContent]:
        """Return the waiting messages of a queue, starting at the head."""
        return [message.content for message in self._waiting.get(address, ())]

    def drop(self, address: str) -> None:
        """Delete a queue and its waiting messages."""
        self._waiting.pop(address, None)

    def visible_after(self, address: str, number: int, count: int, now: float) -> list[ScriptedMessage]:
        """Return up to `count` available messages that follow the message with this number, without removing them."""
        waiting = self._waiting.get(address, ())
        return [message for message in waiting if message.number > number and message.due <= now][:count]

    def next_due(self, now: float) -> float | None:
        """Return the monotonic time at which the next delayed message is due, or None if no message is delayed."""
        return min((message.due for waiting in self._waiting.values() for message in waiting if message.due > now), default=None)


@dataclass(frozen=True, kw_only=True, slots=True)
class Settlement:
    """A settlement recorded by `ScriptedBackend`. `delivery_count` is the count that the next delivery would have."""

    destination: str
    message_id: str | None
    outcome: Outcome
    delivery_count: int
    handed_over: bool

    @property
    def verb(self) -> Verb:
        """The outcome's verb."""
        return self.outcome.verb


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadLetter:
    """A message that was rejected, and why."""

    destination: str
    message_id: str | None
    reason: str | None
    properties: Mapping[str, PropertyValue]


class Confirmation:
    """The pending confirmation of a send. `error` is set if the connection was lost first."""

    __slots__ = ("error", "wakeup")

    def __init__(self, wakeup: Wakeup) -> None:
        self.wakeup = wakeup
        self.error: Exception | None = None


@dataclass(slots=True)
class ScriptedState:
    """The state that a `ScriptedBackend` shares with its transports. `lock` guards all fields."""

    capabilities: Capabilities
    lock: threading.Lock = field(default_factory=threading.Lock)
    queues: Queues = field(default_factory=Queues)
    settlements: list[Settlement] = field(default_factory=list)
    dead_letters: list[DeadLetter] = field(default_factory=list)
    requests: list[tuple[str, int]] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    stale_settlements: int = 0
    sent_count: int = 0
    refused_attach: Exception | None = None
    refused_connect: Exception | None = None
    refused_send: Exception | None = None
    refused_commit: tuple[Exception, bool] | None = None
    temporaries: dict[str, object] = field(default_factory=dict)  # the owning transport of each temporary queue, by address
    holds_confirmations: bool = False
    number: int = 0

    def next_number(self) -> int:
        self.number += 1
        return self.number

    def settle(
        self, message: ScriptedMessage, outcome: Outcome, *, receiver: int, handed_over: bool, now: float, wall: float
    ) -> None:
        """Apply and log an outcome. The caller holds the lock. `now` is the monotonic time, and `wall` is the provider's time."""
        self.log(message, outcome, handed_over=handed_over)
        if (outcome.delay or outcome.back_off) and not self.capabilities.delayed_release:
            self.violations.append(f"{outcome} with a delay, though delayed_release is not declared")
        expires_at = message.content.expiration
        # Requeue or settle the message, unless it was settled as expired and has also expired by the provider's clock.
        if outcome.verb is not Verb.EXPIRE or expires_at is None or expires_at > wall:
            self._apply(message, outcome, receiver, now)

    def log(self, message: ScriptedMessage, outcome: Outcome, *, handed_over: bool) -> None:
        """Record a settlement. An accept in a transaction is recorded at once, but takes effect at the commit."""
        self.settlements.append(
            Settlement(
                destination=message.address,
                message_id=message.content.message_id,
                outcome=outcome,
                delivery_count=message.delivery_count,
                handed_over=handed_over,
            )
        )

    def _apply(self, message: ScriptedMessage, outcome: Outcome, receiver: int, now: float) -> None:
        delay = max(outcome.delay, outcome.back_off)
        due = now + delay if delay else 0.0
        if outcome.verb is Verb.RELEASE:
            self.queues.requeue(message, counted=not self.capabilities.release_without_count, due=due)
        elif outcome.verb is Verb.RETRY:
            self.queues.requeue(message, counted=True, due=due)
        elif outcome.verb is Verb.RETRY_ELSEWHERE:
            self.queues.requeue(message, counted=True, due=due, excluded_receiver=receiver)
        elif outcome.verb is Verb.DEAD_LETTER:
            self._reject(message, outcome)
        elif outcome.verb is Verb.EXPIRE:
            self.queues.requeue(message, counted=False, excluded_receiver=receiver)

    def _reject(self, message: ScriptedMessage, outcome: Outcome) -> None:
        if self.capabilities.reject == "requeue":
            self.queues.requeue(message, counted=True)
            return
        self.dead_letters.append(
            DeadLetter(
                destination=message.address,
                message_id=message.content.message_id,
                reason=outcome.reason,
                properties=outcome.properties,
            )
        )
        if self.capabilities.reject == "dead_letter":
            self.queues.put(ERROR_DESTINATION, message.content)


def check_capabilities(capabilities: Capabilities) -> None:
    """Raise ConfigurationError for capabilities that this backend cannot simulate."""
    unsupported = (
        "records_hand_over",
        "selectors",
        "delayed_delivery",
        "administration",
        "priorities",
        "durable_subscriptions",
        "shared_subscriptions",
        "topics",
    )
    declared = [name for name in unsupported if getattr(capabilities, name)]
    if declared:
        raise ConfigurationError(f"a ScriptedBackend cannot declare {', '.join(declared)}")
    if capabilities.reject == "until_limit":
        raise ConfigurationError("a ScriptedBackend has no redelivery limit: reject is dead_letter, discard or requeue")
