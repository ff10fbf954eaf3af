"""Implements administration for the embedded broker: validates each call and runs it as a broker step. Thread-safe."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from dataclasses import fields, replace
from typing import TYPE_CHECKING, TypeVar

from jmsclient.destination import Destination, Queue, Topic, parse_destination
from jmsclient.errors import ConfigurationError, DestinationPausedError, IllegalStateError, InvalidDestinationError
from jmsclient.options import DefaultReadAhead, seconds
from jmsclient.selector import Selector, compile_selector
from jmsclient.transport.administration import (
    Administration,
    DestinationStatistics,
    ManagementResult,
    MessageHolder,
    MessageInfo,
    PendingByKind,
    QuotaPolicy,
    checked_ids,
    checked_target,
    longest_first,
)
from jmsclient.transport.contract import Outcome, Verb
from jmsclient_embedded.broker.catalogue import TEMPORARY
from jmsclient_embedded.broker.topics import TopicRoute
from jmsclient_embedded.pauses import PauseKind, refusal
from jmsclient_embedded.queues.dispatch_queue import QueueLine
from jmsclient_embedded.queues.entry import Holder, QueueEntry
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.states import MANAGEABLE, SHOWN_AS
from jmsclient_embedded.store.definitions import QuotaDefinition

if TYPE_CHECKING:
    from jmsclient_embedded.broker.core import Broker

T = TypeVar("T")
Place = str | Destination
_STUCK = {verb.value: verb for verb in Verb}
_FREED = ("retry", "release", "dead_letter", "accept")
"""The outcomes with which an owner's messages are taken from it, the usual one first."""


