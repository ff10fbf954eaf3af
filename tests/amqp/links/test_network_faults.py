"""Tests that the client reports an unknown outcome when network traffic is lost (IF-28).

A proxy in front of a real broker drops or slows the traffic.
"""

from __future__ import annotations

import hashlib
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection, Message, events
from jmsclient.errors import ConnectionLostError, SendError, TransactionInDoubtError, TransactionRolledBackError
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
REQUEST_TIMEOUT = 2.0

StartProxy = Callable[[str], Proxy]


@pytest.fixture
def queue() -> str:
    return f"live.{secrets.token_hex(6)}"


@pytest.fixture
def link_back() -> Iterator[threading.Event]:
    """An event that is set when the client has reconnected."""
    reconnected = threading.Event()
    unsubscribe = events.subscribe(lambda event: reconnected.set() if event.name == "link_back" else None)
    yield reconnected
    unsubscribe()


def remaining_bodies(url: str, *queues: str) -> list[str | None]:
    """Return the bodies that remain on the queues, by sending an end marker and receiving up to it."""
    bodies: list[str | None] = []
    with jmsclient.connect(url) as connection:
        for queue_name in queues:
            with connection.create_session() as session:
                session.create_producer(queue_name).send("end")
                consumer = session.create_consumer(queue_name)
                while (message := consumer.receive(TIMEOUT)) is not None and message.text != "end":
                    bodies.append(message.text)
                assert message is not None
    return bodies


def sent_in_doubt(producer: Any, *bodies: str) -> SendError:
    with pytest.raises(SendError) as caught:
        producer.send_many(bodies)
    return caught.value


def test_send_with_lost_confirmation_is_in_doubt_and_not_repeated(
    url: str, queue: str, start_proxy: StartProxy, link_back: threading.Event
) -> None:
    """The broker has the messages, but the client cannot tell, so it must not resend them after the reconnect."""
    proxy = start_proxy(url)
    with jmsclient.connect(proxy.url, request_timeout=TIMEOUT) as connection:
        producer = connection.create_session().create_producer(queue)
        producer.send("known")
        proxy.swallow("from the broker")
        cutting = threading.Thread(target=lambda: (wait_for_dropped_data(proxy), proxy.heal()))
        cutting.start()
        error = sent_in_doubt(producer, "a", "b")
        cutting.join(TIMEOUT)
        assert (len(error.in_doubt), error.confirmed, error.unsent) == (2, (), ())
        assert link_back.wait(TIMEOUT)
        producer.send("later")
    assert remaining_bodies(url, queue) == ["known", "a", "b", "later"], "never repeated"


def test_send_lost_in_transit_is_in_doubt(url: str, queue: str, start_proxy: StartProxy, link_back: threading.Event) -> None:
    proxy = start_proxy(url)
    with jmsclient.connect(proxy.url, request_timeout=TIMEOUT) as connection:
        producer = connection.create_session().create_producer(queue)
        producer.send("known")
        proxy.swallow("from the client")
        cutting = threading.Thread(target=lambda: (wait_for_dropped_data(proxy, "from the client"), proxy.heal()))
        cutting.start()
        assert len(sent_in_doubt(producer, "a").in_doubt) == 1
        cutting.join(TIMEOUT)
        assert link_back.wait(TIMEOUT)
    assert remaining_bodies(url, queue) == ["known"]


def test_send_confirmation_timeout_is_in_doubt(url: str, queue: str, start_proxy: StartProxy) -> None:
    proxy = start_proxy(url)
    with jmsclient.connect(proxy.url, request_timeout=REQUEST_TIMEOUT) as connection:
        producer = connection.create_session().create_producer(queue)
        producer.send("known")
        proxy.swallow("from the broker")
        start = time.monotonic()
        error = sent_in_doubt(producer, "a")
        assert REQUEST_TIMEOUT - 0.1 < time.monotonic() - start < REQUEST_TIMEOUT + 10
        assert (len(error.in_doubt), error.confirmed) == (1, ())
        proxy.heal()
    assert remaining_bodies(url, queue) == ["known", "a"]


def wait_for_dropped_data(proxy: Proxy, direction: Any = "from the broker") -> None:
    """Wait until the proxy has dropped data in this direction."""
    wait_until(lambda: proxy.swallowed[direction], message=f"no data was dropped {direction}")


