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


class SessionScheduler(Generic[S]):
    """Plans the operations on a ledger's sessions.

    Args:
        ledger: The sessions.
        closing_occasions: When a consumer must be closed.
        ties: When a consumer must stay open instead.
        poll_interval: The seconds that an empty poll takes.
        keeps_order: Whether only one session may receive at a time, and none while a message is on its way back to the broker.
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
        self._reused, self._reused_until = 0, 0.0
        """The recent peak of the consumers in use, and the time until which that many keep polling."""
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
        plan: Plan[S] = Plan()
        records = self._ledger.records
        if group_size > 1 and (self._awaits_redeliveries(now) or any(record.holds_redelivery for record in records)):
            group_size = 1  # another rollback would raise the delivery counts of the innocent members again
        if self._keeps_order and any(record.has_releases for record in records):
            demand = 0  # a later message would overtake those that are returning to the broker
        if keeps_consumers := self._ties.keeps_consumers:
            demand = self._prepare_consumers(plan, demand, now, can_grow=can_grow and len(records) < max_in_use)
        if max_in_use < math.inf or now >= self._reused_until:
            self._reused = 0
        due = []
        for record in records:
            if record.ended_poll:
                self._continue_or_stop_polling(
                    plan, record, 0 if keeps_consumers and self._in_use >= max_in_use else demand, group_size, now
                )
            if record.is_busy:
                continue
            if record.must_close:
                record.is_busy = True
                plan.consumers_to_close.append(record)
            elif record.state is FINISHING:
                due.append(record)
        if self._keeps_order and any(record.must_close for record in records):
            demand = 0  # or those that a consumer keeps until it is closed
        if keeps_consumers:
            lacks_session = self._poll_kept_consumers(plan, due, demand, group_size, max_in_use, now)
        else:
            lacks_session = self._poll_as_needed(plan, due, demand, group_size, max_in_use, now)
        if lacks_session and can_grow and not self._is_opening and self._in_use < max_in_use:
            self._is_opening = plan.opens_session = True
        return plan

    def _poll_as_needed(
        self, plan: Plan[S], due: list[SessionRecord[S]], demand: int, group_size: int, max_in_use: float, now: float
    ) -> bool:
        """Finish the sessions that are due, and start as many polls as the backlog needs. Return whether a session is missing."""
        for record in self._ledger.free[::-1]:
            if not self._may_poll(demand) or self._in_use >= max_in_use:
                break
            if not record.is_busy:
                self._poll(plan, record, demand, group_size, now)
        for record in due:
            self._finish(plan, record, demand if self._in_use <= max_in_use else 0, group_size, now)
        return self._may_poll(demand) and self._lacks_session(demand, group_size)

    def _prepare_consumers(self, plan: Plan[S], demand: int, now: float, *, can_grow: bool) -> int:
        """Close the surplus consumers or open the missing ones. Return the demand that may be served meanwhile."""
        records = self._ledger.records
        if self._keeps_order:
            owner = owner_of(self._ledger)
            for record in records:
                record.must_close |= record is not owner and record.session.consumer is not None
        elif demand and self._ties.is_spreading(now):
            if can_grow and len(records) < self._ties.limit(now):
                plan.opens_session, self._is_opening = not self._is_opening, True
                return 0
            unused = [record for record in self._ledger.free if record.session.consumer is None]
            if unused := unused[: max(0, int(self._ties.minimum(now)) - self._consumers)]:
                plan.consumers_to_open = [record for record in unused if not record.is_busy]
                for record in unused:
                    record.is_busy = True
                return 0
        return demand

    def _poll_kept_consumers(
        self, plan: Plan[S], due: list[SessionRecord[S]], demand: int, group_size: int, max_in_use: float, now: float
    ) -> bool:
        """Finish the sessions that are due, poll every free consumer, and add consumers. Return whether a session is missing."""
        has_polled_in_vain = any(task.record.is_empty for task in plan.tasks)
        unused = []
        for record in [record for record in self._ledger.free if not record.is_busy]:
            if record.session.consumer is None:
                unused.append(record)
            elif demand > self.promised and self._in_use < max_in_use:
                self._poll(plan, record, demand, group_size, now)
            elif has_polled_in_vain and now - record.idle_since > self._poll_interval / 2:
                self._close_consumer(record, Occasion.NEGLECT)  # the queue's next message may be reserved for this consumer
        for record in due:
            self._finish(plan, record, demand if self._in_use <= max_in_use else 0, group_size, now)
        if demand <= self.promised:
            return False
        count = self._consumers
        limit, minimum = (1, 1) if self._keeps_order else (self._ties.limit(now), self._ties.minimum(now))
        while count < (limit if self._may_poll(demand) else minimum) and demand > self.promised and self._in_use < max_in_use:
            if not unused:
                return True
            self._poll(plan, unused.pop(), demand, group_size, now)
            count += 1
        return False

    @property
    def _consumers(self) -> int:
        return sum(record.session.consumer is not None or bool(record.poll) for record in self._ledger.records)

    @property
    def _in_use(self) -> int:
        return len(self._ledger.records) - len(self._ledger.free)

    def _may_poll(self, demand: int) -> bool:
        return demand > self.promised and self.polls < self._max_polls

    def _poll(self, plan: Plan[S], record: SessionRecord[S], demand: int, room: int, now: float) -> None:
        """Add a poll for up to `room` messages to the plan. A finishing session commits first."""
        limit, commits = min(max(room, self.batch_size), demand - self.promised), record.state is FINISHING
        if not commits:
            self._ledger.begin_poll(record)
        record.poll, record.is_busy = Poll(limit, now), True
        self.polls += 1
        self.promised += limit
        plan.tasks.append(Task(record, commits, limit))

    def _continue_or_stop_polling(self, plan: Plan[S], record: SessionRecord[S], demand: int, group_size: int, now: float) -> None:
        """Poll the same session again if it is empty or its group is incomplete, because a message may be on its way to it."""
        occasion, record.ended_poll, head = record.ended_poll, None, record.group_head
        if record.state is FREE and self._ties.keeps_consumers:
            # Consumers that cannot close take turns instead, in case the demand is too low for all of them.
            takes_turns = self._ties.grouping is Grouping.FIXED
            continues = demand > self.promised and record.session.consumer is not None and not takes_turns
        elif record.state is FREE:
            continues = self._may_poll(demand) or (demand > self.promised and self._in_use < self._reused)
        elif self._ties.is_limited and not self._keeps_order:
            continues = False  # a second handler could get the further messages
        else:
            # Once a handler has the group, another member would only delay the commit.
            is_open = head is not None and not (head.handed_over or record.accepted or record.has_releases)
            continues = is_open and record.state is HOLDING and record.unsettled < group_size and demand > self.promised
        if continues and not record.must_close:
            self._poll(plan, record, demand, group_size - record.unsettled, now)
        else:
            record.has_timed_out, record.group_head = False, None
            self._close_consumer(record, occasion)

    def _finish(self, plan: Plan[S], record: SessionRecord[S], demand: int, group_size: int, now: float) -> None:
        record.is_busy = True
        has_consumer = record.session.consumer is not None
        closes_consumer = has_consumer and Occasion.COMMIT in self._closing_occasions and not self._ties.keeps_consumers
        if record.has_releases or record.bypasses_pump or closes_consumer:
            self._await_redeliveries(record, now)
            plan.to_finish.append(record)
        # Poll even if others are waiting, because the broker may reserve a message group or the queue for this consumer.
        elif has_consumer and (self._may_poll(demand) if self._keeps_order else demand > self.promised):
            self._poll(plan, record, demand, group_size, now)
        else:
            plan.tasks.append(Task(record, True, 0))

    def _lacks_session(self, demand: int, group_size: int) -> bool:
        """Return whether more polls could start than there are sessions that will soon be free."""
        wanted = min(math.ceil((demand - self.promised) / group_size), self._max_polls - self.polls)
        return wanted > sum(record.is_busy and not record.poll and record.state is not HOLDING for record in self._ledger.records)

    def _close_consumer(self, record: SessionRecord[S], occasion: Occasion | None) -> None:
        if occasion and occasion in self._closing_occasions and record.session.consumer is not None:
            record.must_close |= self._ties.may_close(occasion, is_empty=record.is_empty)

    def _awaits_redeliveries(self, now: float) -> bool:
        return self._awaited_redeliveries > 0 and now < self._awaited_until

    def _await_redeliveries(self, record: SessionRecord[S], now: float) -> None:
        if record.has_releases and (record.received > 1 or record.holds_redelivery):
            earlier = self._awaited_redeliveries if now < self._awaited_until else 0
            self._awaited_redeliveries, self._awaited_until = earlier + record.received, now + REDELIVERY_TIMEOUT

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
        poll, records = record.poll, self._ledger.records
        assert poll is not None
        oldest_started_at = min([other.poll.started_at for other in records if other.poll])
        record.poll, record.is_busy = None, False
        record.has_timed_out |= timed_out and (bool(arrivals) or self._keeps_order)
        self.polls -= 1
        self.promised -= poll.limit
        if arrivals:
            self._record_group(record, arrivals, now)
            record.ended_poll = Occasion.RECEIVE_AFTER_TIMEOUT if record.has_timed_out else Occasion.RECEIVE
            self._fastest_poll = min(self._fastest_poll, now - poll.started_at)
            has_backlog = len(arrivals) == poll.limit > 1 or now - oldest_started_at < self._patience
            if has_backlog and not self._keeps_order:
                self._max_polls += 1
            if not self._keeps_order and (needed := self._in_use - self.polls + self._max_polls) >= self._reused:
                self._reused, self._reused_until = needed, now + REUSE_TIMEOUT
        else:
            record.ended_poll = Occasion.IDLENESS
            self._max_polls = max(1, min(self._max_polls - 1, self.polls))
            for other in records:  # the broker may reserve the next messages for one of their consumers
                if not (other.is_busy or other.ended_poll or self._polls_soon(other, now)):
                    self._close_consumer(other, Occasion.IDLENESS)
        self._ledger.end_poll(record, 0 if taken else len(arrivals), now)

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
        """Go back to one poll at a time, because a poll has failed."""
        self._max_polls, self._reused = 1, 0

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
