"""The outbox of `MemoryHistory`."""

from __future__ import annotations

import heapq
import threading
from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count, islice
from typing import NamedTuple

from jmsclient.clock import Clock
from jmsclient.history.commands import DelayedOutgoing, Outgoing
from jmsclient.history.outbox import (
    BATCH_MESSAGES,
    DelayedMessage,
    EnvelopeSearch,
    OutboxBacklog,
    OutboxQueue,
    OutboxStore,
    RefusedMessage,
    Row,
)


class _Record(NamedTuple):
    key: str
    envelope: bytes
    stored_at: float
    reason: str = ""


@dataclass(slots=True)
class _Queue:
    waiting: OrderedDict[int, _Record] = field(default_factory=OrderedDict)
    refused: dict[int, _Record] = field(default_factory=dict)
    held: dict[str, dict[int, _Record]] = field(default_factory=dict)
    """The messages that wait behind a refused message, by ordering key.

    Every key that has a refused message is listed, even if no message waits behind it.
    """
    in_order: bool = True
    """Whether `waiting` is sorted by position. `resolve` appends older messages to its end."""
    owner: str | None = None
    lease_until: float = 0.0

    def sort(self) -> None:
        if not self.in_order:
            self.waiting, self.in_order = OrderedDict(sorted(self.waiting.items())), True


