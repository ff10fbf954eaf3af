"""The providers that the scenarios run on, each with its own clock, destination names and known limitations."""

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
"""The name prefix of destinations that a test creates with their own redelivery limit."""


class Provider:
    """A connection to a provider, and a source of unused destination names."""

    pace = 1.0
    """Real seconds per scenario second."""
    stands_still = False
    """Whether time advances only through `wait`."""
    patience = 20.0
    """Real seconds after which an expected message counts as missing."""
    lacks: frozenset[str] = frozenset()
    """The unsupported features, each named as in its UnsupportedFeatureError."""
    counts: Counts = "exact"
    """How the provider reports delivery counts (IF-11).

    "exact" is the true count. "derived" shows only whether there was an earlier delivery, even one that no application saw. "none"
    gives no information.
    """
    topic_counts: Counts | None = None
    """The value of `counts` for non-durable topic subscriptions, if it differs."""
    shares_late = False
    """Whether released messages reach other consumers only after the first consumer has settled all its other messages."""
    requeues_as_returned = False
    """Whether messages are redelivered in release order. After a close, unread messages then precede unacknowledged messages
    (IF-27).
    """
    browses_expired = False
    """Whether a browser may show expired messages until the provider removes them."""
    _numbers = itertools.count(1)

    def __init__(self, connection: Connection, face: Face) -> None:
        self._face = ExitStack()
        self.connection = self._face.enter_context(face(connection))
        self._producer = self.connection.create_session().create_producer()

    def close(self) -> None:
        with self._face:
            self.connection.close()

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        """Return the name of an unused destination. `limit` is its redelivery limit."""
        raise NotImplementedError

    def _made(self, kind: type[Destination], limit: int) -> str:
        """Create a destination with a redelivery limit and its own error destination, and return its name."""
        administration = self.connection.administration
        name = f"{MADE}{secrets.token_hex(4)}"
        create = administration.create_queue if kind is Queue else administration.create_topic
        create(name, redelivery_limit=limit, error_destination=f"{name}.dead")
        return name

    def agrees(self, seen: Delivery, expected: Delivery, place: Place) -> bool:
        """Return whether `seen` matches the expected delivery, within the accuracy of the provider's delivery counts."""
        match self.topic_counts if place is Place.TOPIC and self.topic_counts else self.counts:
            case "exact":
                return seen == expected
            case "derived":
                return seen.text == expected.text and min(expected.count, 2) <= seen.count <= 2
            case "none":
                return seen == replace(expected, count=-1)

    # -- time, in scenario seconds ---------------------------------------------------------------------------------------

    def now(self) -> float:
        raise NotImplementedError

    def wait(self, seconds: float) -> None:
        """Let time pass."""
        raise NotImplementedError

    def wait_until(self, due: float) -> None:
        """Advance a manual clock to `due`. Do nothing if the provider uses real time."""
        if self.stands_still:
            self.wait(max(due - self.now(), 0.0))

    def until(self, condition: Callable[[], object], step: float) -> None:
        """Let time pass in steps of `step` seconds until the condition holds."""
        end = time.monotonic() + self.patience
        while not condition():
            assert time.monotonic() < end, "it never came to be"
            self.wait(step)
            time.sleep(0.001)

    @contextmanager
    def watching(self, consumer: MessageConsumer | QueueBrowser) -> Iterator[None]:
        """Close the consumer if the block takes too long, so that a blocked `receive` returns None even with a manual clock."""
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
        """Send one message. Durations are in scenario seconds."""
        self._producer.send(
            text,
            destination=destination,
            properties={"colour": "blue" if selected else "red"},
            persistent=persistent,
            time_to_live=None if time_to_live is None else time_to_live * self.pace,
            delivery_delay=delay * self.pace,
        )

    def dead(self, destination: Destination, count: int) -> list[str]:
        """Wait for `count` dead letters, and return their texts together with those of any further dead letters."""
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
        """Run provider-specific checks at the end of a scenario."""


class Embedded(Provider):
    """The embedded broker with a manual clock, in memory or with a store."""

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
        """Check the broker's internal invariants (IF-7, IF-8)."""
        transport = self.connection._core.transport
        assert isinstance(transport, EmbeddedTransport)
        check(transport.broker)


@contextmanager
def embedded(store: Path | None = None, face: Face = synchronous) -> Iterator[Embedded]:
    """Yield a provider with a new embedded broker."""
    provider = Embedded(store, face)
    try:
        yield provider
    finally:
        provider.close()


class Broker(Provider):
    """A real broker over AMQP 1.0. It uses real time, so scenario durations are scaled down."""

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
"""A tolerance in seconds, because brokers count whole milliseconds."""


@dataclass(frozen=True, kw_only=True)
class Row:
    """The known behaviour of a real broker, as configured in tests/support/brokers/."""

    fixture: str
    lacks: frozenset[str] = frozenset()
    limited: str | None = None
    """The name prefix of destinations that are configured with two redeliveries. If None, the test creates such destinations."""
    error_queue: str | None = None
    """The queue for dead letters. If None, each created destination has its own."""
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
