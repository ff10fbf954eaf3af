"""Implements administration for the embedded broker: validates each call and runs it as a broker step. Thread-safe."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from dataclasses import fields, replace
from typing import TYPE_CHECKING, TypeVar

from jmsclient.destination import Destination, Queue, Topic, display_name, parse_destination
from jmsclient.errors import ConfigurationError, DestinationPausedError, IllegalStateError, InvalidDestinationError
from jmsclient.options import DefaultReadAhead, check_seconds
from jmsclient.selector import Selector, compile_selector
from jmsclient.transport.administration import (
    Administration,
    DestinationStatistics,
    ManagementResult,
    MessageHolder,
    MessageInfo,
    PendingByKind,
    QuotaPolicy,
    SubscriptionInfo,
    checked_ids,
    checked_target,
    oldest_first,
)
from jmsclient.transport.contract import Outcome, Verb
from jmsclient_embedded.broker.catalogue import TEMPORARY_PREFIX
from jmsclient_embedded.broker.topics import TopicRoute
from jmsclient_embedded.pauses import PauseKind, describe_send_pauses
from jmsclient_embedded.queues.dispatch_queue import DispatchQueue
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.states import MANAGEABLE, STATE_NAMES
from jmsclient_embedded.store.definitions import QuotaDefinition

if TYPE_CHECKING:
    from jmsclient_embedded.broker.core import Broker

T = TypeVar("T")
DestinationLike = str | Destination
_VERBS = {verb.value: verb for verb in Verb}
_RECOVERY_OUTCOMES = ("retry", "release", "dead_letter", "accept")
"""The outcomes that `recover_stuck` offers for held messages. The first is the default."""


class EmbeddedAdministration(Administration):
    """Administers a broker that runs in this process."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    # -- queries ---------------------------------------------------------------------------------------------------------

    def destinations(self) -> list[Destination]:
        return self._call(self._broker.catalogue.destinations)

    def statistics(self, destination: DestinationLike) -> DestinationStatistics:
        resolved = parse_destination(destination)
        return self._call(lambda: self._statistics(resolved))

    def _statistics(self, resolved: Destination) -> DestinationStatistics:
        route = self._broker.catalogue.existing(resolved)
        blocked = self._broker.admission.count_blocked(route)
        if isinstance(route, DispatchQueue):
            return replace(_queue_statistics(route), blocked_senders=blocked)
        return replace(_topic_statistics(route), blocked_senders=blocked)

    def subscriptions(self, name: str | None = None) -> list[SubscriptionInfo]:
        def list_subscriptions() -> list[SubscriptionInfo]:
            return [
                SubscriptionInfo(
                    name=subscription.definition.name,
                    client_id=subscription.definition.client_id,
                    topic=subscription.topic.destination.address,
                    statistics=_queue_statistics(subscription.dispatch_queue),
                )
                for subscription in self._broker.topics.subscriptions.values()
                if subscription.durable and not subscription.ending and name in (None, subscription.definition.name)
            ]

        return self._call(list_subscriptions)

    def reset_statistics(self, destination: DestinationLike) -> None:
        resolved = parse_destination(destination)

        def reset() -> None:
            for dispatch_queue in self._broker.catalogue.queues_of(resolved):
                dispatch_queue.queue.stats.reset_high_marks()
                dispatch_queue.consumers_high = len(dispatch_queue.consumers)

        self._call(reset)

    def messages(self, destination: DestinationLike, selector: str | None = None, state: str | None = None) -> list[MessageInfo]:
        resolved = parse_destination(destination)
        selection = compile_selector(selector)
        if state is not None and state not in STATE_NAMES:
            raise ConfigurationError(f"state={state!r}: expected one of {', '.join(STATE_NAMES)}")

        def list_messages() -> list[MessageInfo]:
            wall = self._broker.clock.wall()
            return [
                _message_info(dispatch_queue, entry, wall)
                for dispatch_queue in self._broker.catalogue.queues_of(resolved)
                for entry in _all_entries(dispatch_queue)
                if (state is None or entry.state_name == state) and _matches(entry, selection)
            ]

        return self._call(list_messages)

    def holders(self, destination: DestinationLike | None = None) -> list[MessageHolder]:
        resolved = None if destination is None else parse_destination(destination)

        def list_holders() -> list[MessageHolder]:
            result = [
                MessageHolder(
                    owner=owner.name,
                    destination=dispatch_queue.destination.address,
                    messages=len(owner.held),
                    host=None if owner.process is None else socket.gethostname(),
                    process=owner.process,
                    outcomes=_RECOVERY_OUTCOMES,
                )
                for dispatch_queue in self._broker.catalogue.queues_of(resolved)
                for owner in dispatch_queue.queue.owners.values()
                if owner.held
            ]
            return oldest_first(result)

        return self._call(list_holders)

    # -- pausing ----------------------------------------------------------------------------------------------------

    def pause_production(self, destination: DestinationLike | None = None) -> bool:
        return self._pause(destination, PauseKind.PRODUCTION, paused=True)

    def resume_production(self, destination: DestinationLike | None = None) -> bool:
        return self._pause(destination, PauseKind.PRODUCTION, paused=False)

    def pause_insertion(self, destination: DestinationLike | None = None) -> bool:
        return self._pause(destination, PauseKind.INSERTION, paused=True)

    def resume_insertion(self, destination: DestinationLike | None = None) -> bool:
        return self._pause(destination, PauseKind.INSERTION, paused=False)

    def pause_consumption(self, destination: DestinationLike | None = None) -> bool:
        return self._pause(destination, PauseKind.CONSUMPTION, paused=True)

    def resume_consumption(self, destination: DestinationLike | None = None) -> bool:
        return self._pause(destination, PauseKind.CONSUMPTION, paused=False)

    def _pause(self, destination: DestinationLike | None, pause: PauseKind, *, paused: bool) -> bool:
        resolved = None if destination is None else parse_destination(destination)
        catalogue = self._broker.catalogue

        def change() -> bool:
            was_changed = self._broker.pause_control.change(
                catalogue.flags(resolved), catalogue.queues_of(resolved), resolved, pause, paused
            )
            for quota in catalogue.quotas_of(resolved):
                quota.notify_capacity()  # a topic without subscriptions has no queue that would wake its blocked sends
            return was_changed

        changed = self._call(change)
        # Run an empty broker step, to wait until the messages that the pause has recalled are back on their queue.
        self._call(_noop)
        return changed

    # -- changing messages ------------------------------------------------------------------------------------------

    def move(
        self,
        destination: DestinationLike,
        target: DestinationLike,
        selector: str | None = None,
        *,
        message_ids: Sequence[str] | None = None,
    ) -> ManagementResult:
        resolved = parse_destination(destination)
        target_destination = parse_destination(target)
        selection = compile_selector(selector)
        checked_target(resolved, target_destination)
        ids = _checked_ids(message_ids)

        def move() -> ManagementResult:
            dispatch_queues = self._require_consumption_paused(resolved, "move")
            target_queue = self._broker.catalogue.existing(target_destination)
            assert isinstance(target_queue, DispatchQueue)
            if target_queue.production_paused:
                reason = describe_send_pauses((target_queue.flags, *target_queue.inherited_pauses))
                raise DestinationPausedError(f"{display_name(target_destination)}: {reason}, so nothing can be moved into it")
            return self._remove_messages(
                dispatch_queues,
                selection,
                ids,
                lambda dispatch_queue, taken: self._broker.dead_letter_router.move(dispatch_queue, target_queue, taken),
            )

        return self._call_and_flush(move)

    def delete(
        self, destination: DestinationLike, selector: str | None = None, *, message_ids: Sequence[str] | None = None
    ) -> ManagementResult:
        resolved = parse_destination(destination)
        selection = compile_selector(selector)
        ids = _checked_ids(message_ids)
        if selection is None and ids is None:
            raise ConfigurationError("delete: give a selector or message_ids; to delete everything, use drain")
        return self._call_and_flush(
            lambda: self._remove_messages(
                self._require_consumption_paused(resolved, "delete"), selection, ids, self._broker.discard
            )
        )

    def drain(self, destination: DestinationLike) -> ManagementResult:
        resolved = parse_destination(destination)
        return self._call_and_flush(
            lambda: self._remove_messages(self._require_consumption_paused(resolved, "drain"), None, None, self._broker.discard)
        )

    def _require_consumption_paused(self, resolved: Destination, operation: str) -> list[DispatchQueue]:
        catalogue = self._broker.catalogue
        route = catalogue.existing(resolved)
        dispatch_queues = catalogue.queues_of(resolved)
        flags = (route.flags, *route.inherited_pauses)
        if not any(pauses.consumption for pauses in flags):
            raise IllegalStateError(
                f"{operation}: consumption of {display_name(resolved)} is not paused; call pause_consumption first"
            )
        if refused := describe_send_pauses(flags):
            raise IllegalStateError(f"{operation}: {refused} on {display_name(resolved)}; resume first")
        return dispatch_queues

    def _remove_messages(
        self,
        dispatch_queues: list[DispatchQueue],
        selection: Selector | None,
        ids: frozenset[str] | None,
        dispose: Callable[[DispatchQueue, list[QueueEntry]], None],
    ) -> ManagementResult:
        done: list[str | None] = []
        refused: list[tuple[str | None, str]] = []
        present_ids: set[str | None] = set()
        for dispatch_queue in dispatch_queues:
            candidates = [entry for entry in _all_entries(dispatch_queue) if ids is None or entry.content.message_id in ids]
            present_ids.update(entry.content.message_id for entry in candidates)
            matching = [entry for entry in candidates if _matches(entry, selection)]
            removable = [entry for entry in matching if entry.state in MANAGEABLE]
            removable.sort(key=lambda entry: entry.sequence)  # keep the messages in send order, whatever their states
            refused += [(entry.content.message_id, entry.state_name) for entry in matching if entry.state not in MANAGEABLE]
            if removable:
                dispatch_queue.queue.remove(removable)
                dispose(dispatch_queue, removable)
                self._broker.dispatcher.dispatch(dispatch_queue)  # The next message in a unit of order may now be visible (IF-34).
                done += [entry.content.message_id for entry in removable]
        reported_ids = {message_id for message_id, _ in refused} | set(done)
        refused += [
            (message_id, "not selected" if message_id in present_ids else "not there")
            for message_id in sorted(ids or ())
            if message_id not in reported_ids
        ]
        return ManagementResult(done=tuple(done), refused=tuple(refused))

    def recover_stuck(self, owner_or_message: str, outcome: Outcome | str = "retry") -> int:
        if not isinstance(owner_or_message, str) or not owner_or_message:
            raise ConfigurationError(f"owner_or_message={owner_or_message!r}: expected an owner's name or a message id")
        if not isinstance(outcome, Outcome):
            verb = _VERBS.get(outcome) if isinstance(outcome, str) else None
            if verb is None:
                raise ConfigurationError(f"outcome={outcome!r}: expected one of {', '.join(_VERBS)}")
            outcome = Outcome(verb=verb)
        settlement = _checked_outcome(outcome)

        def recover() -> int:
            held = [(owner, entry) for owner in self._broker.dispatcher.owners.values() for entry in owner.entries()]
            matches = [pair for pair in held if owner_or_message in (pair[0].name, pair[1].content.message_id)]
            if not matches:
                raise InvalidDestinationError(f"{owner_or_message!r} matches no held message and no owner of one")
            by_queue = self._group_by_queue(matches)
            for owner, entry in matches:
                if owner.transaction is not None:
                    dispatch_queue = self._broker.dispatcher.queues[owner.queue.name]
                    owner.transaction.on_external_settlement(dispatch_queue, entry, accepted=settlement.verb is Verb.ACCEPT)
            for dispatch_queue, entries in by_queue.items():
                self._broker.settler.settle_entries(dispatch_queue, entries, settlement)
            return len(matches)

        return self._call_and_flush(recover)

    def _group_by_queue(self, matches: Sequence[tuple[MessageOwner, QueueEntry]]) -> dict[DispatchQueue, list[QueueEntry]]:
        by_queue: dict[DispatchQueue, list[QueueEntry]] = {}
        for owner, entry in matches:
            if owner.name.startswith("commit-"):
                raise IllegalStateError(f"message {entry.content.message_id}: its transaction is being committed")
            by_queue.setdefault(self._broker.dispatcher.queues[owner.queue.name], []).append(entry)
        return by_queue

    # -- creating and deleting -------------------------------------------------------------------------------------------

    def _define(self, resolved: Queue | Topic, settings: dict[str, object]) -> None:
        if resolved.name.startswith(TEMPORARY_PREFIX):
            raise InvalidDestinationError(
                f"{display_name(resolved)}: names that begin with {TEMPORARY_PREFIX} are reserved for the broker"
            )
        catalogue = self._broker.catalogue
        queue_settings = _settings(settings)
        define = catalogue.define_topic if isinstance(resolved, Topic) else catalogue.define_queue
        self._call_and_flush(lambda: define(resolved.name, queue_settings))

    def create_quota(self, name: str, *, bytes_maximum: int = -1, messages_maximum: int = -1, policy: QuotaPolicy = "fifo") -> None:
        if name is None:
            raise ConfigurationError("name=None: expected the name of a quota")
        QueueSettings(quota=name)  # reuse the validation of queue settings for the name and the maxima
        QueueSettings(bytes_maximum=bytes_maximum, messages_maximum=messages_maximum)
        if policy not in ("fifo", "preemptive"):
            raise ConfigurationError(f"policy={policy!r}: expected 'fifo' or 'preemptive'")
        definition = QuotaDefinition(bytes_maximum=bytes_maximum, messages_maximum=messages_maximum, policy=policy)
        self._call_and_flush(lambda: self._broker.catalogue.define_quota(name, definition))

    def delete_destination(self, destination: DestinationLike) -> None:
        resolved = parse_destination(destination)
        self._call_and_flush(lambda: self._broker.catalogue.delete(resolved, self._broker.discard_all))

    # -- running broker steps --------------------------------------------------------------------------------------------

    def _call(self, step: Callable[[], T]) -> T:
        self._broker.check_alive()
        return self._broker.executor.call(step)

    def _call_and_flush(self, step: Callable[[], T]) -> T:
        """Run `step` under the broker's lock and wait until its changes are stored."""
        result = self._call(step)
        self._broker.flush(None)
        return result