class MemoryOutbox(OutboxStore):
    """An `OutboxStore` in memory. Its messages are lost when the process exits."""

    supports_delays = True

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()  # guards _queues, _delayed and their contents
        self._queues: dict[OutboxQueue, _Queue] = {}
        self._delayed: dict[str, list[tuple[float, int, Outgoing]]] = {}
        """The delayed messages of each trigger that has any, as a heap by due time and order of storing."""
        self._positions = count(1)

    def add(self, trigger: str, messages: Iterable[Outgoing]) -> None:
        """Append messages to their queues."""
        with self._lock:
            self._add(trigger, messages)

    def _add(self, trigger: str, messages: Iterable[Outgoing]) -> None:
        for message in messages:
            if isinstance(message, DelayedOutgoing):
                heapq.heappush(self._delayed.setdefault(trigger, []), (message.due, next(self._positions), message))
            else:
                self._enqueue(trigger, message)

    def _enqueue(self, trigger: str, message: Outgoing) -> None:
        state = self._queues.setdefault(OutboxQueue(trigger, message.destination), _Queue())
        state.waiting[next(self._positions)] = _Record(message.key, message.envelope, self._clock.monotonic())

    def triggers(self) -> list[str]:
        with self._lock:
            queues = list(self._queues)
            delayed = list(self._delayed)
        return sorted({queue.trigger for queue in queues}.union(delayed))

    def in_use(self, triggers: Collection[str]) -> list[str]:
        return [trigger for trigger in self.triggers() if trigger in triggers]

    def destinations(self, trigger: str) -> list[str]:
        with self._lock:
            queues = list(self._queues.items())
        return [queue.destination for queue, state in queues if queue.trigger == trigger and state.waiting]

    def take(self, queue: OutboxQueue, owner: str, lease: float) -> list[Row] | None:
        with self._lock:
            return self._take(queue, owner, lease)

    def _take(self, queue: OutboxQueue, owner: str, lease: float) -> list[Row] | None:
        state = self._queues.get(queue, _Queue())
        now = self._clock.monotonic()
        if state.owner not in (None, owner) and state.lease_until > now:
            return None
        state.owner, state.lease_until = owner, now + lease
        state.sort()
        rows = []
        for position, record in list(islice(state.waiting.items(), BATCH_MESSAGES)):
            if record.key in state.held:
                state.held[record.key][position] = state.waiting.pop(position)
            else:
                rows.append((position, record.key, record.envelope))
        return rows

    def settle(self, queue: OutboxQueue, owner: str, sent: Sequence[int], refused: Mapping[int, str]) -> None:
        with self._lock:
            self._settle(queue, owner, sent, refused)

    def _settle(self, queue: OutboxQueue, owner: str, sent: Sequence[int], refused: Mapping[int, str]) -> None:
        state = self._queues.get(queue, _Queue())
        for position in sent:
            state.waiting.pop(position, None)
        for position, reason in refused.items():
            if record := state.waiting.pop(position, None):
                state.refused[position] = record._replace(reason=reason)
                if record.key:
                    state.held.setdefault(record.key, {})
        if state.owner == owner:
            state.owner = None
        self._drop_if_empty(queue, state)

    def backlog(self, trigger: str) -> list[OutboxBacklog]:
        with self._lock:
            return self._backlog(trigger)

    def _backlog(self, trigger: str) -> list[OutboxBacklog]:
        now = self._clock.monotonic()
        backlogs = []
        for queue, state in self._queues.items():
            if queue.trigger == trigger:
                state.sort()
                held = sum(map(len, state.held.values()))
                age = next((now - record.stored_at for record in state.waiting.values()), 0.0)
                backlogs.append(OutboxBacklog(*queue, len(state.waiting), len(state.refused), held, age))
        return backlogs

    def refused(self, queue: OutboxQueue, limit: int) -> list[RefusedMessage]:
        with self._lock:
            records = sorted(self._queues.get(queue, _Queue()).refused.items())[:limit]
        return [RefusedMessage(queue, position, record.key, record.envelope, record.reason) for position, record in records]

    def resolve(self, message: RefusedMessage, *, retry: bool) -> bool:
        with self._lock:
            state = self._queues.get(message.queue, _Queue())
            if record := state.refused.pop(message.position, None):
                if retry:
                    state.waiting[message.position] = record
                state.waiting.update(state.held.pop(record.key, {}))
                state.in_order = False
            self._drop_if_empty(message.queue, state)
        return record is not None

    def is_taken(self, queue: OutboxQueue, grace: float) -> bool:
        with self._lock:
            state = self._queues.get(queue, _Queue())
            return state.owner is not None and state.lease_until + grace > self._clock.monotonic()

    def peek(self, queue: OutboxQueue) -> list[Row]:
        with self._lock:
            state = self._queues.get(queue, _Queue())
            state.sort()
            records = list(islice(state.waiting.items(), BATCH_MESSAGES))
        return [(position, record.key, record.envelope) for position, record in records]

    def held(self, queue: OutboxQueue) -> list[Row]:
        with self._lock:
            by_key = self._queues.get(queue, _Queue()).held
            return sorted((position, key, record.envelope) for key in by_key for position, record in by_key[key].items())

    def rewrite(self, queue: OutboxQueue, envelopes: Mapping[int, bytes]) -> None:
        with self._lock:
            self._rewrite(self._queues.get(queue, _Queue()), envelopes)

    @staticmethod
    def _rewrite(state: _Queue, envelopes: Mapping[int, bytes]) -> None:
        for records in (state.refused, *state.held.values()):
            for position in records.keys() & envelopes.keys():
                records[position] = records[position]._replace(envelope=envelopes[position])

    def delete_held(self, queue: OutboxQueue, positions: Sequence[int]) -> int:
        with self._lock:
            return self._delete_held(self._queues.get(queue, _Queue()), set(positions))

    @staticmethod
    def _delete_held(state: _Queue, positions: set[int]) -> int:
        return len([records.pop(position) for records in state.held.values() for position in positions.intersection(records)])

    def cancel(self, search: EnvelopeSearch) -> bool:
        with self._lock:
            return self._cancel(search)

    def _cancel(self, search: EnvelopeSearch) -> bool:
        cancelled = False
        for trigger, heap in list(self._delayed.items()):
            kept = [item for item in heap if not (search.text in item[2].envelope and search.matches(item[2].envelope))]
            if len(kept) < len(heap):
                heap[:] = kept
                cancelled = True
                heapq.heapify(heap)
            if not heap:
                del self._delayed[trigger]
        return cancelled

    def next_due(self, triggers: Collection[str]) -> dict[str, float]:
        with self._lock:
            return self._next_due(triggers)

    def _next_due(self, triggers: Collection[str]) -> dict[str, float]:
        return {trigger: heap[0][0] for trigger, heap in self._delayed.items() if trigger in triggers}

    def release_due(self, trigger: str, now: float) -> int:
        with self._lock:
            return self._release_due(trigger, now)

    def _release_due(self, trigger: str, now: float) -> int:
        heap = self._delayed.get(trigger, [])
        released = 0
        while heap and heap[0][0] <= now and released < BATCH_MESSAGES:
            self._enqueue(trigger, heapq.heappop(heap)[2])
            released += 1
        if not heap:
            self._delayed.pop(trigger, None)
        return released

    def delayed(self, trigger: str, limit: int) -> list[DelayedMessage]:
        with self._lock:
            first = heapq.nsmallest(limit, self._delayed.get(trigger, []))
        return [DelayedMessage(OutboxQueue(trigger, name), key, envelope, due) for due, _, (name, key, envelope) in first]

    def count_delayed(self, trigger: str) -> dict[str, tuple[int, float]]:
        with self._lock:
            heap = list(self._delayed.get(trigger, []))
        counts: dict[str, tuple[int, float]] = {}
        for due, _, message in heap:
            number, earliest = counts.get(message.destination, (0, due))
            counts[message.destination] = number + 1, min(earliest, due)
        return counts

    def _drop_if_empty(self, queue: OutboxQueue, state: _Queue) -> None:
        if not state.waiting and not state.refused:
            self._queues.pop(queue, None)
