"""Clients that drive the embedded broker through its transport."""

from __future__ import annotations

import itertools
import shutil
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.destination import Destination, parse_destination
from jmsclient.message import MessageKind, PlainContent, Texts
from jmsclient.transport.administration import DestinationStatistics
from jmsclient.transport.contract import Arrival, ReceiverSpec
from jmsclient.transport.registry import parse_url
from jmsclient_embedded.broker.core import Broker
from jmsclient_embedded.local.administration import EmbeddedAdministration
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.local.session import EmbeddedSession
from jmsclient_embedded.transport import EmbeddedBackend, EmbeddedTransport
from tests.support.embedded.invariants import check
from tests.support.waiting import TIMEOUT

_numbers = itertools.count(1)


def content(body: str = "", **settings: Any) -> PlainContent:
    """Return a text message with a unique id and the headers that a producer always sets."""
    settings.setdefault("message_id", f"ID:{body}-{next(_numbers)}")
    settings.setdefault("destination", "queue:///q")
    settings.setdefault("timestamp", 1.0)
    return PlainContent(kind=MessageKind.TEXT, body=body, **settings)


def query_store(store: Path, select: str) -> list[tuple[Any, ...]]:
    """Run the query `select` on a copy of the store and return the rows. The store may be open.

    The holder locks the database, so the query needs a copy. A subprocess makes the copy, because closing the file in this process
    would release the holder's lock.
    """
    files = [path for path in (store, store.with_name(f"{store.name}-wal")) if path.exists()]
    with TemporaryDirectory() as folder:
        if sys.platform == "win32":  # on Windows, closing a file keeps the locks of other handles
            for path in files:
                shutil.copyfile(path, Path(folder, path.name))
        else:
            subprocess.run(["cp", *map(str, files), folder], check=True, timeout=TIMEOUT)
        with closing(sqlite3.connect(Path(folder) / store.name)) as connection:
            return connection.execute(select).fetchall()


class RecordingSink:
    """A sink that records its deliveries. If `may_close` is true, the broker may close it, and `errors` records the reason."""

    def __init__(self, on_batch: Callable[[list[Arrival]], None] | None = None, *, may_close: bool = False) -> None:
        self.arrivals: list[Arrival] = []
        self.errors: list[Exception | None] = []
        self.recalls = 0
        self.may_close = may_close
        self.batches: list[int] = []
        self._on_batch = on_batch
        self._changed = threading.Condition()

    def delivered(self, batch: list[Arrival]) -> None:
        with self._changed:
            self.arrivals += batch
            self.batches.append(len(batch))
            self._changed.notify_all()
        if self._on_batch is not None:
            self._on_batch(batch)

    def recall(self) -> None:
        """Count the recall. The test settles the delivered messages itself."""
        self.recalls += 1

    def closed(self, error: Exception | None) -> None:
        if not self.may_close:
            raise AssertionError(f"the embedded broker closes no receiver by itself: {error}")
        self.errors.append(error)

    def wait(self, count: int) -> list[Arrival]:
        with self._changed:
            assert self._changed.wait_for(lambda: len(self.arrivals) >= count, TIMEOUT), f"{self.bodies} is not {count} yet"
        return self.arrivals

    @property
    def bodies(self) -> list[object]:
        return [arrival.content.body() for arrival in self.arrivals]


class Listener:
    """A transport listener that records the loss of its connection."""

    def __init__(self) -> None:
        self.errors: list[Exception] = []
        self.connection_lost = threading.Event()

    def lost(self, error: Exception) -> None:
        self.errors.append(error)
        self.connection_lost.set()