def _noop() -> None:
    pass


def _settings(values: dict[str, object]) -> QueueSettings:
    read_ahead = values["default_read_ahead"]
    if isinstance(read_ahead, str):
        try:
            values["default_read_ahead"] = DefaultReadAhead(read_ahead.lower())
        except ValueError:
            allowed = ", ".join(option.value for option in DefaultReadAhead)
            raise ConfigurationError(f"default_read_ahead={read_ahead!r}: expected one of {allowed}") from None
    return QueueSettings(**values)  # type: ignore[arg-type]  # QueueSettings validates the values


def _checked_ids(message_ids: Sequence[str] | None) -> frozenset[str] | None:
    ids = checked_ids(message_ids)
    return None if ids is None else frozenset(ids)


def _checked_outcome(outcome: Outcome) -> Outcome:
    if not isinstance(outcome.verb, Verb):
        raise ConfigurationError(f"verb={outcome.verb!r}: expected a Verb")
    try:
        check_seconds("delay", outcome.delay)
    except ConfigurationError as error:
        raise ConfigurationError(f"outcome={outcome!r}: {error}") from error
    return outcome


def _matches(entry: QueueEntry, selection: Selector | None) -> bool:
    return selection is None or selection(entry.content, entry.count + 1)


def _all_entries(dispatch_queue: DispatchQueue) -> list[QueueEntry]:
    held = [entry for owner in dispatch_queue.queue.owners.values() for entry in owner.entries()]
    return [*dispatch_queue.queue.unheld(), *held]


