"""The one place that decides whether a source needs its Java consumers kept, and how many it may have. It calls no Java.

Brokers tie message groups, exclusive queues and consumer limits to a consumer. If it closes while its message runs, the broker
passes the next message to another consumer. A consumer that stays open must keep polling, because the broker reserves messages
for it.
"""

from __future__ import annotations

import logging
import math
import threading
from typing import Protocol
from weakref import WeakSet

from jmsclient.destination import display_name
from jmsclient.errors import IllegalStateError
from jmsclient.events import emit
from jmsclient.message import Content
from jmsclient.transport.capabilities import GROUP_ID
from jmsclient.transport.receiver import ConsumerPlan, ReceiverSpec
from jmsclient_jvm.profiles.base import QueueTraits
from jmsclient_jvm.receivers.consumer_rules import Occasion

STANDBY_INTERVAL = 2.0
"""Seconds between attempts to open a consumer while others have all that the source admits."""
REFUSAL_TIMEOUT = 30.0
"""Seconds after which a further consumer is tried again, because another process may have closed one."""
NEGLECT_TIMEOUT = 2.0
"""Seconds without demand after which a kept consumer gives its groups to other processes."""
SPREAD_TIMEOUT = 3.0
"""The longest time in seconds for which receiving pauses while every handler gets a consumer."""
LONGEST_POLL = 1.5
"""The seconds to which the polls of idle consumers grow. A stop waits for them, and should take less than two seconds."""


class HasConsumer(Protocol):
    """A session or receiver that may have an open Java consumer."""

    @property
    def consumer(self) -> object | None: ...


class ConsumerRefusedError(IllegalStateError):
    """The source admits no further consumer. `ConsumerTies` has recorded that, so it is no failure."""


class ConsumerTies:
    """Decides when one trigger's consumers may open and close. The receivers of a pool share one instance. Thread-safe.

    Without `ReceiverSpec.consumers` nothing is ever tied, because an application may need a group's second message before it
    settles the first.
    """

    def __init__(self, spec: ReceiverSpec, *, reserves_groups: bool = False, prefetches: bool = False) -> None:
        self.plan = spec.consumers or ConsumerPlan()
        self.needs_traits = spec.consumers is not None
        """Whether `set_traits` has yet to be called."""
        self.keeps_consumers = False
        """Whether every open consumer stays open and keeps polling."""
        self.has_groups = False
        self.is_limited = False
        """Whether the source is exclusive or has a consumer limit, so that closing the last consumer would hand it over."""
        self.is_standby = False
        self._address = spec.destination.address
        self._watches_groups = reserves_groups and self.plan.groups != "ignored"
        self._expects_groups = self._watches_groups and self.plan.groups == "expected" and spec.concurrency > 1
        # Assume ties until the broker denies them. With prefetch, that would leave messages waiting behind each running one.
        self._keeps_while_holding = self._watches_groups and not prefetches
        self._limit = self._admitted = math.inf
        self._refused_until = self._spread_until = self._received_at = 0.0
        self._has_warned = self._admits_several = False
        self._lock = threading.Lock()  # guards `_holders`
        self._holders: WeakSet[HasConsumer] = WeakSet()

    # -- decisions --------------------------------------------------------------------------------------------------

    @property
    def consumers(self) -> int:
        """The number of open consumers."""
        with self._lock:
            return sum(holder.consumer is not None for holder in self._holders)

    def may_close(self, occasion: Occasion, *, is_empty: bool) -> bool:
        """Return whether a consumer may be closed on this occasion. `is_empty` is whether its session holds no message."""
        if not self.keeps_consumers:
            return is_empty or not self._keeps_while_holding
        if occasion is Occasion.NEGLECT:
            return is_empty and (self._admits_several or not (self.is_limited and self.consumers == 1))
        return is_empty and occasion is Occasion.REPEATED_FAILURE

    def limit(self, now: float) -> float:
        """Return the most consumers to have open."""
        return min(self._limit, self._admitted) if now < self._refused_until else self._limit

    def minimum(self, now: float) -> float:
        """Return the number of consumers that poll even without a backlog, so that the broker spreads its groups over them."""
        return min(self.plan.handlers, self.limit(now)) if self.has_groups else 1

    def is_spreading(self, now: float) -> bool:
        """Return whether to open the missing sessions before receiving. The first few would otherwise get and keep most groups."""
        return now < self._spread_until

    def poll_milliseconds(self, usual: int, now: float) -> int:
        """Return the duration of the next poll. On a quiet queue it grows, until all consumers together poll as often as one."""
        if not self.has_groups or (quiet := 1000 * (now - self._received_at)) <= usual:
            return usual
        return max(usual, int(min(quiet, usual * self.consumers, 1000 * LONGEST_POLL)))

    # -- events -----------------------------------------------------------------------------------------------------

    def opened(self, holder: HasConsumer) -> None:
        """Record that the broker has admitted the holder's consumer."""
        with self._lock:
            self._holders.add(holder)
        if self.is_standby:
            self.is_standby = False
            emit("connection", "took_over", f"this process has taken over {display_name(self._address)}", destination=self._address)

    def refused(self, now: float) -> None:
        """Record that the broker has refused a consumer, because the source has all that it admits."""
        self._keeps_while_holding = True
        if count := self.consumers:
            self._admitted, self._refused_until = count, now + REFUSAL_TIMEOUT
            self._keep_within(count)
        elif not self.is_standby:
            self.is_standby = True
            text = f"{display_name(self._address)} admits no further consumer; this process takes over when another consumer closes"
            emit("connection", "standby", text, destination=self._address)

    def set_traits(self, traits: QueueTraits | None, now: float) -> None:
        """Record the broker's description of the source, or None if the client cannot ask for it."""
        self.needs_traits = False
        if traits is not None:
            self._keeps_while_holding, self._admits_several = False, traits.max_consumers > 1
            if traits.max_consumers <= self.plan.handlers:  # a higher limit matters only once it is reached
                self._limit = traits.max_consumers
                self._keep_within(self._limit)
        if self._expects_groups:
            self._keep_for_groups(now)

    def received(self, content: Content, now: float) -> None:
        """Record a message, before anything is decided about its consumer."""
        self._received_at = now
        if self._watches_groups and not self.has_groups and content.properties().get(GROUP_ID) is not None:
            self._keep_for_groups(now)

    def warn_of_idle_handlers(self, reason: str) -> None:
        """Warn once that the ties keep the trigger below its capacity."""
        if not self._has_warned:
            self._has_warned = True
            text = f"the trigger on {display_name(self._address)} runs fewer handlers or smaller batches than configured: {reason}"
            emit("connection", "consumer_limit", text, level=logging.WARNING, destination=self._address)

    def _keep_for_groups(self, now: float) -> None:
        self._limit, self._spread_until, self._received_at = min(self._limit, self.plan.limit), now + SPREAD_TIMEOUT, now
        self.has_groups = self.keeps_consumers = True

    def _keep_within(self, count: float) -> None:
        self.is_limited = self.keeps_consumers = True
        if count < self.plan.handlers:
            self.warn_of_idle_handlers(
                f"the queue is exclusive or limits its consumers, so this process has at most {count} "
                f"instead of {self.plan.handlers}; lower concurrency, or change the queue"
            )
