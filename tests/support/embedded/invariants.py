"""Checks the broker's invariants. `check(broker)` raises an AssertionError that names the queue and the violated invariant.

The following invariants hold whenever the broker is idle:

- J-1 Received = current + pending + removed, in messages and bytes. Messages still being stored are excluded (IF-7).
- J-2 The counters match a count of the actual messages.
- J-3 Every message in `receive` has a live owner that lists it, and an owner lists no other messages (IF-8).
- J-4 Every message is in exactly one container, and its state matches that container.
- J-5 Visible messages of the same priority are in send order.
- J-6 The high-water mark is at least the current value (IF-15).
- J-7 Only open receivers with demand are in the list of ready consumers (IF-5).
- J-8 A selection contains exactly the visible messages that match its selector.
- J-9 An `ordered` message waits behind the head of its unit, which is still on the queue (IF-34).
- J-10 Messages are in the `paused` state only while insertion is paused.
- J-11 The pending counts by kind add up to pending. Messages held by a transacted session count as uncommitted.
- J-12 The members of a quota are the queues that use it. A send waits only if it does not fit (IF-31).
- J-13 No receiver has demand while a message is available to it, unless consumption is paused (T10).
- J-14 Every queue with delayed or expiring messages is registered with the broker's timer (IF-3, IF-33).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields
from itertools import pairwise
from typing import TYPE_CHECKING

from jmsclient_embedded.broker.admission import OngoingSend
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.states import CURRENT, PENDING, MessageState

if TYPE_CHECKING:
    from jmsclient_embedded.broker.core import Broker
    from jmsclient_embedded.queues.dispatch_queue import DispatchQueue


def check(broker: Broker) -> None:
    """Check every queue of a broker. Raises AssertionError. Thread-safe."""

    def run_checks() -> None:
        broker.admission.serve()  # blocked senders are otherwise admitted only when the lock is released
        _check_broker(broker)

    broker.executor.call(run_checks)


def _check_broker(broker: Broker) -> None:
    message_owners = broker.dispatcher.owners
    for number, owner in message_owners.items():
        assert owner.number == number, f"owner {owner.name} is listed as {number}"
    for dispatch_queue in broker.dispatcher.queues.values():
        owners = [owner for owner in message_owners.values() if owner.queue is dispatch_queue.queue]
        assert dispatch_queue.queue.owners == {owner.number: owner for owner in owners}, (
            f"J-3 {dispatch_queue.queue.name}: its owners are listed wrongly"
        )
        check_queue(dispatch_queue.queue, owners)
        _check_ready_consumers(dispatch_queue)
        _check_quota(dispatch_queue)
        _check_stranded(dispatch_queue, broker.clock.wall())
        timed = dispatch_queue.queue.expiring or dispatch_queue.queue.has_delayed
        assert not timed or dispatch_queue in broker.dispatcher.timed_queues, (
            f"J-14 {dispatch_queue.queue.name}: nobody looks at the clock for it"
        )


def check_queue(queue: MessageQueue, message_owners: Iterable[MessageOwner]) -> None:
    """Check one queue and its owners. Raises AssertionError."""
    name = queue.name
    unheld = list(queue.unheld())
    held = [entry for owner in message_owners for entry in _check_owner(owner)]
    all_entries = unheld + held
    assert len({entry.sequence for entry in all_entries}) == len(all_entries), f"J-4 {name}: a message is in two places"
    for entry in unheld:
        assert entry.state is not MessageState.RECEIVE, f"J-3 {name}: {entry} is in receive and no one lists it"
        assert entry.state is not MessageState.GONE, f"J-4 {name}: {entry} is gone and still there"
        assert entry.owner is None, f"J-3 {name}: {entry} names an owner"
    _check_counters(queue, all_entries)
    _check_kinds(queue, held)
    _check_order(queue, unheld)
    _check_units(queue, all_entries)
    for selection in queue.selections:
        selected = {entry.sequence for entry in unheld if entry.state is MessageState.VISIBLE and selection.matches(entry)}
        waiting = set(selection._waiting)
        assert waiting == selected, f"J-8 {name}: {waiting} waits, but {selected} is selected"


def _check_owner(owner: MessageOwner) -> list[QueueEntry]:
    entries = owner.entries()
    for sequence, entry in zip(owner.held, entries, strict=True):
        assert entry.sequence == sequence, f"J-3 {owner.name}: {entry} is listed as {sequence}"
        assert entry.state is MessageState.RECEIVE, f"J-3 {owner.name}: {entry} is listed and not in receive"
        assert entry.owner is owner, f"J-3 {owner.name}: {entry} names another owner"
    return entries


def _check_counters(queue: MessageQueue, all_entries: list[QueueEntry]) -> None:
    name, numbers = queue.name, queue.statistics()
    current = [entry for entry in all_entries if entry.state in CURRENT]
    pending = [entry for entry in all_entries if entry.state in PENDING]
    sending = [entry for entry in all_entries if entry.state is MessageState.SEND]
    assert numbers.messages_current == len(current), f"J-2 {name}: {numbers} but {len(current)} current"
    assert numbers.messages_pending == len(pending), f"J-2 {name}: {numbers} but {len(pending)} pending"
    assert numbers.bytes_current == _size(current), f"J-2 {name}: {numbers} but {_size(current)} bytes current"
    assert numbers.bytes_pending == _size(pending), f"J-2 {name}: {numbers} but {_size(pending)} bytes pending"
    assert queue.uncommitted == len(sending), f"J-2 {name}: {queue.uncommitted} in send, but {len(sending)} found"
    expiring = sum(entry.expires_at is not None for entry in all_entries if entry.state is not MessageState.SEND)
    assert queue.expiring == expiring, f"J-2 {name}: {queue.expiring} expiring, but {expiring} found"
    removed = queue.stats.acknowledged + queue.stats.expired + queue.stats.moved + queue.stats.deleted + queue.stats.discarded
    present = len(all_entries) - len(sending)
    assert numbers.messages_received == present + removed, f"J-1 {name}: {numbers} but {present} there and {removed} removed"
    size = _size(all_entries) - _size(sending)
    assert numbers.bytes_received == size + queue.stats.bytes_removed, f"J-1 {name}: {numbers} but {size} bytes there"
    assert queue.stats.high >= queue.stats.current, f"J-6 {name}: {numbers}"
    assert queue.stats.bytes_high >= queue.stats.bytes_current, f"J-6 {name}: {numbers}"


def _check_kinds(queue: MessageQueue, held: list[QueueEntry]) -> None:
    kinds = queue.pending_by_kind()
    total = sum(getattr(kinds, field.name) for field in fields(kinds))
    assert total == queue.stats.pending, f"J-11 {queue.name}: {kinds} is not {queue.stats.pending} pending"
    transacted = sum(entry.owner is not None and entry.owner.transacted for entry in held)
    assert kinds.uncommitted_received == transacted, f"J-11 {queue.name}: {kinds}, but {transacted} held in transactions"
    assert queue.insertion_paused or not kinds.paused, f"J-10 {queue.name}: {kinds} although insertion is not paused"


def _check_units(queue: MessageQueue, all_entries: list[QueueEntry]) -> None:
    for entry in all_entries:
        head = None if entry.unit is None else queue.units._heads.get(entry.unit)
        if entry.state is MessageState.ORDERED:
            assert head is not None, f"J-9 {queue.name}: {entry} waits behind nobody"
            assert head is not entry, f"J-9 {queue.name}: {entry} waits behind itself"
            assert head in all_entries, f"J-9 {queue.name}: {entry} waits behind {head}, which is gone"
        elif entry.unit is not None and entry.state in (MessageState.VISIBLE, MessageState.RECEIVE):
            assert head is entry, f"J-9 {queue.name}: {entry} is not the head of its unit"


def _check_quota(dispatch_queue: DispatchQueue) -> None:
    quota, name = dispatch_queue.quota, dispatch_queue.queue.name
    if quota is None:
        return
    assert dispatch_queue.queue in quota.members, f"J-12 {name}: it is no member of its quota"
    if quota.waiting and not any(queue.insertion_paused for queue in quota.members):
        assert quota.messages_maximum >= 0 or quota.bytes_maximum >= 0, f"J-12 {name}: a send waits for room that is not bounded"
    waiting = [waiter for waiter in quota.waiting if isinstance(waiter, OngoingSend) and not waiter.is_paused]
    for waiter in waiting[:1] if quota.policy == "fifo" else waiting:
        content = waiter.contents[waiter.entered]
        copies, size = len(waiter.route.queues_for(content, waiter.broker_session.origin)), getattr(content, "size", 0)
        assert copies, f"J-12 {name}: a send waits for room that needs none"
        assert not quota.has_capacity(copies, size * copies), f"J-12 {name}: there is room, and a send waits for it"


def _check_order(queue: MessageQueue, unheld: list[QueueEntry]) -> None:
    visible = [entry for entry in unheld if entry.state is MessageState.VISIBLE]
    assert len(visible) == queue.stats.visible, f"J-2 {queue.name}: {queue.stats.visible} to be taken, but {len(visible)} found"
    for before, after in pairwise(visible):
        in_order = (-before.priority, before.sequence) < (-after.priority, after.sequence)
        assert in_order, f"J-5 {queue.name}: {before} stands before {after}"
    for new in queue._ready._entries():
        ready = [entry.sequence for entry in new]
        assert all(first < other for first, other in pairwise(ready)), f"J-5 {queue.name}: new messages out of order"


def _check_ready_consumers(dispatch_queue: DispatchQueue) -> None:
    name = dispatch_queue.queue.name
    assert len(set(dispatch_queue.ready_consumers)) == len(dispatch_queue.ready_consumers), (
        f"J-7 {name}: a receiver stands in the turn twice"
    )
    for consumer in dispatch_queue.consumers:
        assert consumer.has_demand or not consumer.demand, f"J-7 {name}: {consumer.owner.name} has demand and stands in no turn"
    for consumer in dispatch_queue.ready_consumers:
        assert consumer.has_demand, f"J-7 {name}: {consumer.owner.name} stands in the turn and does not know"
        assert not consumer.closing, f"J-7 {name}: {consumer.owner.name} is closed and stands in the turn"
        assert consumer.demand > 0, f"J-7 {name}: {consumer.owner.name} stands in the turn without demand"


def _check_stranded(dispatch_queue: DispatchQueue, wall: float) -> None:
    if dispatch_queue.consumption_paused or not dispatch_queue.ready_consumers:
        return
    fresh = [entry for entry in dispatch_queue.queue.browse() if entry.expires_at is None or entry.expires_at > wall]
    for consumer in dispatch_queue.ready_consumers:
        selection, number = consumer.owner.selection, consumer.owner.number
        for entry in fresh:
            eligible = number not in (entry.excluded_owners or ()) if selection is None else selection.matches(entry)
            assert not eligible, f"J-13 {dispatch_queue.queue.name}: {entry} waits, and {consumer.owner.name} wants it"


def _size(entries: Iterable[QueueEntry]) -> int:
    return sum(entry.size for entry in entries)
