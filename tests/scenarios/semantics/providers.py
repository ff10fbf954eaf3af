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
from tests.scenarios.semantics.api_adapters import ApiAdapter, synchronous
from tests.scenarios.semantics.cases import SourceKind
from tests.scenarios.semantics.model import Delivery
from tests.support.embedded.invariants import check

Counts = Literal["exact", "derived", "none"]


CREATED_PREFIX: Final = "semantics.made."
"""The name prefix of destinations that a test creates with their own redelivery limit."""


class Provider:
    """A connection to a provider, and a source of unused destination names."""

    time_scale = 1.0
    """Real seconds per scenario second."""
    has_manual_clock = False
    """Whether time advances only through `wait`."""
    timeout = 20.0
    """Real seconds after which an expected message counts as missing."""
    unsupported: frozenset[str] = frozenset()
    """The unsupported features, each named as in its UnsupportedFeatureError."""
    counts: Counts = "exact"
    """How the provider reports delivery counts (IF-11).

    "exact" is the true count. "derived" shows only whether there was an earlier delivery, even one that no application saw. "none"
    gives no information.
    """
    topic_counts: Counts | None = None
    """The value of `counts` for non-durable topic subscriptions, if it differs."""
    defers_release = False
    """Whether released messages reach other consumers only after the first consumer has settled all its other messages."""
    requeues_as_returned = False
    """Whether messages are redelivered in release order. After a close, unread messages then precede unacknowledged messages
    (IF-27).
    """
    browses_expired = False
    """Whether a browser may show expired messages until the provider removes them."""
    _numbers = itertools.count(1)

    def __init__(self, connection: Connection, adapter: ApiAdapter) -> None:
        self._exit_stack = ExitStack()
        self.connection = self._exit_stack.enter_context(adapter(connection))
        self._producer = self.connection.create_session().create_producer()

    def close(self) -> None:
        with self._exit_stack:
            self.connection.close()

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        """Return the name of an unused destination. `limit` is its redelivery limit."""
        raise NotImplementedError

    def _create_limited(self, kind: type[Destination], limit: int) -> str:
        """Create a destination with a redelivery limit and its own error destination, and return its name."""
        administration = self.connection.administration
        name = f"{CREATED_PREFIX}{secrets.token_hex(4)}"
        create = administration.create_queue if kind is Queue else administration.create_topic
        create(name, redelivery_limit=limit, error_destination=f"{name}.dead")
        return name

    def matches(self, seen: Delivery, expected: Delivery, source_kind: SourceKind) -> bool:
        """Return whether `seen` matches the expected delivery, within the accuracy of the provider's delivery counts."""
        match self.topic_counts if source_kind is SourceKind.TOPIC and self.topic_counts else self.counts:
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
        if self.has_manual_clock:
            self.wait(max(due - self.now(), 0.0))

    def advance_until(self, condition: Callable[[], object], step: float) -> None:
        """Let time pass in steps of `step` seconds until the condition holds."""
        end = time.monotonic() + self.timeout
        while not condition():
            assert time.monotonic() < end, "the condition did not become true in time"
            self.wait(step)
            time.sleep(0.001)

    @contextmanager
    def close_on_timeout(self, consumer: MessageConsumer | QueueBrowser) -> Iterator[None]:
        """Close the consumer if the block takes too long, so that a blocked `receive` returns None even with a manual clock."""
        watchdog = threading.Timer(self.timeout, consumer.close)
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
            time_to_live=None if time_to_live is None else time_to_live * self.time_scale,
            delivery_delay=delay * self.time_scale,
        )

    def dead_letters(self, destination: Destination, count: int) -> list[str]:
        """Wait for `count` dead letters, and return their texts together with those of any further dead letters."""
        raise NotImplementedError

    def _drain_texts(self, queue: str, count: int) -> list[str]:
        return [str(message.text) for message in self._drain(queue, count)]

    def _drain(self, queue: str, count: int) -> list[Message]:
        with self.connection.create_session() as session, session.create_consumer(queue) as consumer:
            with self.close_on_timeout(consumer):
                awaited = [consumer.receive() for _ in range(count)]
            messages = [*awaited, *iter(consumer.receive_no_wait, None)]
        return [message for message in messages if message is not None]

    def check(self) -> None:
        """Run provider-specific checks at the end of a scenario."""


