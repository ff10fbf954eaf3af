"""Decides which of a receiver's sessions receive, commit or close their consumers next. It has no lock or clock, and calls no Java.

An idle receiver has one poll. Each message that was already waiting allows one more poll at a time, and each empty poll one less.
The consumers that recent messages needed keep polling too, so that a trickle reuses them.
A session has one operation at a time, and may commit and then poll in the same operation. If `ConsumerTies` keeps the consumers,
every one of them polls whenever its session is free.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, TypeVar

from jmsclient.transport.contract import Arrival
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import FINISHING, FREE, HOLDING, Poll, SessionLedger, SessionRecord
from jmsclient_jvm.receivers.ties import NEGLECT_TIMEOUT, ConsumerTies, Grouping, HasConsumer

REDELIVERY_TIMEOUT = 15.0
"""Seconds for which rolled back messages are awaited. Another consumer may get them instead."""
REUSE_TIMEOUT = 5.0
"""Seconds for which consumers keep polling after messages last needed that many."""

S = TypeVar("S", bound=HasConsumer)


def owner_of(ledger: SessionLedger[S]) -> SessionRecord[S]:
    """Return the session to keep if only one may receive. The broker reserves messages for the consumer that received last."""
    return max(ledger.records, key=lambda record: (record.session.consumer is not None or bool(record.poll), record.received_at))


class Task(NamedTuple, Generic[S]):
    """An optional commit of a session, followed by a poll for up to `limit` messages, unless that is 0."""

    record: SessionRecord[S]
    commits: bool
    limit: int

    @property
    def may_commit_empty_poll(self) -> bool:
        """Whether the session holds none of the application's messages when its poll begins."""
        return self.commits or self.record.is_empty


@dataclass(slots=True)
class Plan(Generic[S]):
    """The operations to start. Report the end of each to the scheduler."""

    tasks: list[Task[S]] = field(default_factory=list)
    to_finish: list[SessionRecord[S]] = field(default_factory=list)
    """The sessions whose rollback, or whose commit, is followed by closing the consumer."""
    consumers_to_close: list[SessionRecord[S]] = field(default_factory=list)
    consumers_to_open: list[SessionRecord[S]] = field(default_factory=list)
    opens_session: bool = False


@dataclass(slots=True)
class _PlanDraft(Generic[S]):
    """A plan in progress, and the limits that apply to it. `SessionScheduler.plan` describes them."""

    plan: Plan[S]
    demand: int
    now: float
    group_size: int
    max_in_use: float
    keeps_consumers: bool


