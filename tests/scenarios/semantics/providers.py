"""The rows of the suite: one provider each, with how its time passes and what has to be asked of it in its own way."""

from __future__ import annotations

import itertools
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal

from jmsclient import Connection, ConnectionOptions, Message, MessageConsumer, Queue, QueueBrowser, Topic, connect
from jmsclient.destination import Destination
from jmsclient.jms.connection import connect_to
from jmsclient.testing import ManualClock
from jmsclient.transport.registry import parse_url
from jmsclient_embedded.transport import EmbeddedTransport
from tests.scenarios.semantics.faces import Face, synchronous
from tests.scenarios.semantics.model import Delivery
from tests.scenarios.semantics.table import Place
from tests.support.embedded.invariants import check

Counts = Literal["exact", "derived", "none"]


MADE: Final = "semantics.made."
"""How the names of destinations begin that have a redelivery limit of their own."""


class Provider:
    """One connection to a provider, and a name of its own for each destination."""

    pace = 1.0
    """Real seconds that one second of a story lasts."""
    stands_still = False
    """Its time passes only by `wait`."""
    patience = 20.0
    """Real seconds after which a message that should come is missing."""
    lacks: frozenset[str] = frozenset()
    """What it cannot do, each in the words by which that is refused."""
    counts: Counts = "exact"
    """What it tells of earlier deliveries: how many; whether there was one, also where no application saw it; nothing (IF-11)."""
    topic_counts: Counts | None = None
    """Where that is another for a topic's plain subscriptions."""
    shares_late = False
    """What a consumer gives back reaches others only when nothing else that it got is unsettled."""
    requeues_as_returned = False
    """Messages come again in the order in which they came back: after a close, the unread before the unacknowledged (IF-27)."""
    browses_expired = False
    """A browser may show what has expired, until the provider removes it."""
    _numbers = itertools.count(1)

    def __init__(self, connection: Connection, face: Face) -> None:
        self._face = ExitStack()
        self.connection = self._face.enter_context(face(connection))
        self._producer = self.connection.create_session().create_producer()

    def close(self) -> None:
        with self._face:
            self.connection.close()

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        """Of a destination that nobody uses. `limit`: its redeliveries."""
        raise NotImplementedError

    def _made(self, kind: type[Destination], limit: int) -> str:
        """One with such a limit, and a place for its dead letters."""
        administration = self.connection.administration
        name = f"{MADE}{secrets.token_hex(4)}"
        create = administration.create_queue if kind is Queue else administration.create_topic
        create(name, redelivery_limit=limit, error_destination=f"{name}.dead")
        return name

    def agrees(self, seen: Delivery, expected: Delivery, place: Place) -> bool:
        """Whether this is the expected delivery, as far as the provider can tell."""
        match self.topic_counts if place is Place.TOPIC and self.topic_counts else self.counts:
            case "exact":
                return seen == expected
            case "derived":
                return seen.text == expected.text and min(expected.count, 2) <= seen.count <= 2
            case "none":
                return seen == replace(expected, count=-1)

    # -- time, in seconds of the story --------------------------------------------------------------------------------

    def now(self) -> float:
        raise NotImplementedError

    def wait(self, seconds: float) -> None:
        """Let time pass."""
        raise NotImplementedError

    def wait_until(self, due: float) -> None:
        """Let time pass until a message can come, where it does not pass by itself."""
        if self.stands_still:
            self.wait(max(due - self.now(), 0.0))

    def until(self, condition: Callable[[], object], step: float) -> None:
        """Wait for a condition that time brings about, `step` seconds at a time."""
        end = time.monotonic() + self.patience
        while not condition():
            assert time.monotonic() < end, "it never came to be"
            self.wait(step)
            time.sleep(0.001)

    @contextmanager
    def watching(self, consumer: MessageConsumer | QueueBrowser) -> Iterator[None]:
        """End a call that would wait for ever, for time may stand still, by closing its consumer: it then returns nothing."""
        watchdog = threading.Timer(self.patience, consumer.close)
        watchdog.daemon = True
        watchdog.start()
        try:
            yield
        finally:
            watchdog.cancel()

    # -- messages -----------------------------------------------------------------------------------------------------

    def send(
        self,
        destination: Destination,
        text: str,
        *,
        persistent: bool,
        time_to_live: float | None = None,
        delay: float = 0.0,
        selected: bool = True,
    ) -> None:
        """Send one message; durations in seconds of the story."""
        self._producer.send(
            text,
            destination=destination,
            properties={"colour": "blue" if selected else "red"},
            persistent=persistent,
            time_to_live=None if time_to_live is None else time_to_live * self.pace,
            delivery_delay=delay * self.pace,
        )

    def dead(self, destination: Destination, count: int) -> list[str]:
        """What went to the error destination: `count` messages are waited for, and whatever more is there."""
        raise NotImplementedError

    def _taken_from(self, queue: str, count: int) -> list[str]:
        return [str(message.text) for message in self._drain(queue, count)]

    def _drain(self, queue: str, count: int) -> list[Message]:
        with self.connection.create_session() as session, session.create_consumer(queue) as consumer:
            with self.watching(consumer):
                awaited = [consumer.receive() for _ in range(count)]
            found = [*awaited, *iter(consumer.receive_no_wait, None)]
        return [message for message in found if message is not None]

    def check(self) -> None:
        """Whatever else can be looked at when a story is over."""


