"""Decides which of a receiver's sessions receive, commit or close their consumers next. It has no lock or clock, and calls no Java.

An idle receiver has one poll. Each message that was already waiting allows one more poll at a time, and each empty poll one less.
A session has one operation at a time, and may commit and then poll in the same operation.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, Protocol, TypeVar

from jmsclient.transport.contract import Arrival
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import FINISHING, FREE, HOLDING, SessionLedger, SessionRecord

REDELIVERY_TIMEOUT = 15.0
"""Seconds for which rolled back messages are awaited. Another consumer may get them instead."""


class HasConsumer(Protocol):
    """The part of a session that the scheduler reads."""

    @property
    def consumer(self) -> object | None: ...


S = TypeVar("S", bound=HasConsumer)


class Task(NamedTuple, Generic[S]):
    """An optional commit of a session, followed by a poll for up to `limit` messages, unless that is 0."""

    record: SessionRecord[S]
    commits: bool
    limit: int


@dataclass(slots=True)
class Plan(Generic[S]):
    """The operations to start. Report the end of each to the scheduler."""

    tasks: list[Task[S]] = field(default_factory=list)
    to_finish: list[SessionRecord[S]] = field(default_factory=list)
    """The sessions whose rollback, or whose commit, is followed by closing the consumer."""
    consumers_to_close: list[SessionRecord[S]] = field(default_factory=list)
    opens_session: bool = False


class _Poll(NamedTuple):
    limit: int
    started_at: float


class SessionScheduler(Generic[S]):
    """Plans the operations on a ledger's sessions.

    Args:
        ledger: The sessions.
        closing_occasions: When a consumer must be closed.
        poll_interval: The seconds that an empty poll takes.
        keeps_order: Whether only one session may receive at a time, and none while a message is on its way back to the broker.
    """

    def __init__(
        self, ledger: SessionLedger[S], closing_occasions: frozenset[Occasion], poll_interval: float, *, keeps_order: bool
    ) -> None:
        self.polls: dict[SessionRecord[S], _Poll] = {}
        """The polls in progress, oldest first."""
        self.promised = 0
        """The number of messages that the polls in progress may return."""
        self._ledger = ledger
        self._closing_occasions = closing_occasions
        self._poll_interval = poll_interval
        self._keeps_order = keeps_order
        self._max_polls = 1
        self._fastest_poll = math.inf
        self._busy: set[SessionRecord[S]] = set()
        self._due: list[SessionRecord[S]] = []  # finishing sessions whose commit or rollback has not started
        self._returned: dict[SessionRecord[S], Occasion] = {}  # sessions whose poll has just ended, and how
        self._timed_out: set[SessionRecord[S]] = set()  # polling sessions that have had a timeout
        self._to_close: set[SessionRecord[S]] = set()  # sessions whose consumer is waiting to be closed, or is being closed
        self._is_opening = False
        self._open_groups: dict[SessionRecord[S], Arrival] = {}  # the sessions that may take more messages, with their first
        self._awaited_redeliveries = 0
        self._awaited_until = 0.0
        self._holding_redeliveries: set[SessionRecord[S]] = set()

    @property
    def is_idle(self) -> bool:
        """Whether no operation is in progress or due."""
        return not (self._busy or self._due or self._returned or self._to_close or self._is_opening)

    @property
    def has_stopped_polling(self) -> bool:
        """Whether no poll is in progress, and no consumer still has to be closed because it may keep a message."""
        return not (self.polls or self._returned or self._to_close)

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
        if group_size > 1 and (self._holding_redeliveries or (self._awaited_redeliveries and now < self._awaited_until)):
            group_size = 1  # another rollback would raise the delivery counts of the innocent members again
        if self._keeps_order and any(record.has_releases for record in self._ledger.records):
            demand = 0  # a later message would overtake those that are returning to the broker
        if self._returned:
            self._continue_or_stop_polls(plan, demand, group_size, now)
        for record in self._to_close - self._busy:
            self._busy.add(record)
            plan.consumers_to_close.append(record)
        if self._keeps_order and self._to_close:
            demand = 0  # or those that a consumer keeps until it is closed
        for record in self._ledger.free[::-1]:
            if not self._may_poll(demand) or self._in_use >= max_in_use:
                break
            if record not in self._busy:
                self._ledger.begin_poll(record)
                plan.tasks.append(Task(record, False, self._begin_poll(record, demand, group_size, now)))
        if self._due:
            self._finish_due(plan, demand if self._in_use <= max_in_use else 0, group_size, now)
        if can_grow and not self._is_opening and self._may_poll(demand) and self._in_use < max_in_use:
            self._is_opening = plan.opens_session = self._lacks_session(demand, group_size)
        return plan

    @property
    def _in_use(self) -> int:
        return len(self._ledger.records) - len(self._ledger.free)

    def _may_poll(self, demand: int) -> bool:
        return demand > self.promised and len(self.polls) < self._max_polls

    def _begin_poll(self, record: SessionRecord[S], demand: int, room: int, now: float) -> int:
        limit = min(room, demand - self.promised)
        self.polls[record] = _Poll(limit, now)
        self.promised += limit
        self._busy.add(record)
        return limit

    def _continue_or_stop_polls(self, plan: Plan[S], demand: int, group_size: int, now: float) -> None:
        """Poll the same session again if it is empty or its group is incomplete, because a message may be on its way to it."""
        returned, self._returned = self._returned, {}
        for record, occasion in returned.items():
            first = self._open_groups.pop(record, None)
            if record.state is FREE:
                continues = self._may_poll(demand)
            else:
                # Once a handler has the group, another member would only delay the commit.
                is_open = first is not None and not (first.handed_over or record.accepted or record.has_releases)
                continues = is_open and record.state is HOLDING and record.unsettled < group_size and demand > self.promised
            if continues and record not in self._busy and record not in self._to_close:
                if first is not None:
                    self._open_groups[record] = first
                self._ledger.begin_poll(record)
                plan.tasks.append(Task(record, False, self._begin_poll(record, demand, group_size - record.unsettled, now)))
            else:
                self._timed_out.discard(record)
                self._close_consumer(record, occasion)

    def _finish_due(self, plan: Plan[S], demand: int, group_size: int, now: float) -> None:
        due, self._due = self._due, []
        for record in due:
            if record in self._busy:
                self._due.append(record)
                continue
            self._busy.add(record)
            has_consumer = record.session.consumer is not None
            if record.has_releases or (has_consumer and Occasion.COMMIT in self._closing_occasions):
                self._await_redeliveries(record, now)
                plan.to_finish.append(record)
            else:
                # Poll even if others are waiting, because the broker may reserve a message group or the queue for this consumer.
                may_poll = self._may_poll(demand) if self._keeps_order else demand > self.promised
                limit = self._begin_poll(record, demand, group_size, now) if has_consumer and may_poll else 0
                plan.tasks.append(Task(record, True, limit))

    def _lacks_session(self, demand: int, group_size: int) -> bool:
        """Return whether more polls could start than there are sessions that will soon be free."""
        wanted = min(math.ceil((demand - self.promised) / group_size), self._max_polls - len(self.polls))
        return wanted > sum(record.state in (FREE, FINISHING) and record not in self.polls for record in self._busy)

    def _close_consumer(self, record: SessionRecord[S], occasion: Occasion) -> None:
        if occasion in self._closing_occasions and record.session.consumer is not None:
            self._to_close.add(record)

    def _await_redeliveries(self, record: SessionRecord[S], now: float) -> None:
        if record.has_releases and (record.received > 1 or record in self._holding_redeliveries):
            earlier = self._awaited_redeliveries if now < self._awaited_until else 0
            self._awaited_redeliveries, self._awaited_until = earlier + record.received, now + REDELIVERY_TIMEOUT

    # -- events -----------------------------------------------------------------------------------------------------

    def settled(self, record: SessionRecord[S]) -> None:
        """Record that the ledger has moved a session to FINISHING."""
        self._due.append(record)

    def committed(self, record: SessionRecord[S], now: float) -> None:
        """Record the end of a task's commit. If the task has a poll, `polled` must follow."""
        self._ledger.end_transaction(record, now)
        if record in self.polls:
            self._holding_redeliveries.discard(record)
            self._ledger.begin_poll(record)
        else:
            self.finished(record)

    def finished(self, record: SessionRecord[S]) -> None:
        """Record that a session of `Plan.to_finish` is free again."""
        self._busy.discard(record)
        self._holding_redeliveries.discard(record)

    def consumer_closed(self, record: SessionRecord[S]) -> None:
        """Record that a session of `Plan.consumers_to_close` is available again."""
        self._busy.discard(record)
        self._to_close.discard(record)

    def session_opened(self) -> None:
        """Record the end of the attempt to open a session."""
        self._is_opening = False

    def polled(self, record: SessionRecord[S], arrivals: Sequence[Arrival], now: float, *, timed_out: bool) -> None:
        """Record the end of a poll, with the messages that it returned."""
        oldest_started_at = next(iter(self.polls.values())).started_at
        poll = self.polls.pop(record)
        self.promised -= poll.limit
        self._busy.discard(record)
        if timed_out:
            self._timed_out.add(record)
        if arrivals:
            self._record_group(record, arrivals, now)
            self._returned[record] = Occasion.RECEIVE_AFTER_TIMEOUT if record in self._timed_out else Occasion.RECEIVE
            self._fastest_poll = min(self._fastest_poll, now - poll.started_at)
            has_backlog = len(arrivals) == poll.limit > 1 or now - oldest_started_at < self._patience
            if has_backlog and not self._keeps_order:
                self._max_polls += 1
        else:
            self._returned[record] = Occasion.IDLENESS
            self._max_polls = max(1, min(self._max_polls - 1, len(self.polls)))
            for other in self._ledger.records:  # the broker may reserve the next messages for one of their consumers
                if other not in self._busy and other not in self._returned:
                    self._close_consumer(other, Occasion.IDLENESS)
        if self._ledger.end_poll(record, len(arrivals), now):
            self.settled(record)

    def slow_down(self) -> None:
        """Go back to one poll at a time, because a poll has failed."""
        self._max_polls = 1

    @property
    def _patience(self) -> float:
        """The age in seconds at which a poll shows that no message is waiting. It allows for the broker's distance."""
        return self._poll_interval / 4 + 2 * self._fastest_poll

    def _record_group(self, record: SessionRecord[S], arrivals: Sequence[Arrival], now: float) -> None:
        redelivered = sum(arrival.delivery_count > 1 for arrival in arrivals)
        if not redelivered:
            self._open_groups.setdefault(record, arrivals[0])
            return
        self._open_groups.pop(record, None)  # a message that has failed before gets no further company
        if self._awaited_redeliveries and now < self._awaited_until:
            self._awaited_redeliveries = max(0, self._awaited_redeliveries - redelivered)
            self._holding_redeliveries.add(record)
