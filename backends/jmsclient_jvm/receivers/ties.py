"""The one place that decides whether a source needs its Java consumers kept, and how many it may have. It calls no Java.

Brokers tie message groups, exclusive queues and consumer limits to a consumer. If it closes while its message runs, the broker
passes the next message to another consumer. A consumer that stays open must keep polling, because the broker reserves messages
for it. A cluster routes messages only to the nodes that have a consumer, so a trigger's last consumer needs a successor.
"""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Sequence
from enum import Enum, auto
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
REBALANCING_SPREAD_TIMEOUT = 15.0
"""The same on a queue whose groups would lose their order to a late consumer."""
LONGEST_POLL = 1.5
"""The seconds to which the polls of idle consumers grow. A stop waits for them, and should take less than two seconds."""
TIED_AFTER_GROUP = 100
"""The number of messages that read ahead fetches from one consumer after a message of a group."""


class HasConsumer(Protocol):
    """A session or receiver that may have an open Java consumer."""

    @property
    def consumer(self) -> object | None: ...


class ConsumerRefusedError(IllegalStateError):
    """The source admits no further consumer. `ConsumerTies` has recorded that, so it is no failure."""


class SourceAccess(Enum):
    """What is known about the consumers that the source admits."""

    OPEN = auto()
    """It admits all that the trigger needs."""
    UNKNOWN = auto()
    """It may be exclusive, so a consumer stays open while its message runs."""
    LIMITED = auto()
    """It is exclusive or at its limit. The consumers stay open, because another process would take their places."""
    STANDBY = auto()
    """Other processes have all its consumers."""


class Grouping(Enum):
    """How the consumers serve message groups."""

    IGNORED = auto()
    """The trigger needs no order, or the broker assigns no groups. A grouped message on a broker that does leads to DISSOLVED."""
    DISSOLVED = auto()
    """A busy consumer is closed, so that the other messages of its groups need not wait."""
    WATCHED = auto()
    """A grouped message leads to KEPT or FIXED."""
    KEPT = auto()
    """Every handler has a consumer, which stays open while it is polled."""
    FIXED = auto()
    """A new consumer makes the broker reassign all groups, so all open before the first receive and close only in a suspension."""


# These are module constants for speed, because each message needs them.
_LIMITED = SourceAccess.LIMITED
_TIED_GROUPS = (Grouping.KEPT, Grouping.FIXED)
_NO_GROUP_YET = (Grouping.IGNORED, Grouping.WATCHED)


