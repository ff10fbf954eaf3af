"""Polls the history for parked messages with a decision, and feeds them into the pipeline.

Each message becomes an arrival with its parked id, and is then claimed, run, retried and completed like any other. Settling the
arrival does not remove the message from the history: until it is completed, any worker's next poll finds it again. If the messages
of a batch were parked with unconfirmed sends, those sends are repeated in the batch's order, even across workers.

Requires the pipeline lock. Rules: TR-34.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress

from jmsclient.destination import display_name
from jmsclient.errors import HistoryUnavailableError, MessageFormatError
from jmsclient.events import emit
from jmsclient.history.contract import DocumentHistory, ParkedMessage
from jmsclient.message import Content
from jmsclient.message.envelope import decode
from jmsclient.transport.contract import Arrival, Outcome, Receiver
from jmsclient.trigger.declaration.joins import SET_SOURCE, SetContent
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.parked_sends import has_sends_pending, predecessor_of

POLL_INTERVAL = 5.0
POLL_LIMIT = 100
Key = tuple[str, str]
"""The id and source of a parked message."""


class DecidedCopies(Receiver):
    """Holds parked copies with a decision until a handler is free. Each arrival's `tag` is its `ParkedMessage`."""

    def __init__(self, context: TriggerContext, in_flight: InFlight, *, polls: bool, can_commit: Callable[[], bool]) -> None:
        """Create an empty collection. `polls` is whether this lane polls the history, which only one lane of a trigger does.

        A transacted lane leaves the copies to other processes while `can_commit` returns False.
        """
        self._can_commit = can_commit
        self._in_flight = in_flight
        self._declaration = context.declaration
        self._history = context.declaration.history if polls else None
        self._poll_at = 0.0
        self._waiting: list[ParkedMessage] = []
        self._active: set[Key] = set()
        self._predecessors: dict[Key, Key] = {}
        self._pending: set[Key] = set()
        """The keys of the parked copies that have a decision and are not completed yet, whichever worker processes them."""
        self._blocked = False
        self.is_watched = False
        """Whether another thread checks the history regularly, so that an idle lane needs no timer. Any thread may set it."""

    def __bool__(self) -> bool:
        """Return whether a decided copy is waiting for a handler, and is not known to be blocked by an earlier message."""
        return bool(self._waiting) and not self._blocked

    @property
    def sends_in_order(self) -> bool:
        """Whether this lane is resending a parked batch's outgoing messages, which the sends of a new call must not overtake."""
        return bool(self._active) and any(not self._active.isdisjoint(pair) for pair in self._predecessors.items())

    def tick(self, now: float) -> None:
        """Poll for decided copies if a poll is due.

        The polled copies replace the copies that are waiting for a handler, so that no waiting copy becomes stale.
        """
        self._blocked = False
        if self._history is None or now < self._poll_at or self._in_flight.stopping:
            return
        self._poll_at = now + POLL_INTERVAL
        try:
            decided = self._poll(self._history) if self._can_commit() else []
        except HistoryUnavailableError:  # the next history exchange detects and reports the outage
            return
        self._waiting = [parked for parked in decided if (parked.id, parked.source) not in self._active]
        self._pending = {(parked.id, parked.source) for parked in decided} | self._active
        self._predecessors = {(parked.id, parked.source): key for parked in decided if (key := predecessor_of(parked)) is not None}

    def _poll(self, history: DocumentHistory) -> list[ParkedMessage]:
        """List the parked copies that have a decision.

        Double the query's limit while every listed copy has to wait for an earlier message of its batch.
        """
        limit = POLL_LIMIT
        while len(decided := history.decided(self._declaration.name, limit=limit)) == limit and all(map(predecessor_of, decided)):
            limit *= 2
        return decided

    def poll_now(self) -> None:
        """Poll in the next loop iteration, because a parked message may have a new decision."""
        self._poll_at = 0.0

    def deadlines(self) -> list[float]:
        if self.is_watched and not self._pending:
            return []
        return [] if self._history is None or self._in_flight.stopping else [self._poll_at]

    def take(self, limit: int, may_run: Callable[[Arrival], bool] | None = None) -> list[Arrival]:
        """Return up to `limit` decided copies, oldest first. Copies that `may_run` rejects wait for a later iteration."""
        taken: list[Arrival] = []
        blocked: list[ParkedMessage] = []
        while self._waiting and len(taken) < limit:
            parked = self._waiting.pop(0)
            if self._waits_for_predecessor(parked):
                blocked.append(parked)
                continue
            arrival = self._arrival(parked)
            if arrival is None:
                continue
            if may_run is None or may_run(arrival):
                taken.append(arrival)
            else:
                self._active.discard((parked.id, parked.source))
                blocked.append(parked)
        self._blocked = bool(blocked) and not self._waiting
        self._waiting = blocked + self._waiting
        return taken

    def _waits_for_predecessor(self, parked: ParkedMessage) -> bool:
        """Return whether the parked message's stored sends have to wait for those of the previous message of its batch."""
        predecessor = self._predecessors.get((parked.id, parked.source))
        if predecessor is None or self._history is None:
            return False
        if predecessor not in self._pending:
            with suppress(HistoryUnavailableError):  # the parked message waits for the next poll
                if not has_sends_pending(self._history.lookup_many(self._declaration.name, [predecessor])[0]):
                    return False
            self._pending.add(predecessor)
        return True

    def _arrival(self, parked: ParkedMessage) -> Arrival | None:
        self._active.add((parked.id, parked.source))
        content: Content
        try:
            is_set = parked.source == SET_SOURCE
            content = SetContent(parked.id, parked.envelope) if is_set else decode(parked.envelope)
        except MessageFormatError as error:  # the key stays in `_active`, so the error is logged only once
            name = self._declaration.name
            text = f"trigger {display_name(name)!r}: the parked copy of {parked.id!r} cannot be read: {error}"
            emit("trigger", "parked_unreadable", text, level=logging.ERROR, trigger=name, id=parked.id)
            return None
        persistent = content.header("persistent") is not False
        size = len(parked.envelope)
        return Arrival(self, parked, content, delivery_count=parked.delivery_count, persistent=persistent, size=size)

    # -- the `Receiver` interface -------------------------------------------------------------------------------------

    def request(self, count: int) -> None:
        """Do nothing, because `tick` polls for parked messages."""

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        """Record that this lane no longer processes these parked messages.

        The next poll finds them again unless they were completed.
        """
        for arrival in arrivals:
            arrival.settled = True
            key = arrival.tag.id, arrival.tag.source
            self._active.discard(key)
            self._pending.discard(key)
        self._blocked = False

    def close(self, deadline: float | None) -> None:
        """Do nothing, because this receiver has no link to close."""