class Client:
    """A connection with one session and shortcuts for sending and receiving. Destinations are queue names or URIs."""

    def __init__(self, url: str, clock: Clock = SYSTEM_CLOCK, *, transacted: bool = False, client_id: str | None = None) -> None:
        self.listener = Listener()
        endpoint = parse_url(url, clock=clock, client_id=client_id)
        transport = EmbeddedBackend().connect(endpoint, self.listener, deadline=None)
        assert isinstance(transport, EmbeddedTransport)
        self.transport = transport
        self.session: EmbeddedSession = self.transport.open_session(transacted=transacted, deadline=None)

    @property
    def broker(self) -> Broker:
        return self.transport.broker

    @property
    def admin(self) -> EmbeddedAdministration:
        return self.transport.administration()

    @property
    def clock(self) -> Clock:
        return self.broker.clock

    def send(self, *messages: str | PlainContent, queue: str | Destination = "q", room: float | None = None) -> None:
        """Send messages, waiting up to `room` seconds for quota (None: forever).

        Strings are sent as one batch, like `send_many`.
        """
        ready: Sequence[PlainContent] = [message if isinstance(message, PlainContent) else content(message) for message in messages]
        if all(isinstance(message, str) for message in messages):
            bodies, ids = [str(message) for message in messages], [str(message.message_id) for message in ready]
            ready = Texts(bodies, ids, destination="queue:///q", persistent=True, priority=4, timestamp=1.0)
        sender = self.session.open_sender(parse_destination(queue), None)
        sender.send(ready, room_deadline=self.clock.deadline(room), confirm_timeout=TIMEOUT)

    def commit(self) -> None:
        self.session.commit(SYSTEM_CLOCK.deadline(TIMEOUT) if self.clock is SYSTEM_CLOCK else None)

    def rollback(self, delay: float = 0.0) -> None:
        self.session.rollback(redelivery_delay=delay, deadline=None)

    def stats(self, queue: str | Destination = "q") -> DestinationStatistics:
        """Check the broker's invariants and return the destination's statistics."""
        check(self.broker)
        return self.admin.statistics(queue)

    def counts(self, queue: str | Destination = "q") -> tuple[int, int]:
        """Return the numbers of current and pending messages."""
        stats = self.stats(queue)
        return stats.messages_current, stats.messages_pending

    def receiver(
        self,
        queue: str | Destination = "q",
        *,
        demand: int = 0,
        on_batch: Callable[[list[Arrival]], None] | None = None,
        may_close: bool = False,
        **spec: Any,
    ) -> tuple[EmbeddedReceiver, RecordingSink]:
        sink = RecordingSink(on_batch, may_close=may_close)
        receiver = self.session.open_receiver(ReceiverSpec(destination=parse_destination(queue), **spec), sink, None)
        if demand:
            receiver.request(demand)
        return receiver, sink

    def take(
        self, count: int, queue: str | Destination = "q", *, hand_over: bool = False
    ) -> tuple[EmbeddedReceiver, list[Arrival]]:
        """Open a receiver, wait for `count` messages, and return the receiver and the messages."""
        receiver, sink = self.receiver(queue, demand=count)
        arrivals = list(sink.wait(count))
        if hand_over:
            mark_handed_over(receiver, arrivals)
        return receiver, arrivals

    def bodies(self, queue: str | Destination = "q") -> list[object]:
        """Return the bodies of the visible messages in delivery order."""
        browser, sink = self.receiver(queue, kind="browse", demand=100_000)
        browser.drain(None)
        browser.close(None)
        return sink.bodies

    def states(self, queue: str | Destination = "q") -> list[tuple[str, int]]:
        """Check the broker's invariants and return (state, delivery count) for each message."""
        check(self.broker)
        return [(info.state, info.delivery_count) for info in self.admin.messages(queue)]


def mark_handed_over(receiver: EmbeddedReceiver, arrivals: Sequence[Arrival]) -> None:
    """Mark messages as handed over, as the client does before it passes them to the application."""
    receiver.handing_over([arrival for arrival in arrivals if arrival.persistent])
    for arrival in arrivals:
        arrival.handed_over = True


Connect = Callable[..., Client]


class Background:
    """Runs a call on a new thread. `result()` waits for the call and returns its value or raises its exception."""

    def __init__(self, call: Callable[[], Any]) -> None:
        self._call = call
        self._value: Any = None
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._value = self._call()
        except BaseException as error:
            self._error = error

    @property
    def running(self) -> bool:
        return self._thread.is_alive()

    def result(self) -> Any:
        self._thread.join(TIMEOUT)
        assert not self._thread.is_alive(), "it hangs"
        if self._error is not None:
            raise self._error
        return self._value


def in_thread(call: Callable[[], object]) -> None:
    """Run `call` on another thread, wait for it, and re-raise its exception."""
    failed: list[BaseException] = []

    def run() -> None:
        try:
            call()
        except BaseException as error:
            failed.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(TIMEOUT)
    assert not thread.is_alive(), "it hangs"
    if failed:
        raise failed[0]