def _message_info(dispatch_queue: DispatchQueue, entry: QueueEntry, wall: float) -> MessageInfo:
    sent = entry.content.header("timestamp")
    handed_over = entry.delivery is not None and entry.delivery.handed_over
    return MessageInfo(
        message_id=entry.content.message_id,
        destination=dispatch_queue.destination.address,
        state=entry.state_name,
        owner=None if entry.owner is None else entry.owner.name,
        age=0.0 if sent is None else max(0.0, wall - sent),
        delivery_count=entry.count + int(handed_over),
        priority=entry.priority,
        persistent=entry.persistent,
        size=entry.size,
    )


def _queue_statistics(dispatch_queue: DispatchQueue) -> DestinationStatistics:
    flags = (dispatch_queue.flags, *dispatch_queue.inherited_pauses)
    return replace(
        dispatch_queue.queue.statistics(),
        consumers_current=len(dispatch_queue.consumers),
        consumers_high=dispatch_queue.consumers_high,
        consumers_total=dispatch_queue.consumers_total,
        production_paused=any(pauses.production for pauses in flags),
        insertion_paused=any(pauses.insertion for pauses in flags),
        consumption_paused=any(pauses.consumption for pauses in flags),
    )


def _topic_statistics(topic: TopicRoute) -> DestinationStatistics:
    """Return the statistics of a topic: the sums over its subscriptions, with the topic's own pause flags."""
    subscription_statistics = [_queue_statistics(dispatch_queue) for dispatch_queue in topic.queues]
    flags = (topic.flags, *topic.inherited_pauses)
    sums: dict[str, int] = {
        field.name: sum(getattr(statistics, field.name) for statistics in subscription_statistics)
        for field in fields(DestinationStatistics)
        if field.name not in ("messages_at_least", "pending_by_kind", "production_paused", "insertion_paused", "consumption_paused")
    }
    pending_sums = {
        field.name: sum(getattr(statistics.pending_by_kind, field.name) for statistics in subscription_statistics)
        for field in fields(PendingByKind)
    }
    return DestinationStatistics(
        **sums,
        pending_by_kind=PendingByKind(**pending_sums),
        production_paused=any(pauses.production for pauses in flags),
        insertion_paused=any(pauses.insertion for pauses in flags),
        consumption_paused=any(pauses.consumption for pauses in flags),
    )