class SessionScheduler(Generic[S]):
    """Plans the operations on a ledger's sessions.

    Args:
        ledger: The sessions.
        closing_occasions: When a consumer must be closed.
        ties: When a consumer must stay open instead.
        poll_interval: The seconds that an empty poll takes.
        keeps_order: Whether only one session may receive at a time, and none while a message is on its way back to the broker.
            `ConsumerTies.has_unassigned_groups` turns this on too.
    """

    def __init__(
        self,
        ledger: SessionLedger[S],
        closing_occasions: frozenset[Occasion],
        ties: ConsumerTies,
        poll_interval: float,
        *,
        keeps_order: bool,
    ) -> None:
        self.polls = 0
        """The number of polls in progress."""
        self.promised = 0
        """The number of messages that the polls in progress may return."""
        self.batch_size = 1
        """The number of messages that a poll may return even without groups, because read ahead commits them at once."""
        self._ledger = ledger
        self._closing_occasions = closing_occasions
        self._ties = ties
        self._poll_interval = poll_interval
        self._keeps_order = keeps_order
        self._max_polls = 1
        self._fastest_poll = math.inf
        self._reused = 0
        """The recent peak of the consumers in use. That many keep polling until `_reused_until`."""
        self._reused_until = 0.0
        self._is_opening = False
        self._awaited_redeliveries = 0
        self._awaited_until = 0.0

    @property
    def is_idle(self) -> bool:
        """Whether no operation is in progress or due."""
        if self._is_opening or not self.has_stopped_polling:
            return False
        return not any(record.is_busy or record.state is FINISHING for record in self._ledger.records)

    @property
    def has_stopped_polling(self) -> bool:
        """Whether no poll is in progress, and no consumer still has to be closed because it may keep a message."""
        return not (self.polls or any(record.ended_poll or record.must_close for record in self._ledger.records))

    # -- planning ---------------------------------------------------------------------------------------------------

    def plan(self, demand: int, now: float, *, group_size: int = 1, max_in_use: float = math.inf, can_grow: bool = True) -> Plan[S]:
        """Return the operations to start now.

        Args:
            demand: The number of messages that were requested and have not arrived.
            now: The monotonic time.
            group_size: The number of messages that may share a session.
            max_in_use: The number of sessions in use at which no further session starts to poll.
            can_grow: Whether another session may be opened.
        """
        self._update_poll_limits(now, max_in_use)
        draft: _PlanDraft[S] = _PlanDraft(
            Plan(),
            demand=0 if self._would_overtake_rollback() else demand,
            now=now,
            group_size=1 if group_size > 1 and self._has_rolled_back_group(now) else group_size,
            max_in_use=max_in_use,
            keeps_consumers=self._ties.keeps_consumers,
        )
        if not draft.keeps_consumers:
            lacks_session = self._poll_as_needed(draft)
        else:
            lacks_session = self._poll_kept_consumers(draft, can_grow=can_grow)
        if lacks_session and can_grow and self._in_use < max_in_use:
            self._open_session(draft)
        return draft.plan

    def _poll_as_needed(self, draft: _PlanDraft[S]) -> bool:
        """Finish the sessions that are due, and start as many polls as the backlog needs. Return whether a session is missing."""
        due = self._review_sessions(draft)
        for record in self._ledger.free[::-1]:
            if not self._may_poll(draft.demand) or self._in_use >= draft.max_in_use:
                break
            if not record.is_busy:
                self._poll(draft, record)
        for record in due:
            self._finish(draft, record)
        return self._may_poll(draft.demand) and self._lacks_session(draft.demand, draft.group_size)

    def _review_sessions(self, draft: _PlanDraft[S]) -> list[SessionRecord[S]]:
        """Follow up the polls that have ended, and close consumers. Return the sessions whose commit or rollback is due."""
        due = []
        for record in self._ledger.records:
            if record.ended_poll:
                self._continue_or_stop_polling(draft, record)
            if record.is_busy:
                continue
            if record.must_close:
                record.is_busy = True
                draft.plan.consumers_to_close.append(record)
            elif record.state is FINISHING:
                due.append(record)
        if self._would_overtake_closing_consumer():
            draft.demand = 0
        return due

    def _update_poll_limits(self, now: float, max_in_use: float) -> None:
        """Keep the order from the first unassigned group on, and stop reusing consumers once they are scarce or not needed."""
        if self._ties.has_unassigned_groups and not self._keeps_order:
            self._keeps_order = True
            self.slow_down()
        if max_in_use < math.inf or now >= self._reused_until:
            self._reused = 0

    def _would_overtake_rollback(self) -> bool:
        return self._keeps_order and any(record.has_releases for record in self._ledger.records)

    def _would_overtake_closing_consumer(self) -> bool:
        """Return whether a poll has to wait for a consumer that may keep earlier messages until it is closed."""
        return self._keeps_order and any(record.must_close for record in self._ledger.records)

    # -- planning after a poll --------------------------------------------------------------------------------------

    def _continue_or_stop_polling(self, draft: _PlanDraft[S], record: SessionRecord[S]) -> None:
        """Poll the same session again if it is empty or its group is incomplete, because a message may be on its way to it."""
        occasion, record.ended_poll = record.ended_poll, None
        if self._polls_again(draft, record):
            self._poll(draft, record)
        else:
            record.has_timed_out = False
            record.group_head = None
            self._close_consumer(record, occasion)

    def _polls_again(self, draft: _PlanDraft[S], record: SessionRecord[S]) -> bool:
        if record.must_close or draft.demand <= self.promised:
            return False
        if self._keeps_order and self.polls:
            return False
        if draft.keeps_consumers and self._in_use >= draft.max_in_use:
            return False
        if record.state is not FREE:
            return self._group_may_grow(record, draft.group_size)
        if self._ties.keeps_consumers:
            # Consumers that cannot close take turns instead, in case the demand is too low for all of them.
            takes_turns = self._ties.grouping is Grouping.FIXED
            return record.session.consumer is not None and not takes_turns
        return self.polls < self._max_polls or self._in_use < self._reused

    def _group_may_grow(self, record: SessionRecord[S], group_size: int) -> bool:
        """Return whether another message may join those that the session holds."""
        if record.state is not HOLDING or record.unsettled >= group_size:
            return False
        if self._ties.is_limited and not self._keeps_order:
            return False  # a second handler could get the further messages
        if record.group_head is None:
            return False
        # Once a handler has the group, another member would only delay the commit.
        return not (record.group_head.handed_over or record.accepted or record.has_releases)

    # -- planning while `ConsumerTies` keeps the consumers ----------------------------------------------------------

    def _close_all_but_owner(self) -> None:
        owner = owner_of(self._ledger)
        for record in self._ledger.records:
            if record is not owner and record.session.consumer is not None:
                record.must_close = True

    def _spread_consumers(self, draft: _PlanDraft[S], *, can_grow: bool) -> bool:
        """Open the missing sessions, and then their consumers. Return whether any is missing."""
        if can_grow and len(self._ledger.records) < min(draft.max_in_use, self._ties.limit(draft.now)):
            self._open_session(draft)
            return True
        unused = [record for record in self._ledger.free if record.session.consumer is None]
        missing = max(0, int(self._ties.minimum(draft.now)) - self._consumers)
        for record in unused[:missing]:
            if not record.is_busy:
                record.is_busy = True
                draft.plan.consumers_to_open.append(record)
        return bool(unused and missing)

    def _poll_kept_consumers(self, draft: _PlanDraft[S], *, can_grow: bool) -> bool:
        """Finish the sessions that are due, poll every free consumer, and add consumers. Return whether a session is missing."""
        if self._keeps_order:
            self._close_all_but_owner()
        elif draft.demand and self._ties.is_spreading(draft.now) and self._spread_consumers(draft, can_grow=can_grow):
            draft.demand = 0  # the first consumers would get all the groups
        due = self._review_sessions(draft)
        has_polled_in_vain = any(task.record.is_empty for task in draft.plan.tasks)
        available = [record for record in self._ledger.free if not record.is_busy]
        unused = []
        for record in available:
            if record.session.consumer is None:
                unused.append(record)
            elif self._may_use_another_session(draft):
                self._poll(draft, record)
            elif has_polled_in_vain and draft.now - record.idle_since > self._poll_interval / 2:
                self._close_consumer(record, Occasion.NEGLECT)  # the queue's next message may be reserved for this consumer
        for record in due:
            self._finish(draft, record)
        return self._add_consumers(draft, unused)

    def _add_consumers(self, draft: _PlanDraft[S], unused: list[SessionRecord[S]]) -> bool:
        """Poll sessions that have no consumer, which opens one in each. Return whether a session is missing."""
        if draft.demand <= self.promised:
            return False
        consumers = self._consumers
        limit, minimum = (1, 1) if self._keeps_order else (self._ties.limit(draft.now), self._ties.minimum(draft.now))
        while self._may_use_another_session(draft):
            backlog_needs_poll = self.polls < self._max_polls
            wanted = limit if backlog_needs_poll else minimum
            if consumers >= wanted:
                break
            if not unused:
                return True
            self._poll(draft, unused.pop())
            consumers += 1
        return False

    def _may_use_another_session(self, draft: _PlanDraft[S]) -> bool:
        return draft.demand > self.promised and self._in_use < draft.max_in_use

    # -- the operations of a plan, and their conditions -------------------------------------------------------------

    @property
    def _consumers(self) -> int:
        return sum(record.session.consumer is not None or bool(record.poll) for record in self._ledger.records)

    @property
    def _in_use(self) -> int:
        return len(self._ledger.records) - len(self._ledger.free)

    def _may_poll(self, demand: int) -> bool:
        return demand > self.promised and self.polls < self._max_polls

    def _poll(self, draft: _PlanDraft[S], record: SessionRecord[S]) -> None:
        """Add a poll to the plan, for as many messages as the session has room for. A finishing session commits first."""
        room = max(draft.group_size - record.unsettled, self.batch_size)
        limit = min(room, draft.demand - self.promised)
        commits = record.state is FINISHING
        if not commits:
            self._ledger.begin_poll(record)
        record.poll = Poll(limit, draft.now)
        record.is_busy = True
        self.polls += 1
        self.promised += limit
        draft.plan.tasks.append(Task(record, commits, limit))

    def _finish(self, draft: _PlanDraft[S], record: SessionRecord[S]) -> None:
        """Add the session's commit or rollback to the plan."""
        record.is_busy = True
        has_consumer = record.session.consumer is not None
        closes_consumer = has_consumer and Occasion.COMMIT in self._closing_occasions and not self._ties.keeps_consumers
        if record.has_releases or record.bypasses_pump or closes_consumer:
            self._await_redeliveries(record, draft.now)
            draft.plan.to_finish.append(record)
        elif has_consumer and self._polls_after_commit(draft):
            self._poll(draft, record)
        else:
            draft.plan.tasks.append(Task(record, commits=True, limit=0))

    def _polls_after_commit(self, draft: _PlanDraft[S]) -> bool:
        if self._in_use > draft.max_in_use:  # the committing session is one of those in use
            return False
        if self._keeps_order:
            return self._may_poll(draft.demand)
        # Poll even if others are waiting, because the broker may reserve a message group or the queue for this consumer.
        return draft.demand > self.promised

    def _open_session(self, draft: _PlanDraft[S]) -> None:
        """Add a new session to the plan, unless one is already being opened."""
        if not self._is_opening:
            self._is_opening = draft.plan.opens_session = True

    def _lacks_session(self, demand: int, group_size: int) -> bool:
        """Return whether more polls could start than there are sessions that will soon be free."""
        wanted = min(math.ceil((demand - self.promised) / group_size), self._max_polls - self.polls)
        return wanted > sum(record.is_busy and not record.poll and record.state is not HOLDING for record in self._ledger.records)

    def _close_consumer(self, record: SessionRecord[S], occasion: Occasion | None) -> None:
        if occasion and occasion in self._closing_occasions and record.session.consumer is not None:
            record.must_close |= self._ties.may_close(occasion, is_empty=record.is_empty)

    def _has_rolled_back_group(self, now: float) -> bool:
        """Return whether members of a rolled back group are awaited or uncommitted. Another rollback would raise their counts."""
        return self._awaits_redeliveries(now) or any(record.holds_redelivery for record in self._ledger.records)

    def _awaits_redeliveries(self, now: float) -> bool:
        return self._awaited_redeliveries > 0 and now < self._awaited_until

    def _await_redeliveries(self, record: SessionRecord[S], now: float) -> None:
        if record.has_releases and (record.received > 1 or record.holds_redelivery):
            earlier = self._awaited_redeliveries if now < self._awaited_until else 0
            self._awaited_redeliveries = earlier + record.received
            self._awaited_until = now + REDELIVERY_TIMEOUT

    # -- events -----------------------------------------------------------------------------------------------------

    def committed(self, record: SessionRecord[S], now: float) -> None:
        """Record the end of a task's commit. If the task has a poll, `polled` must follow."""
        self._ledger.end_transaction(record, now)
        if record.poll:
            record.holds_redelivery = False
            self._ledger.begin_poll(record)
        else:
            self.finished(record)

    def finished(self, record: SessionRecord[S]) -> None:
        """Record that a session of `Plan.to_finish` is free again."""
        record.is_busy = record.holds_redelivery = False

    def consumer_changed(self, record: SessionRecord[S]) -> None:
        """Record that a session of `Plan.consumers_to_close` or `Plan.consumers_to_open` is available again."""
        record.is_busy = record.must_close = False

    def session_opened(self) -> None:
        """Record the end of the attempt to open a session."""
        self._is_opening = False

    def polled(
        self, record: SessionRecord[S], arrivals: Sequence[Arrival], now: float, *, timed_out: bool, taken: bool = False
    ) -> None:
        """Record the end of a poll, with its messages. `timed_out` is whether a message may have arrived just at a timeout."""
        poll = record.poll
        assert poll is not None
        oldest_started_at = min([other.poll.started_at for other in self._ledger.records if other.poll])
        record.poll = None
        record.is_busy = False
        if timed_out and (arrivals or self._keeps_order):
            record.has_timed_out = True
        self.polls -= 1
        self.promised -= poll.limit
        if arrivals:
            self._record_group(record, arrivals, now)
            record.ended_poll = Occasion.RECEIVE_AFTER_TIMEOUT if record.has_timed_out else Occasion.RECEIVE
            self._fastest_poll = min(self._fastest_poll, now - poll.started_at)
            if not self._keeps_order:
                is_full_batch = poll.limit > 1 and len(arrivals) == poll.limit
                self._scale_up(now, has_backlog=is_full_batch or now - oldest_started_at < self._patience)
        else:
            record.ended_poll = Occasion.IDLENESS
            self._scale_down(now)
        self._ledger.end_poll(record, 0 if taken else len(arrivals), now)

    def _scale_up(self, now: float, *, has_backlog: bool) -> None:
        """Allow one more poll at a time if messages are waiting, and remember how many consumers are needed."""
        if has_backlog:
            self._max_polls += 1
        needed = self._in_use - self.polls + self._max_polls
        if needed >= self._reused:
            self._reused = needed
            self._reused_until = now + REUSE_TIMEOUT

    def _scale_down(self, now: float) -> None:
        """Allow fewer polls at a time. Close the idle consumers, because the broker may reserve the next messages for them."""
        self._max_polls = max(1, min(self._max_polls - 1, self.polls))
        for record in self._ledger.records:
            if not (record.is_busy or record.ended_poll or self._polls_soon(record, now)):
                self._close_consumer(record, Occasion.IDLENESS)

    def _polls_soon(self, record: SessionRecord[S], now: float) -> bool:
        """Return whether a busy session keeps its consumer for the poll after its commit."""
        if self._keeps_order or record.is_empty or self._ties.grouping is Grouping.DISSOLVED:
            return False
        return now - record.received_at < NEGLECT_TIMEOUT

    def neglected(self) -> None:
        """Record that there has been no demand for a while."""
        for record in self._ledger.records:
            if not record.is_busy:
                self._close_consumer(record, Occasion.NEGLECT)

    def slow_down(self) -> None:
        """Go back to one poll at a time."""
        self._max_polls = 1
        self._reused = 0

    @property
    def _patience(self) -> float:
        """The age in seconds at which a poll shows that no message is waiting. It allows for the broker's distance."""
        return self._poll_interval / 4 + 2 * self._fastest_poll

    def _record_group(self, record: SessionRecord[S], arrivals: Sequence[Arrival], now: float) -> None:
        redelivered = sum(arrival.delivery_count > 1 for arrival in arrivals)
        if not redelivered:
            record.group_head = record.group_head or arrivals[0]
            return
        record.group_head = None  # a message that has failed before gets no further company
        if self._awaits_redeliveries(now):
            self._awaited_redeliveries = max(0, self._awaited_redeliveries - redelivered)
            record.holds_redelivery = True