class ConsumerTies:
    """Decides when one trigger's consumers may open and close. The receivers of a pool share one instance. Thread-safe.

    Without `ReceiverSpec.consumers` no consumer is ever kept, because an application may need a group's second message before it
    settles the first. `holds_back` is whether a consumer takes messages even if it is never polled.
    """

    def __init__(self, spec: ReceiverSpec, *, reserves_groups: bool = False, holds_back: bool = False) -> None:
        self.plan = spec.consumers or ConsumerPlan()
        self.grouping = Grouping.WATCHED if reserves_groups and self.plan.groups != "ignored" else Grouping.IGNORED
        self.access = SourceAccess.UNKNOWN if self.grouping is Grouping.WATCHED and not holds_back else SourceAccess.OPEN
        self.is_suspended = False
        self.has_unassigned_groups = False
        """Whether groups have arrived that the broker gives to any consumer. Parallel receives could swap their messages."""
        self.tied_for = 0.0
        """The number of further messages that read ahead must fetch from one consumer, because of groups or an exclusive queue."""
        self._watches_unassigned_groups = not reserves_groups and self.plan.ordered and spec.concurrency > 1
        self._spec = spec
        self._reserves_groups = reserves_groups
        self._holds_back = holds_back
        self._address = spec.destination.address
        self._traits = QueueTraits(max_consumers=1)  # the cautious assumption, until the broker describes the source
        self._limit = self._admitted = math.inf
        self._refused_until = self._spread_from = self._received_at = -math.inf
        self._has_warned = False
        self._lock = threading.Lock()  # guards `_holders`
        self._holders: WeakSet[HasConsumer] = WeakSet()

    # -- decisions --------------------------------------------------------------------------------------------------

    @property
    def has_groups(self) -> bool:
        return self.grouping in _TIED_GROUPS

    @property
    def is_limited(self) -> bool:
        return self.access is _LIMITED

    @property
    def keeps_consumers(self) -> bool:
        """Whether every open consumer stays open and keeps polling."""
        return self.access is _LIMITED or self.grouping in _TIED_GROUPS

    @property
    def needs_consumer(self) -> bool:
        """Whether the source must have a consumer of this trigger at every moment."""
        return self._spec.consumers is not None and not self._holds_back and (not self.is_suspended or self._traits.purges)

    @property
    def consumers(self) -> int:
        """The number of open consumers."""
        with self._lock:
            return sum(holder.consumer is not None for holder in self._holders)

    def may_close(self, occasion: Occasion, *, is_empty: bool) -> bool:
        """Return whether a consumer may be closed on this occasion. `is_empty` is whether its session holds no message."""
        if not self.keeps_consumers:
            return is_empty or self.access is SourceAccess.OPEN
        if occasion is Occasion.NEGLECT and (self.grouping is not Grouping.FIXED or self.is_suspended):
            return is_empty and (self._traits.max_consumers > 1 or not (self.is_limited and self.consumers == 1))
        return is_empty and occasion is Occasion.REPEATED_FAILURE

    def leave(self, holder: HasConsumer) -> bool:
        """Stop counting a consumer that is about to close. Return False, and keep counting it, if it needs a successor first."""
        with self._lock:
            if self.needs_consumer and all(other is holder or other.consumer is None for other in self._holders):
                return False
            self._holders.discard(holder)
        return True

    def limit(self, now: float) -> float:
        """Return the most consumers to have open."""
        return min(self._limit, self._admitted) if now < self._refused_until else self._limit

    def minimum(self, now: float) -> float:
        """Return the number of consumers that poll even without a backlog, so that the broker spreads its groups over them."""
        if not (self.has_groups and self._receives_in_parallel):
            return 1
        return self.limit(now) if self.grouping is Grouping.FIXED else min(self.plan.handlers, self.limit(now))

    def placeholders(self, now: float) -> int:
        """Return the number of consumers that never receive, but without which the broker would not start to dispatch."""
        missing = min(self._traits.consumers_before_dispatch, self.plan.handlers) - self.minimum(now)
        return 0 if self._holds_back else max(0, int(missing))

    def is_spreading(self, now: float) -> bool:
        """Return whether to open the missing consumers before receiving. The first few would otherwise get and keep most groups."""
        return now - self._spread_from < (REBALANCING_SPREAD_TIMEOUT if self._traits.rebalances_groups else SPREAD_TIMEOUT)

    @property
    def _receives_in_parallel(self) -> bool:
        return self._spec.pool_role is not None or (self._spec.concurrency > 1 and not self._spec.read_ahead)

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
        if self.access is SourceAccess.STANDBY:
            self.access = SourceAccess.LIMITED if self._admitted < math.inf else SourceAccess.UNKNOWN
            emit("connection", "took_over", f"this process has taken over {display_name(self._address)}", destination=self._address)

    def refused(self, now: float) -> None:
        """Record that the broker has refused a consumer, because the source has all that it admits."""
        if count := self.consumers:
            self._refused_until = now + REFUSAL_TIMEOUT
            self._keep_within(count)
        elif self.access is not SourceAccess.STANDBY:
            self.access = SourceAccess.STANDBY
            text = f"{display_name(self._address)} admits no further consumer; this process takes over when another consumer closes"
            emit("connection", "standby", text, destination=self._address)

    def set_traits(self, traits: QueueTraits | None, now: float) -> None:
        """Record the broker's description of the source, or None if the client cannot ask for it."""
        if traits is not None:
            if traits.purges:  # leave a place for another worker, which has to keep the messages when this one stops
                traits = traits._replace(max_consumers=1 if self._holds_back else max(1, traits.max_consumers - 1))
            self._traits = traits
            if traits.max_consumers <= self.plan.handlers:  # a higher limit matters only once it is reached
                self._limit = traits.max_consumers
                self._keep_within(self._limit)
            elif self.access is SourceAccess.UNKNOWN:
                self.access = SourceAccess.OPEN
        expects_groups = self.grouping is Grouping.WATCHED and (self.plan.groups == "expected" or self._traits.rebalances_groups)
        awaited = self._traits.consumers_before_dispatch
        if self._receives_in_parallel and (expects_groups or self.has_groups or awaited > 1):
            self._keep_for_groups(now)
        if awaited > (count := self.minimum(now) + self.placeholders(now)):
            text = (
                f"{display_name(self._address)} delivers nothing until it has {awaited} consumers, and this trigger opens {count}; "
                "raise concurrency, start more workers, or lower the queue's consumers-before-dispatch"
            )
            emit("connection", "awaiting_consumers", text, level=logging.WARNING, destination=self._address)

    def set_suspended(self, is_suspended: bool, now: float) -> None:
        """Record that the trigger is suspended, or has resumed."""
        self.is_suspended = is_suspended
        if self.has_groups:
            self._spread_from = now

    def stop_spreading(self) -> None:
        """Record that a missing consumer could not be opened."""
        self._spread_from = -math.inf

    def received(self, content: Content, now: float) -> None:
        """Record a message, before anything is decided about its consumer."""
        self._received_at = now
        if self._watches_unassigned_groups:
            self._notice_unassigned_group(content)
        elif self._reserves_groups and self.grouping in _NO_GROUP_YET and content.has_property(GROUP_ID):
            if self.grouping is Grouping.WATCHED:
                self._keep_for_groups(now)
            else:
                self.grouping = Grouping.DISSOLVED

    def fetched_ahead(self, messages: Sequence[Content]) -> None:
        """Record a poll of read ahead. Its groups tie the consumer only for a while, unless `received` follows."""
        self.tied_for = max(self.tied_for - len(messages), 0)
        if self._watches_unassigned_groups:
            for content in messages:
                self._notice_unassigned_group(content)
        elif self._reserves_groups and self.plan.ordered and any(content.has_property(GROUP_ID) for content in messages):
            self.tied_for = max(self.tied_for, TIED_AFTER_GROUP)

    def warn_of_idle_handlers(self, reason: str) -> None:
        """Warn once that the ties keep the trigger below its capacity."""
        if not self._has_warned:
            self._has_warned = True
            text = f"the trigger on {display_name(self._address)} runs fewer handlers or smaller batches than configured: {reason}"
            emit("connection", "consumer_limit", text, level=logging.WARNING, destination=self._address)

    def _notice_unassigned_group(self, content: Content) -> None:
        if content.has_property(GROUP_ID):
            self.has_unassigned_groups = True
            self._watches_unassigned_groups = False

    def _keep_for_groups(self, now: float) -> None:
        is_fixed = self._traits.rebalances_groups
        self._limit = min(self._limit, self.plan.handlers if is_fixed and self.plan.batch == 1 else self.plan.limit)
        self._spread_from = self._received_at = now
        self.grouping = Grouping.FIXED if is_fixed else Grouping.KEPT

    def _keep_within(self, count: float) -> None:
        self.access, self._admitted = SourceAccess.LIMITED, count
        if count < self.plan.handlers:
            self.warn_of_idle_handlers(
                f"the queue is exclusive or limits its consumers, so this process has at most {count} "
                f"instead of {self.plan.handlers}; lower concurrency, or change the queue"
            )
