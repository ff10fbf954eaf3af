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
    """Not thread-safe. An accept may be repeated: an exception from a signal handler can strike between its steps."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, PlainContent]] = []
        self.accepted: dict[int, tuple[Held, Arrival]] = {}

    def commit(self, queues: Queues) -> None:
        """What was sent is there, in order; what was accepted is gone."""
        for address, content in self.sent:
            queues.put(address, content)
        self._clear()

    def roll_back(self, queues: Queues, *, due: float = 0.0, counted: bool = True) -> None:
        """What was sent is gone, what was accepted is back, deliverable from `due` (monotonic) on."""
        for held, arrival in self.accepted.values():
            queues.give_back(held, counted=counted and arrival.handed_over, due=due)
        self._clear()

    def _clear(self) -> None:
        self.sent.clear()
        self.accepted.clear()


class Held:
    """One message of the backend. `delivery_count` is what its next delivery says (-1: unknown, and stays so)."""

    __slots__ = ("address", "barred", "content", "delivery_count", "due", "number")

    def __init__(self, address: str, number: int, content: PlainContent, delivery_count: int) -> None:
        self.address = address
        self.number = number
        self.content = content
        self.delivery_count = delivery_count
        self.barred: set[int] = set()
        self.due = 0.0


class Queues:
    """Waiting messages by address. Not thread-safe: the backend's lock guards it."""

    def __init__(self) -> None:
        self._waiting: dict[str, list[Held]] = {}
        self._number = 0

    def put(self, address: str, content: PlainContent, delivery_count: int = 1) -> None:
        """Append a message."""
        self._number += 1
        self._waiting.setdefault(address, []).append(Held(address, self._number, content, delivery_count))

    def take(self, address: str, receiver: int, count: int, now: float) -> list[Held]:
        """Up to `count` messages that this receiver may have at this monotonic time, from the head on."""
        taken: list[Held] = []
        left: list[Held] = []
        for held in self._waiting.get(address, ()):
            fits = len(taken) < count and held.due <= now and receiver not in held.barred
            (taken if fits else left).append(held)
        if taken:
            self._waiting[address] = left
        return taken

    def give_back(self, held: Held, *, counted: bool, due: float = 0.0, barred: int | None = None) -> None:
        """Return a message to its place; `counted` raises its delivery count, `barred` keeps it from that receiver."""
        if counted and held.delivery_count > 0:
            held.delivery_count += 1
        held.due = due
        if barred is not None:
            held.barred.add(barred)
        insort(self._waiting.setdefault(held.address, []), held, key=lambda one: one.number)

    def contents(self, address: str) -> list[PlainContent]:
        """What waits there, head first."""
        return [held.content for held in self._waiting.get(address, ())]

    def drop(self, address: str) -> None:
        """Delete a queue with all that waits there."""
        self._waiting.pop(address, None)

    def visible_after(self, address: str, number: int, count: int, now: float) -> list[Held]:
        """Up to `count` messages behind the one of that number that a receiver could take now; they stay."""
        waiting = self._waiting.get(address, ())
        return [held for held in waiting if held.number > number and held.due <= now][:count]

    def next_due(self, now: float) -> float | None:
        """The monotonic time at which the next delayed message falls due."""
        return min((held.due for waiting in self._waiting.values() for held in waiting if held.due > now), default=None)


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
    """A send that was written and waits to be confirmed; `error` says that its link died first."""

    __slots__ = ("error", "wakeup")

    def __init__(self, wakeup: Wakeup) -> None:
        self.wakeup = wakeup
        self.error: Exception | None = None


@dataclass(slots=True)
class ScriptedState:
    """See the module."""

    capabilities: Capabilities
    lock: threading.Lock = field(default_factory=threading.Lock)
    queues: Queues = field(default_factory=Queues)
    settlements: list[Settlement] = field(default_factory=list)
    dead_letters: list[DeadLetter] = field(default_factory=list)
    requests: list[tuple[str, int]] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    stale: int = 0
    sent: int = 0
    refused_attach: Exception | None = None
    refused_connect: Exception | None = None
    refused_send: Exception | None = None
    refused_commit: tuple[Exception, bool] | None = None
    temporaries: dict[str, object] = field(default_factory=dict)  # address: the transport that made it
    holding: bool = False
    number: int = 0

    def next_number(self) -> int:
        self.number += 1
        return self.number

    def settle(self, held: Held, outcome: Outcome, *, receiver: int, handed_over: bool, now: float, wall: float) -> None:
        """Carry one outcome out and log it (under the lock); `now` is monotonic time, `wall` what the provider's clock says."""
        self.log(held, outcome, handed_over=handed_over)
        if (outcome.delay or outcome.back_off) and not self.capabilities.delayed_release:
            self.violations.append(f"{outcome} with a delay, though delayed_release is not declared")
        expires_at = held.content.expiration
        if outcome.verb is not Verb.EXPIRE or expires_at is None or expires_at > wall:  # what is over is gone
            self._carry_out(held, outcome, receiver, now)

    def log(self, held: Held, outcome: Outcome, *, handed_over: bool) -> None:
        """One line of the settle log; an accept in a transaction gets no more than that until the commit."""
        self.settlements.append(
            Settlement(
                destination=held.address,
                message_id=held.content.message_id,
                outcome=outcome,
                delivery_count=held.delivery_count,
                handed_over=handed_over,
            )
        )

    def _carry_out(self, held: Held, outcome: Outcome, receiver: int, now: float) -> None:
        delay = max(outcome.delay, outcome.back_off)
        due = now + delay if delay else 0.0
        if outcome.verb is Verb.RELEASE:
            self.queues.give_back(held, counted=not self.capabilities.release_without_count, due=due)
        elif outcome.verb is Verb.RETRY:
            self.queues.give_back(held, counted=True, due=due)
        elif outcome.verb is Verb.RETRY_ELSEWHERE:
            self.queues.give_back(held, counted=True, due=due, barred=receiver)
        elif outcome.verb is Verb.DEAD_LETTER:
            self._reject(held, outcome)
        elif outcome.verb is Verb.EXPIRE:
            self.queues.give_back(held, counted=False, barred=receiver)

    def _reject(self, held: Held, outcome: Outcome) -> None:
        if self.capabilities.reject == "requeue":
            self.queues.give_back(held, counted=True)
            return
        self.dead_letters.append(
            DeadLetter(
                destination=held.address,
                message_id=held.content.message_id,
                reason=outcome.reason,
                properties=outcome.properties,
            )
        )
        if self.capabilities.reject == "dead_letter":
            self.queues.put(ERROR_DESTINATION, held.content)


def check_capabilities(capabilities: Capabilities) -> None:
    """Refuse what this backend cannot imitate. Raises ConfigurationError."""
    cannot = (
        "records_hand_over",
        "selectors",
        "delayed_delivery",
        "administration",
        "priorities",
        "durable_subscriptions",
        "shared_subscriptions",
        "topics",
    )
    wrong = [name for name in cannot if getattr(capabilities, name)]
    if wrong:
        raise ConfigurationError(f"a ScriptedBackend cannot declare {', '.join(wrong)}")
    if capabilities.reject == "until_limit":
        raise ConfigurationError("a ScriptedBackend has no redelivery limit: reject is dead_letter, discard or requeue")