def in_transaction(connection: Connection, queue: str) -> tuple[Any, Any]:
    """Return a transacted session that has received m1 and sent r1, and its consumer."""
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    consumer = session.create_consumer(f"{queue}.m")
    message = consumer.receive(TIMEOUT)
    assert message is not None
    assert message.text == "m1"
    session.create_producer(f"{queue}.r").send("r1")
    return session, consumer


def transactional(connection: Connection) -> bool:
    return connection.capabilities.transactions


@pytest.mark.parametrize("direction", ["from the broker", "from the client"])
def test_commit_without_response_is_in_doubt(
    url: str, queue: str, start_proxy: StartProxy, link_back: threading.Event, direction: Any
) -> None:
    """The commit fails at the timeout. r1 is sent if and only if m1 is consumed, and a second commit repeats nothing."""
    proxy = start_proxy(url)
    with jmsclient.connect(proxy.url, request_timeout=REQUEST_TIMEOUT) as connection:
        if not transactional(connection):
            return
        connection.create_session().create_producer(f"{queue}.m").send("m1")
        session, consumer = in_transaction(connection, queue)
        proxy.swallow(direction)
        start = time.monotonic()
        with pytest.raises(TransactionInDoubtError) as caught:
            session.commit()
        assert not isinstance(caught.value, TransactionRolledBackError)
        assert REQUEST_TIMEOUT - 0.1 < time.monotonic() - start < REQUEST_TIMEOUT + 10
        proxy.heal()
        assert link_back.wait(TIMEOUT)
        session.commit()  # commits an empty transaction
        again = consumer.receive(1.0)
        if again is not None:
            assert again.text == "m1"
            assert again.redelivered or connection.capabilities.count_after_loss != "raised"
            session.create_producer(f"{queue}.r").send("r2")
        session.commit()
    committed = direction == "from the broker"
    assert remaining_bodies(url, f"{queue}.m", f"{queue}.r") == (["r1"] if committed else ["r2"])


def test_connection_loss_during_commit_is_in_doubt(url: str, queue: str, start_proxy: StartProxy) -> None:
    proxy = start_proxy(url)
    with jmsclient.connect(proxy.url, request_timeout=TIMEOUT) as connection:
        if not transactional(connection):
            return
        with connection.create_session() as first:  # close it now, so that the proxy does not drop that response
            first.create_producer(f"{queue}.m").send("m1")
        session, _ = in_transaction(connection, queue)
        proxy.swallow("from the broker")
        cutting = threading.Thread(target=lambda: (wait_for_dropped_data(proxy), proxy.heal()))
        cutting.start()
        with pytest.raises(TransactionInDoubtError):
            session.commit()
        cutting.join(TIMEOUT)
        session.rollback()
    assert remaining_bodies(url, f"{queue}.m", f"{queue}.r") == ["r1"]


def test_receive_resumes_after_silent_connection_loss(url: str, queue: str, start_proxy: StartProxy) -> None:
    """The idle timeout detects the loss. The waiting receive continues after the reconnect and gets the unacknowledged message."""
    proxy = start_proxy(url)
    through = f"{proxy.url}{'&' if '?' in proxy.url else '?'}idle_timeout=2"
    with jmsclient.connect(url) as direct, jmsclient.connect(through, request_timeout=TIMEOUT) as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue)
        producer = direct.create_session().create_producer(queue)
        producer.send("a")
        message = consumer.receive(TIMEOUT)
        assert message is not None
        proxy.swallow("from the broker", "from the client")
        lost, start = threading.Event(), time.monotonic()
        unsubscribe = events.subscribe(lambda event: lost.set() if event.name == "link_lost" else None)
        healing = threading.Thread(target=lambda: (lost.wait(TIMEOUT), proxy.heal()))
        healing.start()
        again = consumer.receive(TIMEOUT)
        unsubscribe()
        assert lost.is_set()
        assert again is not None, f"nothing came within {time.monotonic() - start:.1f} s"
        assert again.text == "a"
        again.acknowledge()
        healing.join(TIMEOUT)
    assert remaining_bodies(url, queue) == []


