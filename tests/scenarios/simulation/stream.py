"""A simulated RabbitMQ stream: a log that every consumer reads, and that remembers neither positions nor delivery counts.

The position, its stored form and the subscription are the real ones. The receiver stands in for the AMQP link.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.destination import Queue
from jmsclient.errors import ConnectionLostError
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.positions import SOURCE
from jmsclient.message import PlainContent
from jmsclient.transport.contract import Arrival, Outcome, Receiver, ReceiverSpec, Sink, Verb
from jmsclient_amqp.links.stream_position import LastMessage, StreamPosition
from tests.scenarios.simulation.network import Link

EVENTS = Queue("events", offset="first")


class Stream:
    """The log and its readers. Use it on threads of the server process."""

    def __init__(self) -> None:
        self.log: list[PlainContent] = []
        self.readers: list[SimulatedStreamReceiver] = []

    def append(self, contents: Sequence[PlainContent]) -> None:
        self.log += contents
        for reader in tuple(self.readers):
            reader.send_due()

    def unconsumed(self, history: DocumentHistory, subscription: str) -> list[str]:
        """Describe the subscription's stored position, unless it is at the end of the log."""
        entry = history.lookup(subscription, EVENTS.address, source=SOURCE)
        position = json.loads(entry.reason) if entry and entry.reason else {"last": None}
        is_at_end = position["last"] and position["last"][0] == len(self.log) - 1 and not position["unfinished"]
        return [] if is_at_end else [f"the stream has {len(self.log)} messages, and the position is {position}"]


class SimulatedStreamReceiver(Receiver):
    """A worker's receiver. Each arrival's tag is its offset. `deliveries` gets the highest delivery count of each order."""

    is_stream = True
    error_destination = Queue("DLQ")

    def __init__(self, stream: Stream, link: Link, spec: ReceiverSpec, sink: Sink, deliveries: Counter[str]) -> None:
        self._stream, self._link, self._sink, self._store, self._deliveries = stream, link, sink, spec.positions, deliveries
        stored = spec.positions.stored
        position = spec.resume or (StreamPosition.from_text(stored) if stored else StreamPosition("first", SYSTEM_CLOCK.wall()))
        self._position = self.resume_state = position
        self._returned: set[int] = set()
        self._demand = 0
        self._closed = False
        self._next, self._credit = position.first_needed or 0, 0  # the broker's state
        self._store.moved(position.to_text)
        link.post("attach", lambda: stream.readers.append(self))

    def request(self, count: int) -> None:
        self._demand += count
        self._link.down.write(self._redeliver)
        self._link.post("request", lambda: self._grant(count), count)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        unsettled = [arrival for arrival in arrivals if not arrival.settled]
        for arrival in unsettled:
            arrival.settled = True
            if self._link.lost or self._closed:
                continue
            if outcome.verb in (Verb.RELEASE, Verb.RETRY):
                self._position.give_back(arrival.tag, arrival, counts=outcome.verb is Verb.RETRY)
                self._returned.add(arrival.tag)
            else:
                self._position.finish(arrival.tag)
        if unsettled:
            self._store.moved(self._position.to_text)
            self._link.down.write(self._redeliver)
            self._link.post("settle", lambda: None, outcome.verb.value, *(arrival.content.body() for arrival in unsettled))

    def drain(self, deadline: float | None) -> None:
        self._link.request("drain", lambda: self._grant(-self._credit), deadline)
        self._demand = 0

    def close(self, deadline: float | None) -> None:
        self._closed = True
        with suppress(ConnectionLostError):
            self._link.request("close receiver", lambda: self._grant(-self._credit), deadline)

    def send_due(self) -> None:
        """Send the messages for which the broker has credit."""
        offsets = range(self._next, min(len(self._stream.log), self._next + self._credit))
        self._next, self._credit = self._next + len(offsets), self._credit - len(offsets)
        if offsets:
            self._link.push("delivery", lambda: self._receive(offsets), *(self._stream.log[offset].body() for offset in offsets))

    def _grant(self, count: int) -> None:
        self._credit += count
        self.send_due()

    def _receive(self, offsets: range) -> None:
        if self._closed:
            return
        unfinished = [offset for offset in offsets if not self._position.is_finished(offset)]
        for offset in unfinished:
            if self._position.last is None or offset > self._position.last.offset:
                self._position.deliver(offset, self._arrival(offset))
        self._position.advance(LastMessage(offsets[-1], 0, 0))
        self._returned.update(unfinished)
        self._store.moved(self._position.to_text)
        if skipped := len(offsets) - len(unfinished):
            self._link.post("request", lambda: self._grant(skipped), skipped)
        self._redeliver()

    def _redeliver(self) -> None:
        """Deliver the received and the returned messages for which there is demand, in the stream's order."""
        offsets = [] if self._closed else sorted(self._returned)[: self._demand]
        self._returned.difference_update(offsets)
        self._demand -= len(offsets)
        batch = [self._arrival(offset) for offset in offsets]
        for arrival in batch:
            self._position.deliver(arrival.tag, arrival)
            name = arrival.content.body()
            self._deliveries[name] = max(self._deliveries[name], arrival.delivery_count)
        if batch:
            self._sink.delivered(batch)

    def _arrival(self, offset: int) -> Arrival:
        content = self._stream.log[offset]
        return Arrival(self, offset, content, delivery_count=1, persistent=content.persistent, size=content.size)
