"""Finds the first waiting messages of an outbox, and lets an operator repair them like refused ones (TR-82).

A relay stores nothing about a send that it keeps trying, so the first message of any queue may be the one that blocks it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.destination import display_name
from jmsclient.errors import IllegalStateError, RequestTimeoutError
from jmsclient.history.outbox import OutboxQueue, OutboxStore, RefusedMessage
from jmsclient.history.tokens import new_token
from jmsclient.operations.refused_messages import UNCONFIRMED, Refusal
from jmsclient.outbox.records import OutboxRow, commit_units, named_rows
from jmsclient.outbox.sender import CONFIRM_TIMEOUT, REQUEST_TIMEOUT

LEASE_GRACE = REQUEST_TIMEOUT + CONFIRM_TIMEOUT
"""Seconds after its lease has expired for which a relay may still be waiting for the broker. After that, it counts as dead."""
LEASE_TIMEOUT = LEASE_GRACE + 10.0
LEASE = LEASE_TIMEOUT + 15.0
LEASE_POLL_INTERVAL = 0.05


def blocking_messages(store: OutboxStore) -> list[Refusal]:
    """Return each queue's first waiting message, with the rest of its commit group. Change them only inside `set_aside`."""
    queues = sorted(OutboxQueue(trigger, name) for trigger in store.triggers() for name in store.destinations(trigger))
    return [
        Refusal(store, RefusedMessage(queue, *row, UNCONFIRMED))
        for queue in queues
        for first_unit in commit_units(named_rows(store.peek(queue)))[:1]
        for row in first_unit
    ]


@contextmanager
def set_aside(store: OutboxStore, messages: Iterable[Refusal]) -> Iterator[None]:
    """Mark the messages as refused, and keep the relays away from their queues while the block resolves them.

    Only a relay holds messages back, so no later message shares their repair.

    Raises:
        RequestTimeoutError: A relay keeps sending from one of the queues. Nothing was changed.
        IllegalStateError: A message is no longer waiting. Nothing was changed.
    """
    by_queue: dict[OutboxQueue, dict[int, Refusal]] = {}
    for message in messages:
        by_queue.setdefault(message.stored.queue, {})[message.stored.position] = message
    deadline = SYSTEM_CLOCK.deadline(LEASE_TIMEOUT)
    with ExitStack() as leases:
        for queue, by_position in by_queue.items():
            rows = leases.enter_context(_lease(store, queue, deadline))
            if missing := by_position.keys() - {row.position for row in rows}:
                uuid = by_position[min(missing)].uuid
                raise IllegalStateError(f"{uuid!r} no longer waits, and a relay may have sent it; nothing was changed")
        for queue, by_position in by_queue.items():
            store.settle(queue, new_token(), [], dict.fromkeys(by_position, UNCONFIRMED))  # as another owner, to keep the lease
        yield


@contextmanager
def _lease(store: OutboxStore, queue: OutboxQueue, deadline: float | None) -> Iterator[list[OutboxRow]]:
    owner = new_token()
    while store.is_taken(queue, LEASE_GRACE) or (rows := store.take(queue, owner, LEASE)) is None:
        if SYSTEM_CLOCK.remaining(deadline) == 0:
            raise RequestTimeoutError(f"a relay is sending to {display_name(queue.destination)}, so nothing was changed; try again")
        SYSTEM_CLOCK.wakeup().wait(LEASE_POLL_INTERVAL)
    try:
        yield named_rows(rows)
    finally:
        store.settle(queue, owner, [], {})