class Embedded(Provider):
    """The embedded broker with a manual clock, in memory or with a store."""

    has_manual_clock = True

    def __init__(self, store: Path | None, adapter: ApiAdapter) -> None:
        self._clock = ManualClock()
        parameters = "private=yes" if store is None else f"store={store}"
        endpoint = parse_url(f"embedded:semantics-{secrets.token_hex(8)}?{parameters}", client_id="semantics")
        timed = replace(endpoint, clock=self._clock)
        super().__init__(connect_to(timed, start=True, request_timeout=30.0, options=ConnectionOptions()), adapter)

    def now(self) -> float:
        return self._clock.monotonic()

    def wait(self, seconds: float) -> None:
        self._clock.advance(seconds)

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        return f"semantics.{next(self._numbers)}" if limit is None else self._create_limited(kind, limit)

    def dead_letters(self, destination: Destination, count: int) -> list[str]:
        return self._drain_texts(f"{destination.name}.dead", count)

    def check(self) -> None:
        """Check the broker's internal invariants (IF-7, IF-8)."""
        transport = self.connection._core.transport
        assert isinstance(transport, EmbeddedTransport)
        check(transport.broker)


@contextmanager
def embedded(store: Path | None = None, adapter: ApiAdapter = synchronous) -> Iterator[Embedded]:
    """Yield a provider with a new embedded broker."""
    provider = Embedded(store, adapter)
    try:
        yield provider
    finally:
        provider.close()


class Broker(Provider):
    """A real broker over AMQP 1.0. It uses real time, so scenario durations are scaled down."""

    time_scale = 0.01
    browses_expired = True

    def __init__(self, profile: BrokerProfile, url: str, adapter: ApiAdapter = synchronous) -> None:
        self._profile = profile
        self.unsupported = profile.unsupported
        self.counts = profile.counts
        self.topic_counts = profile.topic_counts
        self.defers_release = profile.defers_release
        self.requeues_as_returned = profile.requeues_as_returned
        super().__init__(connect(url, client_id=f"semantics-{secrets.token_hex(4)}"), adapter)

    def now(self) -> float:
        return (time.time() + CLOCK_TOLERANCE) / self.time_scale

    def wait(self, seconds: float) -> None:
        time.sleep(seconds * self.time_scale)

    def name(self, kind: type[Destination], *, limit: int | None = None) -> str:
        if self._profile.error_queue is not None:
            # Other tests leave dead letters there, some with unreadable bodies. So does a walk that Hypothesis has cut short.
            self._drain(self._profile.error_queue, 0)
        number = next(self._numbers)
        if limit is not None and self._profile.limited is None:
            return self._create_limited(kind, limit)
        prefix = f"{self._profile.limited}." if limit is not None else "" if kind is Topic else "q."
        return f"{prefix}topic.{number % 20}" if kind is Topic else f"{prefix}{number}"

    def dead_letters(self, destination: Destination, count: int) -> list[str]:
        queue = self._profile.error_queue
        if queue is None and destination.name.startswith(CREATED_PREFIX):
            queue = f"{destination.name}.dead"
        return [] if queue is None else self._drain_texts(queue, count)


CLOCK_TOLERANCE = 0.002
"""A tolerance in seconds, because brokers count whole milliseconds."""


@dataclass(frozen=True, kw_only=True)
class BrokerProfile:
    """The known behaviour of a real broker, as configured in tests/support/brokers/."""

    fixture: str
    unsupported: frozenset[str] = frozenset()
    limited: str | None = None
    """The name prefix of destinations that are configured with two redeliveries. If None, the test creates such destinations."""
    error_queue: str | None = None
    """The queue for dead letters. If None, each created destination has its own."""
    counts: Counts = "exact"
    topic_counts: Counts | None = None
    defers_release: bool = False
    requeues_as_returned: bool = False


BROKERS: Final = {
    "artemis": BrokerProfile(fixture="artemis_url", unsupported=frozenset({"redelivery_delay"}), limited="max3", error_queue="DLQ"),
    "broker-j": BrokerProfile(
        fixture="broker_j_url", unsupported=frozenset({"redelivery_delay", "delivery_delay", "redelivery_limit"})
    ),
    "classic": BrokerProfile(
        fixture="classic_url", unsupported=frozenset({"redelivery_delay", "administration"}), counts="none", defers_release=True
    ),
    "rabbitmq-3": BrokerProfile(
        fixture="rabbitmq_url",
        unsupported=frozenset({"TRANSACTED", "delivery_delay", "administration", "browse", "selector", "durable subscriptions"}),
        counts="derived",
    ),
    "rabbitmq-4": BrokerProfile(
        fixture="rabbitmq4_url",
        unsupported=frozenset({"TRANSACTED", "delivery_delay", "redelivery_limit", "browse", "selector"}),
        topic_counts="derived",
        requeues_as_returned=True,
    ),
}