class EmbeddedAdministration(Administration):
    """Administration of one broker, from its own process."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    # -- looking ----------------------------------------------------------------------------------------------------

    def destinations(self) -> list[Destination]:
        return self._ask(self._broker.catalogue.destinations)

    def statistics(self, destination: Place) -> DestinationStatistics:
        where = parse_destination(destination)
        return self._ask(lambda: self._statistics(where))

    def _statistics(self, where: Destination) -> DestinationStatistics:
        found = self._broker.catalogue.existing(where)
        blocked = self._broker.admission.blocked(found)
        if isinstance(found, QueueLine):
            return replace(_of_line(found), blocked_senders=blocked)
        return replace(_of_topic(found), blocked_senders=blocked)

    def reset_statistics(self, destination: Place) -> None:
        where = parse_destination(destination)

        def reset() -> None:
            for line in self._broker.catalogue.lines(where):
                line.queue.stats.reset_high_marks()
                line.consumers_high = len(line.consumers)

        self._ask(reset)

    def messages(self, destination: Place, selector: str | None = None, state: str | None = None) -> list[MessageInfo]:
        where, selection = parse_destination(destination), compile_selector(selector)
        if state is not None and state not in SHOWN_AS:
            raise ConfigurationError(f"state={state!r}: expected one of {', '.join(SHOWN_AS)}")

        def look() -> list[MessageInfo]:
            wall = self._broker.clock.wall()
            return [
                _info(line, entry, wall)
                for line in self._broker.catalogue.lines(where)
                for entry in _everything(line)
                if (state is None or entry.shown_as == state) and _selected(entry, selection)
            ]

        return self._ask(look)

    def holders(self, destination: Place | None = None) -> list[MessageHolder]:
        where = None if destination is None else parse_destination(destination)

        def look() -> list[MessageHolder]:
            found = [
                MessageHolder(
                    owner=one.name,
                    destination=line.destination.address,
                    messages=len(one.held),
                    host=None if one.process is None else socket.gethostname(),
                    process=one.process,
                    outcomes=_FREED,
                )
                for line in self._broker.catalogue.lines(where)
                for one in line.queue.holders.values()
                if one.held
            ]
            return longest_first(found)

        return self._ask(look)

    # -- pausing ----------------------------------------------------------------------------------------------------

    def pause_production(self, destination: Place | None = None) -> bool:
        return self._pause(destination, PauseKind.PRODUCTION, paused=True)

    def resume_production(self, destination: Place | None = None) -> bool:
        return self._pause(destination, PauseKind.PRODUCTION, paused=False)

    def pause_insertion(self, destination: Place | None = None) -> bool:
        return self._pause(destination, PauseKind.INSERTION, paused=True)

    def resume_insertion(self, destination: Place | None = None) -> bool:
        return self._pause(destination, PauseKind.INSERTION, paused=False)

    def pause_consumption(self, destination: Place | None = None) -> bool:
        return self._pause(destination, PauseKind.CONSUMPTION, paused=True)

    def resume_consumption(self, destination: Place | None = None) -> bool:
        return self._pause(destination, PauseKind.CONSUMPTION, paused=False)

    def _pause(self, destination: Place | None, pause: PauseKind, *, paused: bool) -> bool:
        where = None if destination is None else parse_destination(destination)
        catalogue = self._broker.catalogue

        def change() -> bool:
            done = self._broker.pausing.change(catalogue.flags(where), catalogue.lines(where), where, pause, paused)
            for quota in catalogue.quotas_of(where):
                quota.freed()  # who waits for a topic without subscriptions hears of it from no queue
            return done

        changed = self._ask(change)
        self._ask(_nothing)  # what was called back is back when the step after that one is done
        return changed

    # -- changing messages ------------------------------------------------------------------------------------------

    def move(
        self,
        destination: Place,
        target: Place,
        selector: str | None = None,
        *,
        message_ids: Sequence[str] | None = None,
    ) -> ManagementResult:
        where, into, selection = parse_destination(destination), parse_destination(target), compile_selector(selector)
        checked_target(where, into)
        wanted = _checked_ids(message_ids)

        def move() -> ManagementResult:
            lines = self._consumption_paused(where, "move")
            goal = self._broker.catalogue.existing(into)
            assert isinstance(goal, QueueLine)
            if goal.production_paused:
                why = refusal((goal.flags, *goal.above))
                raise DestinationPausedError(f"{into.address}: {why}, so nothing can be moved into it")
            return self._take_away(lines, selection, wanted, lambda line, taken: self._broker.redirecting.move(line, goal, taken))

        return self._done(move)

    def delete(
        self, destination: Place, selector: str | None = None, *, message_ids: Sequence[str] | None = None
    ) -> ManagementResult:
        where, selection, wanted = parse_destination(destination), compile_selector(selector), _checked_ids(message_ids)
        if selection is None and wanted is None:
            raise ConfigurationError("delete: give a selector or message_ids; to delete everything, use drain")
        return self._done(
            lambda: self._take_away(self._consumption_paused(where, "delete"), selection, wanted, self._broker.discard)
        )

    def drain(self, destination: Place) -> ManagementResult:
        where = parse_destination(destination)
        return self._done(lambda: self._take_away(self._consumption_paused(where, "drain"), None, None, self._broker.discard))

    def _consumption_paused(self, where: Destination, what: str) -> list[QueueLine]:
        catalogue = self._broker.catalogue
        found, lines = catalogue.existing(where), catalogue.lines(where)
        flags = (found.flags, *found.above)
        if not any(one.consumption for one in flags):
            raise IllegalStateError(f"{what}: consumption of {where.address} is not paused; call pause_consumption first")
        if refused := refusal(flags):
            raise IllegalStateError(f"{what}: {refused} on {where.address}; resume first")
        return lines

    def _take_away(
        self,
        lines: list[QueueLine],
        selection: Selector | None,
        wanted: frozenset[str] | None,
        away: Callable[[QueueLine, list[QueueEntry]], None],
    ) -> ManagementResult:
        done: list[str | None] = []
        refused: list[tuple[str | None, str]] = []
        there: set[str | None] = set()
        for line in lines:
            named = [entry for entry in _everything(line) if wanted is None or entry.content.message_id in wanted]
            there.update(entry.content.message_id for entry in named)
            chosen = [entry for entry in named if _selected(entry, selection)]
            free = [entry for entry in chosen if entry.state in MANAGEABLE]
            free.sort(key=lambda entry: entry.sequence)  # whatever they wait for, they arrive in the order in which they were sent
            refused += [(entry.content.message_id, entry.shown_as) for entry in chosen if entry.state not in MANAGEABLE]
            if free:
                line.queue.take_away(free)
                away(line, free)
                self._broker.dispatcher.grant(line)  # the next of a unit of order may have become visible by that (IF-34)
                done += [entry.content.message_id for entry in free]
        seen = {one for one, _ in refused} | set(done)
        refused += [(one, "not selected" if one in there else "not there") for one in sorted(wanted or ()) if one not in seen]
        return ManagementResult(done=tuple(done), refused=tuple(refused))

    def recover_stuck(self, owner_or_message: str, outcome: Outcome | str = "retry") -> int:
        if not isinstance(owner_or_message, str) or not owner_or_message:
            raise ConfigurationError(f"owner_or_message={owner_or_message!r}: expected an owner's name or a message id")
        if not isinstance(outcome, Outcome):
            verb = _STUCK.get(outcome) if isinstance(outcome, str) else None
            if verb is None:
                raise ConfigurationError(f"outcome={outcome!r}: expected one of {', '.join(_STUCK)}")
            outcome = Outcome(verb=verb)
        settlement = _checked_outcome(outcome)

        def recover() -> int:
            held = [(holder, entry) for holder in self._broker.dispatcher.holders.values() for entry in holder.entries()]
            found = [pair for pair in held if owner_or_message in (pair[0].name, pair[1].content.message_id)]
            if not found:
                raise InvalidDestinationError(f"{owner_or_message!r} matches no held message and no owner of one")
            by_line = self._by_line(found)
            for holder, entry in found:
                if holder.transaction is not None:
                    line = self._broker.dispatcher.lines[holder.queue.name]
                    holder.transaction.taken_out(line, entry, accepted=settlement.verb is Verb.ACCEPT)
            for line, entries in by_line.items():
                self._broker.settling.settle_entries(line, entries, settlement)
            return len(found)

        return self._done(recover)

    def _by_line(self, found: Sequence[tuple[Holder, QueueEntry]]) -> dict[QueueLine, list[QueueEntry]]:
        by_line: dict[QueueLine, list[QueueEntry]] = {}
        for holder, entry in found:
            if holder.name.startswith("commit-"):
                raise IllegalStateError(f"message {entry.content.message_id}: its transaction is being committed")
            by_line.setdefault(self._broker.dispatcher.lines[holder.queue.name], []).append(entry)
        return by_line

    # -- making -----------------------------------------------------------------------------------------------------

    def _define(self, where: Queue | Topic, settings: dict[str, object]) -> None:
        if where.name.startswith(TEMPORARY):
            raise InvalidDestinationError(f"{where.address}: names that begin with {TEMPORARY} are reserved for the broker")
        catalogue, checked = self._broker.catalogue, _settings(settings)
        define = catalogue.define_topic if isinstance(where, Topic) else catalogue.define_queue
        self._done(lambda: define(where.name, checked))

    def create_quota(self, name: str, *, bytes_maximum: int = -1, messages_maximum: int = -1, policy: QuotaPolicy = "fifo") -> None:
        if name is None:
            raise ConfigurationError("name=None: expected the name of a quota")
        QueueSettings(quota=name)  # the checks of a name, and of the maxima below, are those of a queue
        QueueSettings(bytes_maximum=bytes_maximum, messages_maximum=messages_maximum)
        if policy not in ("fifo", "preemptive"):
            raise ConfigurationError(f"policy={policy!r}: expected 'fifo' or 'preemptive'")
        told = QuotaDefinition(bytes_maximum=bytes_maximum, messages_maximum=messages_maximum, policy=policy)
        self._done(lambda: self._broker.catalogue.define_quota(name, told))

    def delete_destination(self, destination: Place) -> None:
        where = parse_destination(destination)
        self._done(lambda: self._broker.catalogue.delete(where, self._broker.discard_all))

    # -- steps ------------------------------------------------------------------------------------------------------

    def _ask(self, step: Callable[[], T]) -> T:
        self._broker.check_alive()
        return self._broker.executor.ask(step)

    def _done(self, step: Callable[[], T]) -> T:
        """Make a step, as `_ask` does, and return when what it changed is stored."""
        result = self._ask(step)
        self._broker.flush(None)
        return result


def _nothing() -> None:
    pass


def _settings(given: dict[str, object]) -> QueueSettings:
    read_ahead = given["default_read_ahead"]
    if isinstance(read_ahead, str):
        try:
            given["default_read_ahead"] = DefaultReadAhead(read_ahead.lower())
        except ValueError:
            allowed = ", ".join(one.value for one in DefaultReadAhead)
            raise ConfigurationError(f"default_read_ahead={read_ahead!r}: expected one of {allowed}") from None
    return QueueSettings(**given)  # type: ignore[arg-type]  # checked by QueueSettings itself


def _checked_ids(message_ids: Sequence[str] | None) -> frozenset[str] | None:
    ids = checked_ids(message_ids)
    return None if ids is None else frozenset(ids)


def _checked_outcome(outcome: Outcome) -> Outcome:
    if not isinstance(outcome.verb, Verb):
        raise ConfigurationError(f"verb={outcome.verb!r}: expected a Verb")
    try:
        seconds("delay", outcome.delay)
    except ConfigurationError as error:
        raise ConfigurationError(f"outcome={outcome!r}: {error}") from error
    return outcome


def _selected(entry: QueueEntry, selection: Selector | None) -> bool:
    return selection is None or selection(entry.content, entry.count + 1)


def _everything(line: QueueLine) -> list[QueueEntry]:
    held = [entry for holder in line.queue.holders.values() for entry in holder.entries()]
    return [*line.queue.unheld(), *held]


def _info(line: QueueLine, entry: QueueEntry, wall: float) -> MessageInfo:
    sent = entry.content.header("timestamp")
    handed_over = entry.delivery is not None and entry.delivery.handed_over
    return MessageInfo(
        message_id=entry.content.message_id,
        destination=line.destination.address,
        state=entry.shown_as,
        owner=None if entry.owner is None else entry.owner.name,
        age=0.0 if sent is None else max(0.0, wall - sent),
        delivery_count=entry.count + int(handed_over),
        priority=entry.priority,
        persistent=entry.persistent,
        size=entry.size,
    )


def _of_line(line: QueueLine) -> DestinationStatistics:
    flags = (line.flags, *line.above)
    return replace(
        line.queue.statistics(),
        consumers_current=len(line.consumers),
        consumers_high=line.consumers_high,
        consumers_total=line.consumers_total,
        production_paused=any(one.production for one in flags),
        insertion_paused=any(one.insertion for one in flags),
        consumption_paused=any(one.consumption for one in flags),
    )


def _of_topic(topic: TopicRoute) -> DestinationStatistics:
    """The sum over its subscriptions: what each has is counted there; the flags are the topic's."""
    parts = [_of_line(line) for line in topic.lines]
    flags = (topic.flags, *topic.above)
    sums: dict[str, int] = {
        one.name: sum(getattr(part, one.name) for part in parts)
        for one in fields(DestinationStatistics)
        if one.name not in ("pending_by_kind", "production_paused", "insertion_paused", "consumption_paused")
    }
    kinds = {one.name: sum(getattr(part.pending_by_kind, one.name) for part in parts) for one in fields(PendingByKind)}
    return DestinationStatistics(
        **sums,
        pending_by_kind=PendingByKind(**kinds),
        production_paused=any(one.production for one in flags),
        insertion_paused=any(one.insertion for one in flags),
        consumption_paused=any(one.consumption for one in flags),
    )