class Embedded(Provider):
    """The embedded broker, in memory or with a store. Its time is moved by hand."""

    stands_still = True

    def __init__(self, store: Path | None, face: Face) -> None:
        self._clock = ManualClock()
        parameters = "private=yes" if store is None else f"store={store}"
        endpoint = parse_url(f"embedded:semantics-{secrets.token_hex(8)}?{parameters}", client_id="semantics")
        timed = replace(endpoint, clock=self._clock)
        super().__init__(connect_to(timed, start=True, request_timeout=30.0, options=ConnectionOptions()), face)

    def now(self) -> float:
        return self._clock.monotonic()

    def wait(self, seconds: float) -> None:
        self._clock.advance(seconds)

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        return f"semantics.{next(self._numbers)}" if limit is None else self._made(kind, limit)

    def dead(self, destination: Destination, count: int) -> list[str]:
        return self._taken_from(f"{destination.name}.dead", count)

    def check(self) -> None:
        """The broker's own books (IF-7, IF-8)."""
        transport = self.connection._core.transport
        assert isinstance(transport, EmbeddedTransport)
        check(transport.broker)


@contextmanager
def embedded(store: Path | None = None, face: Face = synchronous) -> Iterator[Embedded]:
    """An embedded broker of its own."""
    provider = Embedded(store, face)
    try:
        yield provider
    finally:
        provider.close()


class Broker(Provider):
    """A real broker over AMQP 1.0. Its time passes by itself, so a story passes faster."""

    pace = 0.01
    browses_expired = True

    def __init__(self, row: Row, url: str, face: Face = synchronous) -> None:
        self._row = row
        self.lacks = row.lacks
        self.counts = row.counts
        self.topic_counts = row.topic_counts
        self.shares_late = row.shares_late
        self.requeues_as_returned = row.requeues_as_returned
        super().__init__(connect(url, client_id=f"semantics-{secrets.token_hex(4)}"), face)
        if row.error_queue is not None:
            self._drain(row.error_queue, 0)  # other tests leave dead letters there, some with unreadable bodies

    def now(self) -> float:
        return (time.time() + SLACK) / self.pace

    def wait(self, seconds: float) -> None:
        time.sleep(seconds * self.pace)

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        number = next(self._numbers)
        if limit is not None and self._row.limited is None:
            return self._made(kind, limit)
        prefix = f"{self._row.limited}." if limit is not None else "" if kind is Topic else "q."
        return f"{prefix}topic.{number % 20}" if kind is Topic else f"{prefix}{number}"

    def dead(self, destination: Destination, count: int) -> list[str]:
        queue = self._row.error_queue
        if queue is None and destination.name.startswith(MADE):
            queue = f"{destination.name}.dead"
        return [] if queue is None else self._taken_from(queue, count)


SLACK = 0.002
"""Seconds: brokers count whole milliseconds."""


@dataclass(frozen=True, kw_only=True)
class Row:
    """What is known of a real broker as the tests start it (tests/support/brokers/)."""

    fixture: str
    lacks: frozenset[str] = frozenset()
    limited: str | None = None
    """How the names of destinations begin that have two redeliveries; None: they are made."""
    error_queue: str | None = None
    """Where their dead letters go; None: to a queue that was made with them."""
    counts: Counts = "exact"
    topic_counts: Counts | None = None
    shares_late: bool = False
    requeues_as_returned: bool = False


BROKERS: Final = {
    "artemis": Row(fixture="artemis_url", lacks=frozenset({"redelivery_delay"}), limited="max3", error_queue="DLQ"),
    "broker-j": Row(fixture="broker_j_url", lacks=frozenset({"redelivery_delay", "delivery_delay", "redelivery_limit"})),
    "classic": Row(fixture="classic_url", lacks=frozenset({"redelivery_delay", "administration"}), counts="none", shares_late=True),
    "rabbitmq-3": Row(
        fixture="rabbitmq_url",
        lacks=frozenset({"TRANSACTED", "delivery_delay", "administration", "browse", "selector", "durable subscriptions"}),
        counts="derived",
    ),
    "rabbitmq-4": Row(
        fixture="rabbitmq4_url",
        lacks=frozenset({"TRANSACTED", "delivery_delay", "redelivery_limit", "browse", "selector"}),
        topic_counts="derived",
        requeues_as_returned=True,
    ),
}
