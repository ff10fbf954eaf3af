"""Tracks messages from when they leave the buffer until they are acknowledged, released or committed.

Settlements are batched and sent once per loop iteration.

Requires the pipeline lock. Rules: TR-39, TR-45, TR-53, TR-66.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from jmsclient.errors import JmsClientError
from jmsclient.events import emit, wanted
from jmsclient.history.contract import DocumentHistory
from jmsclient.history.entries import Command, Entry, Reply
from jmsclient.history.owner import is_dead
from jmsclient.instrumentation import instruments
from jmsclient.jms.receiving.failure_tracker import FailureTracker
from jmsclient.prefetch.intake import Intake
from jmsclient.transport.contract import ACCEPT, RELEASE, Arrival, Outcome, Peer, Verb
from jmsclient.trigger.state.call_record import RECORDED
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.demand import DRAIN_TIMEOUT, Demand
from jmsclient.trigger.state.history_client import LAST_WORD, unclaimed_completion
from jmsclient.trigger.state.lane_group import Awaited
from jmsclient.trigger.state.work_item import WorkItem, is_usable_id

FLUSH_TIMEOUT = 5.0
_MEASURED = frozenset({"new", "duplicate", "in_doubt", "completed", "retrying", "handler_failed"})
"""The events that become metrics by destination."""
QUIET = logging.DEBUG
"""The level of what happens to every message: for a journal, not for a log."""


class Unseen:
    """Remembers a lane's messages that no handler had seen when the connection was lost (TR-53).

    Some brokers count them as delivered, which would make them In Doubt if the history is new or has lost data. The backend's
    thread calls `lost`, the pipeline's `explains`. `history` is None if the trigger can run without one; `explains` then
    returns False.
    """

    def __init__(self, trigger: str, history: DocumentHistory | None) -> None:
        self._trigger = trigger
        self._history = history
        self._loss: object = None  # when the history had last lost something, as it said then
        self._ids: frozenset[str | None] = frozenset()  # of the messages, replaced whole: two losses raise a count twice

    def lost(self, arrivals: Sequence[Arrival]) -> None:
        """The link that brought these is lost. They were kept, and no handler had them."""
        if self._history is not None:
            self._loss = self._history.lost_at(self._trigger)
            self._ids = frozenset(one.content.message_id for one in arrivals if one.delivery_count == 1 and not one.count_derived)

    def explains(self, arrival: Arrival) -> bool:
        """This is the second delivery of one of them, and the history has lost nothing since."""
        message_id = arrival.content.message_id
        if self._history is None or message_id is None or message_id not in self._ids or arrival.delivery_count != 2:
            return False
        return is_usable_id(message_id) and self._loss is not None and self._loss == self._history.lost_at(self._trigger)


class InFlight:
    """Tracks the running messages of one lane, and completes and settles them."""

    def __init__(
        self,
        context: TriggerContext,
        intake: Intake,
        unseen: Unseen,
        *,
        awaited: Awaited,
        peer: Callable[[], Peer],
        flush: Callable[[float | None], None],
        commit: Callable[[], None] | None,
        is_handler_running: Callable[[], bool],
    ) -> None:
        """`awaited` tracks the copies that wait for a message, in any lane (TR-67). `flush` waits until the broker has processed
        the settlements. In a transacted lane, `commit` commits the messages that were accepted without a handler. That waits while
        `is_handler_running`, because it would commit part of the handler's transaction too (TR-37)."""
        self._context = context
        self.intake = intake
        declaration = context.declaration
        self.unseen = unseen
        self.demand = Demand(context, intake)
        self.failures = FailureTracker()
        self.running: dict[int, WorkItem] = {}
        self.finished = 0
        """Messages whose handlers have ended, and are not tried again in place."""
        self.awaited = awaited
        self.stopping = False
        """The trigger stops: no new message is run any more."""
        self.detached = False
        """The receiver is closed and the provider has everything back; what still runs is only recorded (TR-61)."""
        self.flush = flush
        self.replacing = 0
        """Messages that are being replaced by a copy on their own queue. The copy can arrive before its confirmation."""
        self.heard = wanted("trigger", QUIET)
        """Somebody listens to what happens to every message; looked at once a turn."""
        self.hears_duplicates = wanted("trigger", logging.INFO)
        self.heads_back: list[Arrival] = []
        """Messages that go back with this turn, to come again: what has to wait behind them must not be run before."""
        self._order_key, self._serial = declaration.order_key, declaration.serial
        self.key_of = declaration.order_key_function()
        self._peer = peer
        self._commit = commit
        self._is_handler_running = is_handler_running
        self._accepted: list[Arrival] = []
        self._untold: list[WorkItem] = []
        self._others: list[tuple[Arrival, Outcome]] = []
        self._afterwards: list[tuple[WorkItem, Command]] = []

    # -- who has it -------------------------------------------------------------------------------------------------

    def keep(self, work: WorkItem) -> None:
        """The message is in flight from here on."""
        self.running[id(work)] = work

    def drop(self, work: WorkItem) -> None:
        """The message is not in flight any more; whoever calls this puts it somewhere else."""
        self.running.pop(id(work), None)

    def copy_on_its_way(self, work: WorkItem) -> bool:
        """Another delivery of the same message is being dead-lettered: its copy is on its way, or was sent and the delivery is
        about to be settled."""
        return any(one.copying and one.id == work.id and one.source == work.source for one in self.running.values())

    # -- the order (TR-62, TR-71) -----------------------------------------------------------------------------------

    def in_order(self, arrival: Arrival) -> bool:
        """Others have to wait behind this message."""
        return self._serial or (self._order_key is not None and self.key_of(arrival) is not None)

    # -- how it leaves ----------------------------------------------------------------------------------------------

    def accept(self, work: WorkItem) -> None:
        self.drop(work)
        if self.awaited.told:
            self._has_left(work)
        if self.detached:
            text = "finished after its trigger was disabled, too late to acknowledge; the broker will redeliver it"
            self.tell("stale_acknowledge", work, logging.WARNING, text)
            return
        self._accepted.append(work.arrival)
        if self.heard:
            self._untold.append(work)

    def accept_all(self, works: Sequence[WorkItem]) -> None:
        if self.heard or self.detached or self.awaited.told:
            for work in works:
                self.accept(work)
            return
        running = self.running
        for work in works:
            running.pop(id(work), None)
        if self.awaited.told:  # somebody has begun to wait before they left
            for work in works:
                self._has_left(work)
        self._accepted += [work.arrival for work in works]

    def forget(self, work: WorkItem) -> None:
        """Whatever became of the message, the provider knows already, for the handler's transaction took it."""
        self.drop(work)
        if self.awaited.told:
            self._has_left(work)
        self.intake.settle([work.arrival], ACCEPT)

    def give_back(self, work: WorkItem, outcome: Outcome, *, then: Command | None = None) -> None:
        """Have the provider deliver the message again. One that no handler saw goes back uncounted, whatever `outcome` says of
        retrying. `then`: what the history is told as soon as the provider has the message."""
        self.drop(work)
        if self.awaited.told:
            self._has_left(work)
        if (
            work.arrival.settled and not self._context.declaration.transacted
        ):  # taken, or pre-settled: the provider has forgotten it (IF-39)
            text = f"is lost ({outcome.reason or 'its trigger is stopping'}): read ahead had already acknowledged it"
            self.tell(
                "taken_message_gone",
                work,
                logging.ERROR,
                text,
                reason=outcome.reason,
                destination=self._context.declaration.destination.address,
            )
        unseen = outcome.verb is Verb.RETRY and not work.arrival.handed_over
        outcome = RELEASE if unseen else outcome
        self.leave(work.arrival, outcome, head=outcome.verb is not Verb.DEAD_LETTER and work.parked is None)
        if then is not None and not self.detached:
            self._afterwards.append((work, then))
        started = work.arrival.handed_over
        self.tell(
            "given_back",
            work,
            QUIET,
            "is returned to the broker",
            outcome=outcome.verb.value,
            reason=outcome.reason,
            started=started,
        )

    def leave(self, arrival: Arrival, outcome: Outcome, *, head: bool = False) -> None:
        """Settle this with the turn. `head`: the message comes again, and what has to wait behind it has to come after it."""
        if self.detached:
            return
        if head and self.in_order(arrival):
            self.heads_back.append(arrival)
        self._others.append((arrival, outcome))

    def _has_left(self, work: WorkItem) -> None:
        """Copies of this message need not wait any longer."""
        self.awaited.has_left((work.id, work.source))

    def settle(self) -> None:
        """All accepts of this turn in one call; the rest one by one."""
        if self.detached:  # the provider has back what was accepted while a handler had the session
            self._accepted, self._untold = [], []
        if self._accepted and (self._commit is None or not self._is_handler_running()):
            accepted, self._accepted = self._accepted, []
            fresh = self._commit is not None and any(not arrival.settled for arrival in accepted)
            if instruments.tracer is not None:
                self._trace(accepted, ACCEPT)
            self.intake.settle(accepted, ACCEPT)
            if fresh and self._commit is not None:
                self._commit()
            untold, self._untold = self._untold, []
            for work in untold:
                self.tell("acknowledged", work, QUIET, "is acknowledged")
        if self._others:
            others, self._others = self._others, []
            heads, self.heads_back = self.heads_back, []
            with self._keeping_order(heads) if heads else nullcontext():
                for arrival, outcome in others:
                    self._trace([arrival], outcome)
                    self.intake.settle([arrival], outcome)
        if self._afterwards:
            self._tell_afterwards()

    @contextmanager
    def _keeping_order(self, heads: Sequence[Arrival]) -> Iterator[None]:
        """Have `heads`, which the block releases, redelivered before the messages that wait behind them (TR-62, TR-71).

        Those messages are released too, or they would run first: the whole buffer of a serial trigger, otherwise the messages
        with the same keys. Fetching resumes only after the broker has requeued them all.
        """
        intake, clock, was_fetching = self.intake, self._context.clock, self.intake.running
        keys = {self.key_of(head) for head in heads}
        behind = None if self._serial else lambda arrival: self.key_of(arrival) in keys
        self.demand.withdraw()
        yield
        with suppress(JmsClientError):  # only the order is lost then
            intake.release_buffered(behind)
            self.flush(clock.monotonic() + DRAIN_TIMEOUT)
            if intake.release_buffered(behind):  # some brokers cannot report the messages in transit
                self.flush(clock.monotonic() + DRAIN_TIMEOUT)
        if was_fetching:
            intake.start()
            intake.request_window()

    def accept_now(self, work: WorkItem) -> None:
        """Acknowledge the message, and wait until the provider has processed that."""
        self.accept(work)
        self.settle()
        with suppress(JmsClientError):
            self.flush(self._context.clock.monotonic() + FLUSH_TIMEOUT)

    def _trace(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if (tracer := instruments.tracer) is not None:
            tracer.settling(self._peer(), self._context.declaration.destination, arrivals, outcome)

    def _tell_afterwards(self) -> None:
        """What the history may know only when the provider has carried out what was settled. Where the link is lost before that, it
        is not told: the message comes again, or its dead letter does."""
        afterwards, self._afterwards = self._afterwards, []
        assert self._context.history is not None
        with suppress(JmsClientError):
            self.flush(self._context.clock.monotonic() + FLUSH_TIMEOUT)
            for work, command in afterwards:
                later = partial(self._context.history.note, command)  # when the history answers again; no stop waits for that
                self._context.history.add(command, work, lambda work, reply: None, later)

    # -- what the history is told before it leaves --------------------------------------------------------------------

    def owner_died(self, entry: Entry) -> bool:
        """The process that runs the message is known to be dead, and its lease does not end soon by itself (TR-69)."""
        return entry.lease_left > LAST_WORD and is_dead(entry.owner)

    def complete(self, work: WorkItem, outcome: str) -> None:
        """Write `completed`, then accept. Without a claim there is nothing to write."""
        work.renew_at = None
        work.outcome = outcome
        if work.call.state is RECORDED:
            self._finished(work, recorded=True)
            return
        if not work.claimed and self._context.declaration.outbox and work.outgoing and self._context.history is not None:
            self._context.history.add(unclaimed_completion(self._context.declaration, work), work, self._completed)
            return
        if not work.claimed:
            if work.unrecorded and self._context.history is not None and work.id is not None:  # so that a later copy is a Duplicate
                self._context.history.note(self._context.commands.complete(work, outcome), work)
            self._finished(work, recorded=False)
            return
        assert self._context.history is not None
        self._context.history.add(self._context.commands.complete(work, outcome), work, self._completed)

    def complete_all(self, works: Sequence[WorkItem]) -> None:
        """Handlers have ended well: `complete` for each, those that are alike together."""
        alike: list[WorkItem] = []
        for work in works:
            if work.call.state is RECORDED or not work.claimed:
                self.complete(work, "done")
                continue
            work.renew_at = None
            if alike and work.source != alike[0].source:
                self._complete_alike(alike)
                alike = []
            alike.append(work)
        if alike:
            self._complete_alike(alike)

    def _complete_alike(self, works: Sequence[WorkItem]) -> None:
        assert self._context.history is not None
        self._context.history.add_all(self._context.commands.completions(works, "done"), works, self._all_completed)

    def _all_completed(self, works: Sequence[WorkItem], replies: Sequence[Reply]) -> None:
        if self.heard or [reply for reply in replies if reply.lease_lost]:
            for work, reply in zip(works, replies, strict=True):
                self._completed(work, reply)
            return
        self._context.counters.completed += len(works)
        self._wake_relay()
        self.accept_all(works)

    def _completed(self, work: WorkItem, reply: Reply) -> None:
        if reply.lease_lost:
            self.lease_lost(work)
        else:
            self._finished(work, recorded=True)

    def _finished(self, work: WorkItem, *, recorded: bool) -> None:
        self._context.counters.completed += 1
        if work.call.outgoing:
            self._wake_relay()
        if self.heard:
            seconds = round(self._context.clock.monotonic() - work.started, 6) if work.started else None
            self.tell("completed", work, QUIET, "is completed", outcome=work.outcome, recorded=recorded, seconds=seconds)
        self.accept(work)

    def _wake_relay(self) -> None:
        if (relay := self._context.declaration.relay) is not None:
            relay.wake()

    def lease_lost(self, work: WorkItem) -> None:
        """Another owner holds the entry: nothing is acknowledged, and the message goes back (TR-39, TR-66)."""
        self._context.counters.lease_lost += 1
        self.tell("lease_lost", work, logging.ERROR, "lost its lease to another worker and is released to the broker")
        self.give_back(work, Outcome(verb=Verb.RETRY, reason="lease_lost"))

    # -- telling ----------------------------------------------------------------------------------------------------

    def tell(
        self,
        name: str,
        work: WorkItem,
        level: int,
        text: str,
        *,
        error: BaseException | None = None,
        answer: str | None = None,
        by: str | None = None,
        **more: Any,
    ) -> None:
        """Emit an event about a message. `text` goes on after "message ID", `more` are further fields."""
        if wanted("trigger", level):
            if name in _MEASURED and self._context.declaration.join is None:
                more["destination"] = self._context.declaration.destination.address
            if name in ("retrying", "handler_failed") and work.started:
                more["seconds"] = round(self._context.clock.monotonic() - work.started, 6)
            emit(
                "trigger",
                name,
                f"trigger {self._context.declaration.name!r}: message {work.id or work.message.message_id} {text}",
                level=level,
                trigger=self._context.declaration.name,
                message_id=work.message.message_id,
                id=work.id,
                delivery_count=work.arrival.delivery_count,
                attempt=work.attempt,
                error_type=type(error).__name__ if error else None,
                exception=error if level >= logging.ERROR else None,
                answer=answer,
                by=by,
                **more,
            )