def test_slow_listener_does_not_cause_idle_timeout(url: str, queue: str) -> None:
    """Heartbeats continue while the listener runs, and the message is acknowledged on the same connection."""
    lost: list[str] = []
    unsubscribe = events.subscribe(lambda event: lost.append(event.name) if event.name == "link_lost" else None)
    done = threading.Event()

    def listener(message: Message) -> None:
        threading.Event().wait(5.0)  # longer than the idle timeout
        done.set()

    with jmsclient.connect(f"{url}{'&' if '?' in url else '?'}idle_timeout=2") as connection:
        connection.create_session().create_producer(queue).send("long")
        consumer = connection.create_session().create_consumer(queue, listener=listener)
        assert done.wait(TIMEOUT)
        consumer.close()
    unsubscribe()
    assert lost == []
    assert remaining_bodies(url, queue) == []


def test_large_message_survives_receive_timeout_on_slow_network(url: str, queue: str, start_proxy: StartProxy) -> None:
    """A receive that times out during the transfer returns None, and the next receive returns the whole message."""
    proxy = start_proxy(url)
    large = secrets.token_bytes(2 << 20)
    with jmsclient.connect(url, request_timeout=60.0) as direct:
        producer = direct.create_session().create_producer(queue)
        for body in (large, b"small", b"small"):
            producer.send(body)
    with jmsclient.connect(proxy.url, request_timeout=60.0) as connection:
        consumer = connection.create_session().create_consumer(queue)
        proxy.slow(len(large) / (2 * TIMEOUT))
        start = time.monotonic()
        first = consumer.receive(0.2)
        assert first is None
        assert time.monotonic() - start < TIMEOUT, "the receive waited for the transfer"
        proxy.slow(1 << 20)
        received = [consumer.receive(30) for _ in range(3)]
        assert time.monotonic() - start > 1.5, "the link was not slow"
    assert [None if message is None else message.delivery_count for message in received] in ([1, 1, 1], [-1, -1, -1])
    digests = [hashlib.sha256(message.body).hexdigest() if message is not None else None for message in received]  # type: ignore[arg-type]
    assert digests == [hashlib.sha256(body).hexdigest() for body in (large, b"small", b"small")]


@pytest.mark.rule("IF-18")
def test_unanswered_drain_keeps_order_and_delivery_counts(url: str, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client detaches the link, releases its buffer, and receives the messages again on a new link."""
    texts = [str(number) for number in range(5)]
    with jmsclient.connect(f"{url}{'&' if '?' in url else '?'}drain_timeout=1") as connection:
        if connection.capabilities.drain == "no":
            return
        consumer = connection.create_session().create_consumer(queue, prefetch=10)
        connection.create_session().create_producer(queue).send_many(texts)
        consumer._core.intake.request_window()  # as `receive` would
        wait_until(lambda: consumer.read_ahead.buffered_messages == len(texts))
        with monkeypatch.context() as patched:
            patched.setattr("jmsclient_amqp.engine.receiving.ReceivingLink.drain", lambda link: None)
            consumer._core.intake.drain(None)  # as `receive` does when the buffer is empty
        received = [consumer.receive(TIMEOUT) for _ in texts]
        assert [message.text for message in received if message is not None] == texts
        assert {message.delivery_count for message in received if message is not None} in ({1}, {-1})
        counters = consumer.read_ahead
        assert (counters.fetched, counters.delivered, counters.released) == (10, 5, 5)
    assert remaining_bodies(url, queue) == []


@pytest.mark.rule("RA-7")
@pytest.mark.parametrize("reconnect", ["yes", "no"])
def test_browser_raises_on_connection_loss(url: str, queue: str, start_proxy: StartProxy, reconnect: str) -> None:
    proxy = start_proxy(url)
    count = 250
    through = f"{proxy.url}{'&' if '?' in proxy.url else '?'}reconnect={reconnect}"
    with jmsclient.connect(url) as direct, jmsclient.connect(through, request_timeout=TIMEOUT) as connection:
        if not connection.capabilities.browse:
            return
        direct.create_session().create_producer(queue, persistent=False).send_many(str(number) for number in range(count))
        seen: list[str | None] = []

        def browse() -> None:
            for message in connection.create_session().create_browser(queue):
                seen.append(message.text)
                if len(seen) == 100:
                    proxy.cut()

        with pytest.raises(ConnectionLostError):
            browse()
        assert 100 <= len(seen) < count
        assert seen == [str(number) for number in range(len(seen))]
        if reconnect == "yes":
            again = [message.text for message in connection.create_session().create_browser(queue)]
            assert again == [str(number) for number in range(count)]
