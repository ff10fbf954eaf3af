"""Automatic reconnection: how an outage affects receives, acknowledgements, sends and transactions (IF-27, IF-28, IF-39)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, Message, Session, connect, events
from jmsclient.clock import Wakeup
from jmsclient.errors import (
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing.manual_clock import ManualClock, ManualWakeup
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.transport.contract import Arrival
from jmsclient.transport.registry import parse_failover_urls
from tests.support.jms import fill
from tests.support.waiting import wait_until

FAST_RECONNECT = "initial_reconnect_delay=0.001&max_reconnect_delay=0.01"


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as backend:
        yield backend
        assert backend.violations == []


@pytest.fixture
def connection(backend: ScriptedBackend) -> Iterator[Connection]:
    with connect(f"failover:({backend.url})?{FAST_RECONNECT}", request_timeout=5.0) as connection:
        yield connection


@pytest.fixture
def event_names() -> Iterator[list[str]]:
    names: list[str] = []
    unsubscribe = events.subscribe(lambda event: names.append(event.name))
    yield names
    unsubscribe()


class Outage:
    """Makes the broker unavailable between `begin` and `end`."""

    def __init__(self, backend: ScriptedBackend, connection: Connection) -> None:
        self._backend = backend
        self._connection = connection

    def begin(self) -> None:
        self._backend.refuse_connect(ConnectionLostError("nobody listens"))
        self._backend.lose_link()
        self._wait(lambda: (thread := self._link._thread) and thread.ident)  # reconnecting starts after the consumers are told

    def end(self) -> None:
        self._backend.refuse_connect(None)
        self._wait(lambda: self._link.present is not None)

    def drop_and_restore(self) -> None:
        """Drop the connection and wait until the client has reconnected."""
        self.begin()
        self.end()

    @property
    def _link(self) -> Any:
        return self._connection._core.transport

    def _wait(self, condition: Callable[[], object]) -> None:
        wait_until(condition)


@pytest.fixture
def outage(backend: ScriptedBackend, connection: Connection) -> Outage:
    return Outage(backend, connection)


def in_thread(call: Callable[[], object]) -> tuple[threading.Thread, list[object]]:
    results: list[object] = []

    def run() -> None:
        try:
            results.append(call())
        except Exception as error:
            results.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread, results


# -- receiving ----------------------------------------------------------------------------------------------------------


def test_blocked_receive_survives_outage(
    backend: ScriptedBackend, connection: Connection, outage: Outage, event_names: list[str]
) -> None:
    consumer = connection.create_session().create_consumer("Q")
    thread, results = in_thread(lambda: consumer.receive(5.0))
    wait_until(lambda: consumer._reader.active)
    outage.drop_and_restore()
    backend.deliver("Q", "after")
    thread.join(20)
    assert [result.text for result in results if isinstance(result, Message)] == ["after"]
    assert connection._core.failure is None
    assert event_names.count("link_lost") == event_names.count("link_back") == 1  # one event of each kind per outage
    assert "lost" not in event_names


def test_receive_times_out_during_outage(connection: Connection, outage: Outage, backend: ScriptedBackend) -> None:
    consumer = connection.create_session().create_consumer("Q")
    outage.begin()
    assert consumer.receive(0.05) is None
    assert consumer.receive(0) is None
    outage.end()
    backend.deliver("Q", "later")
    message = consumer.receive(5.0)
    assert message is not None
    assert message.text == "later"


@pytest.mark.rule("RA-26")
@pytest.mark.parametrize("prefetch", [0, 1, 10, 100])
def test_kept_messages_are_dropped_from_buffer_and_redelivered_after_outage(
    prefetch: int, backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    """Kept messages of a lost receiver count as released (RA-26), and demand never exceeds the window (IF-17)."""
    consumer = connection.create_session().create_consumer("Q", prefetch=prefetch)
    backend.deliver("Q", [f"m{number}" for number in range(30)])
    first = consumer.receive(5.0)
    assert first is not None
    if prefetch > 1:
        wait_until(lambda: consumer.read_ahead.buffered_messages > 0)
    outage.begin()
    assert consumer.read_ahead.buffered_messages == 0
    outage.end()
    seen, counts = [first.text], []
    while (message := consumer.receive(0.2)) is not None:
        seen.append(message.text)
        counts.append(message.delivery_count)
        assert backend.demand("Q") <= max(1, prefetch)
    assert seen == [f"m{number}" for number in range(30)]
    counters = consumer._core.intake.counters
    assert counts == [2] * counters.released + [1] * (29 - counters.released)  # the broker counts the loss for the buffered ones
    assert counters.fetched == counters.delivered + counters.released


def test_taken_messages_survive_outage_and_are_delivered_first(
    backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    """The broker no longer has taken messages, so they must stay in the buffer (RA-3)."""
    consumer = connection.create_session().create_consumer("queue:///Q?readAheadAllowed=YES")
    backend.deliver("Q", ["taken"], persistent=False)
    backend.deliver("Q", ["kept"])
    fill(consumer, 2)
    outage.begin()
    assert consumer.read_ahead.buffered_messages == consumer.read_ahead.buffered_taken == 1
    message = consumer.receive(0)  # while disconnected
    assert message is not None
    assert message.text == "taken"
    outage.end()
    message = consumer.receive(5.0)
    assert message is not None
    assert message.text == "kept"
    assert consumer.receive(0) is None


def test_listener_resumes_after_outage(backend: ScriptedBackend, connection: Connection, outage: Outage) -> None:
    seen: list[str | None] = []
    consumer = connection.create_session().create_consumer("Q")
    consumer.listener = lambda message: seen.append(message.text)
    backend.deliver("Q", ["a"])
    wait_until(lambda: seen == ["a"])
    outage.drop_and_restore()
    backend.deliver("Q", ["b", "c"])
    wait_until(lambda: seen == ["a", "b", "c"])


def test_creating_consumer_during_outage_waits_for_reconnect(
    backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    session = connection.create_session()
    outage.begin()
    thread, results = in_thread(lambda: session.create_consumer("Q").receive(5.0))
    other, sessions = in_thread(connection.create_session)
    backend.deliver("Q", "m")
    outage.end()
    thread.join(20)
    other.join(20)
    assert [result.text for result in results if isinstance(result, Message)] == ["m"]
    assert isinstance(sessions[0], Session)


def test_waiting_for_reconnect_does_not_block_background_executor(connection: Connection, outage: Outage) -> None:
    """The main thread waits for the reconnect itself, so the background executor stays available to other threads."""
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    outage.begin()

    def close() -> None:
        consumer.close()  # if this close waited for the main thread, the outage would never end
        outage.end()

    closer = threading.Timer(0.05, close)
    closer.start()
    with connection.create_session() as other:  # on the main thread
        other.create_consumer("R").close()
    closer.join()


def test_receive_raises_broker_error_if_reopen_is_refused(backend: ScriptedBackend, connection: Connection, outage: Outage) -> None:
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    outage.begin()
    backend.refuse_attach(InvalidDestinationError("no such queue any more"))
    outage.end()
    wait_until(lambda: consumer._core.intake.ended)
    with pytest.raises(InvalidDestinationError, match="no such queue"):
        consumer.receive(10)
    backend.refuse_attach(None)
    assert session.create_consumer("Q").receive(0) is None  # the session is still usable


def test_receiver_that_cannot_reopen_yet_does_not_block_other_sessions(
    backend: ScriptedBackend, connection: Connection, outage: Outage, event_names: list[str]
) -> None:
    """For example, the broker may still consider a subscription to be in use by the lost connection."""
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    producer = connection.create_session().create_producer("R")
    outage.begin()
    backend.refuse_attach(IllegalStateError("somebody else has it"))
    outage.end()
    wait_until(lambda: "receiver_lost" in event_names)
    backend.refuse_attach(None)
    producer.send("r")
    backend.deliver("Q", "m")
    message = consumer.receive(5.0)
    assert message is not None


def test_temporary_queue_created_after_reconnect_has_new_name(connection: Connection, outage: Outage) -> None:
    """The broker deletes a temporary queue with its connection, and the client does not recreate it."""
    session = connection.create_session()
    queue = session.create_temporary_queue()
    outage.drop_and_restore()
    assert session.create_temporary_queue().name != queue.name


# -- receivers closed by the broker --


def test_receiver_closed_by_broker_is_reopened(backend: ScriptedBackend, connection: Connection, event_names: list[str]) -> None:
    consumer = connection.create_session().create_consumer("Q")
    backend.deliver("Q", ["m1", "m2"])
    fill(consumer, 2)
    backend.close_receivers(ConnectionLostError("closed for no good reason"))
    wait_until(lambda: "receiver_lost" in event_names)
    for text in ("m1", "m2"):
        message = consumer.receive(5.0)
        assert message is not None
        assert message.text == text
    assert "link_lost" not in event_names
    assert consumer.receive(0) is None


def test_consumer_fails_if_broker_closes_receiver_and_refuses_reopen(backend: ScriptedBackend, connection: Connection) -> None:
    consumer = connection.create_session().create_consumer("Q")
    backend.refuse_attach(InvalidDestinationError("no such queue any more"))
    backend.close_receivers(None)
    wait_until(lambda: consumer._core.intake.ended)
    with pytest.raises(InvalidDestinationError):
        consumer.receive(10)


def test_consumer_fails_if_broker_closes_receiver_with_permanent_error(backend: ScriptedBackend, connection: Connection) -> None:
    consumer = connection.create_session().create_consumer("Q")
    backend.close_receivers(InvalidDestinationError("deleted"))
    wait_until(lambda: consumer._core.intake.ended)
    with pytest.raises(InvalidDestinationError, match="deleted"):
        consumer.receive(10)


def test_session_that_cannot_reopen_receiver_forces_reconnect(
    backend: ScriptedBackend, connection: Connection, event_names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A broker that is shutting down ends its sessions first, and may not close the connection for a long time."""
    monkeypatch.setattr("jmsclient.transport.reconnect.transport.LOSS_REPORT_TIMEOUT", 0.05)
    consumer = connection.create_session().create_consumer("Q")
    backend.refuse_attach(ConnectionLostError("the session has ended"))
    backend.close_receivers(ConnectionLostError("the session has ended"))
    wait_until(lambda: "link_lost" in event_names)
    backend.refuse_attach(None)
    backend.deliver("Q", "m")
    message = consumer.receive(5.0)
    assert message is not None
    assert connection._core.failure is None


def test_session_that_cannot_reopen_sender_forces_reconnect(
    backend: ScriptedBackend, connection: Connection, event_names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.transport.reconnect.transport.LOSS_REPORT_TIMEOUT", 0.05)
    producer = connection.create_session().create_producer("R", send_timeout=5.0)
    producer.send("r1")
    backend.refuse_sends(ConnectionLostError("the session has ended"))
    with pytest.raises(SendError, match="nothing was sent"):
        producer.send("r2")
    backend.refuse_sends(None)
    backend.refuse_attach(ConnectionLostError("the session has ended"))
    _thread, results = in_thread(lambda: producer.send("r3"))
    wait_until(lambda: "link_lost" in event_names)
    backend.refuse_attach(None)
    wait_until(lambda: results)
    assert [content.body() for content in backend.waiting("R")] == ["r1", "r3"]


def test_close_during_receiver_reopen_leaves_no_thread(backend: ScriptedBackend, connection: Connection) -> None:
    before = set(threading.enumerate())
    consumer = connection.create_session().create_consumer("Q")
    backend.refuse_attach(IllegalStateError("somebody else has it"))
    backend.close_receivers(None)
    consumer.close()
    connection.close(10.0)
    wait_until(lambda: not [thread for thread in set(threading.enumerate()) - before if "reopen" in thread.name])


# -- acknowledging ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("mode", [AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL])
def test_stale_acknowledge_does_not_settle_the_redelivery(
    mode: AcknowledgeMode, backend: ScriptedBackend, connection: Connection, outage: Outage, event_names: list[str]
) -> None:
    consumer = connection.create_session(mode).create_consumer("Q", prefetch=1)
    backend.deliver("Q", ["m1", "m2"])
    old = consumer.receive(5.0)
    assert old is not None
    outage.drop_and_restore()
    again = consumer.receive(5.0)
    assert again is not None
    assert (again.text, again.delivery_count) == ("m1", 2)  # the application has already seen the message
    old.acknowledge()
    assert event_names.count("stale_acknowledge") == 1
    assert backend.settlements == []
    assert again.message_id in backend.unsettled("Q")
    again.acknowledge()
    assert [settlement.message_id for settlement in backend.settlements] == [again.message_id]


def test_session_acknowledge_skips_deliveries_of_lost_connection(
    backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer("Q", prefetch=1)
    backend.deliver("Q", ["m1"])
    assert consumer.receive(5.0) is not None
    outage.begin()
    session.acknowledge()  # has nothing to acknowledge, so it does not wait for the reconnect
    session.recover()
    outage.end()
    assert backend.settlements == []
    message = consumer.receive(5.0)
    assert message is not None
    session.acknowledge()
    assert len(backend.settlements) == 1


def test_iteration_redelivers_current_message_after_outage(
    backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    """The message that was current at the connection loss is redelivered, and its late acknowledgement is ignored (IF-39)."""
    consumer = connection.create_session().create_consumer("Q", prefetch=1)
    backend.deliver("Q", ["m1", "m2"])
    seen: list[tuple[str | None, int]] = []
    for message in consumer:
        seen.append((message.text, message.delivery_count))
        if len(seen) == 1:
            outage.drop_and_restore()
        if message.text == "m2":
            break
    assert seen == [("m1", 1), ("m1", 2), ("m2", 1)]


def test_flushing_dups_ok_acknowledgements_after_an_outage_does_not_raise(
    backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    session = connection.create_session(AcknowledgeMode.DUPS_OK)
    consumer = session.create_consumer("Q")
    backend.deliver("Q", ["m1"])
    assert consumer.receive(5.0) is not None
    outage.drop_and_restore()
    consumer._core.feed.flush_acknowledgements()
    message = consumer.receive(0.3)
    assert message is None or message.text == "m1"


# -- sending ------------------------------------------------------------------------------------------------------------


def test_send_during_outage_waits_for_reconnect(backend: ScriptedBackend, connection: Connection, outage: Outage) -> None:
    producer = connection.create_session().create_producer("Q")
    producer.send("before")
    outage.begin()
    thread, results = in_thread(lambda: producer.send("during"))
    outage.end()
    thread.join(20)
    assert results == [backend.waiting("Q")[-1].message_id]
    assert [content.body() for content in backend.waiting("Q")] == ["before", "during"]


def test_send_during_outage_times_out_as_unsent(backend: ScriptedBackend, connection: Connection, outage: Outage) -> None:
    producer = connection.create_session().create_producer("Q", send_timeout=0.05)
    producer.send("before")
    outage.begin()
    with pytest.raises(SendError, match="nothing was sent") as raised:
        producer.send("during")
    assert len(raised.value.unsent) == 1
    assert raised.value.in_doubt == ()
    outage.end()
    assert backend.sent == 1


def test_in_flight_send_is_in_doubt_and_not_repeated(backend: ScriptedBackend, connection: Connection, outage: Outage) -> None:
    producer = connection.create_session().create_producer("Q")
    backend.hold_confirmations()
    thread, results = in_thread(lambda: producer.send("m"))
    wait_until(lambda: backend.sent == 1)
    outage.begin()
    backend.release_confirmations()
    outage.end()
    thread.join(20)
    assert isinstance(results[0], SendError)
    assert len(results[0].in_doubt) == 1
    assert backend.sent == 1
    producer.send("next")
    assert backend.sent == 2


# -- transactions -------------------------------------------------------------------------------------------------------


@pytest.fixture
def transacted(connection: Connection) -> Session:
    return connection.create_session(AcknowledgeMode.TRANSACTED)


def test_connection_loss_before_commit_rolls_back(
    backend: ScriptedBackend, transacted: Session, outage: Outage, connection: Connection
) -> None:
    consumer = transacted.create_consumer("Q")
    producer = transacted.create_producer("R")
    backend.deliver("Q", ["m1"])
    assert consumer.receive(5.0) is not None
    producer.send("r1")
    outage.drop_and_restore()
    producer.send("r1 again, in what is lost already")
    with pytest.raises(TransactionRolledBackError) as raised:
        transacted.commit()
    assert isinstance(raised.value.__cause__, ConnectionLostError)
    assert backend.waiting("R") == []
    transacted.commit()  # the next transaction is empty
    assert backend.waiting("R") == []
    message = consumer.receive(5.0)
    assert message is not None
    assert message.delivery_count == 2
    producer.send("r1")
    transacted.commit()
    assert [content.body() for content in backend.waiting("R")] == ["r1"]
    assert consumer.receive(0) is None


@pytest.mark.rule("IF-28")
def test_commit_raises_after_another_thread_closed_the_session(backend: ScriptedBackend, transacted: Session) -> None:
    transacted.create_producer("R").send("r1")
    transacted._core.transport_session.close(None)
    with pytest.raises(TransactionRolledBackError, match="the session was closed"):
        transacted._core.transport_session.commit(None)
    assert backend.waiting("R") == []


def test_commit_while_disconnected_raises_transaction_rolled_back(
    backend: ScriptedBackend, transacted: Session, outage: Outage
) -> None:
    transacted.create_producer("R").send("r1")
    outage.begin()
    with pytest.raises(TransactionRolledBackError):
        transacted.commit()
    transacted.commit()
    outage.end()
    assert backend.waiting("R") == []


def test_rollback_while_disconnected_succeeds(backend: ScriptedBackend, transacted: Session, outage: Outage) -> None:
    consumer = transacted.create_consumer("Q")
    backend.deliver("Q", ["m1"])
    assert consumer.receive(5.0) is not None
    outage.begin()
    transacted.rollback()
    outage.end()
    message = consumer.receive(5.0)
    assert message is not None
    transacted.commit()
    assert consumer.receive(0) is None


def test_transaction_spanning_reconnect_rolls_back(
    backend: ScriptedBackend, transacted: Session, outage: Outage, connection: Connection
) -> None:
    """The receive on the lost connection and the send on the new connection belong to one transaction, which cannot commit."""
    consumer = transacted.create_consumer("Q")
    producer = transacted.create_producer("R")
    backend.deliver("Q", ["m1"])
    assert consumer.receive(5.0) is not None
    outage.drop_and_restore()
    producer.send("r1")
    with pytest.raises(TransactionRolledBackError):
        transacted.commit()
    assert backend.waiting("R") == []


def test_empty_transaction_survives_an_outage(backend: ScriptedBackend, transacted: Session, outage: Outage) -> None:
    consumer = transacted.create_consumer("Q")
    outage.drop_and_restore()
    backend.deliver("Q", ["m1"])
    assert consumer.receive(5.0) is not None
    transacted.commit()
    assert backend.waiting("Q") == []


def test_commit_in_doubt_is_not_repeated(backend: ScriptedBackend, transacted: Session, outage: Outage) -> None:
    producer = transacted.create_producer("R")
    producer.send("r1")
    backend.refuse_commits(TransactionInDoubtError("the link was lost"), applied=True)
    with pytest.raises(TransactionInDoubtError):
        transacted.commit()
    backend.refuse_commits(None)
    outage.drop_and_restore()
    transacted.commit()
    assert [content.body() for content in backend.waiting("R")] == ["r1"]


def test_transacted_send_in_flight_raises_transaction_rolled_back_on_connection_loss(
    backend: ScriptedBackend, transacted: Session, outage: Outage
) -> None:
    producer = transacted.create_producer("R")
    backend.hold_confirmations()
    _thread, results = in_thread(lambda: producer.send("r1"))
    wait_until(lambda: backend.sent == 1)
    outage.begin()
    backend.release_confirmations()
    outage.end()
    wait_until(lambda: results)
    assert isinstance(results[0], TransactionRolledBackError)
    with pytest.raises(TransactionRolledBackError):
        transacted.commit()  # the transaction stays failed until a commit or rollback
    producer.send("r2")
    transacted.commit()
    assert [content.body() for content in backend.waiting("R")] == ["r2"]


def test_first_send_of_transaction_uses_the_new_connection(
    backend: ScriptedBackend, transacted: Session, connection: Connection
) -> None:
    producer = transacted.create_producer("R")
    backend.lose_link()
    producer.send("r1")  # succeeds whether or not the client has detected the loss
    transacted.commit()
    assert [content.body() for content in backend.waiting("R")] == ["r1"]


# -- capabilities -------------------------------------------------------------------------------------------------------


def test_features_missing_after_failover_are_refused() -> None:
    lesser = replace(DEFAULT_CAPABILITIES, transactions=False, browse=False)
    with (
        ScriptedBackend() as primary,
        ScriptedBackend(lesser) as backup,
        connect(f"failover:({primary.url},{backup.url})?{FAST_RECONNECT}", request_timeout=2.0) as connection,
    ):
        transacted = connection.create_session(AcknowledgeMode.TRANSACTED)
        session = connection.create_session()
        consumer = session.create_consumer("Q")
        assert connection.capabilities.transactions
        primary.refuse_connect(ConnectionLostError("gone"))
        primary.lose_link()
        wait_until(lambda: not connection.capabilities.transactions)
        backup.deliver("Q", "m")
        assert consumer.receive(5.0) is not None
        with pytest.raises(UnsupportedFeatureError, match="browse"):
            session.create_browser("Q")
        with pytest.raises(UnsupportedFeatureError, match="transactions"):
            transacted.create_producer("R").send("r")


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize("consume_with", ["receive", "iterate", "listen"])
@pytest.mark.parametrize("first", [True, False], ids=["to one that does not", "to one that records"])
def test_hand_overs_are_recorded_only_if_the_current_broker_supports_it_after_failover(
    monkeypatch: pytest.MonkeyPatch, consume_with: str, first: bool
) -> None:
    """The current broker's capabilities, not the first broker's, determine whether a delivery is recorded (IF-11)."""
    recorded: list[tuple[bool, str | None]] = []

    def handing_over(self: ScriptedReceiver, arrivals: Sequence[Arrival]) -> None:
        records = self.transport.capabilities.records_hand_over
        recorded.extend((records, str(arrival.content.body())) for arrival in arrivals)

    monkeypatch.setattr(ScriptedReceiver, "handing_over", handing_over)
    # Lets the scripted backend claim a capability that this test simulates.
    monkeypatch.setattr("jmsclient.testing.scripted.backend.check_capabilities", lambda _: None)
    kinds = [replace(DEFAULT_CAPABILITIES, records_hand_over=records) for records in (first, not first)]
    with (
        ScriptedBackend(kinds[0]) as primary,
        ScriptedBackend(kinds[1]) as backup,
        connect(f"failover:({primary.url},{backup.url})?{FAST_RECONNECT}", request_timeout=2.0) as connection,
    ):
        consumer = connection.create_session().create_consumer("Q")
        seen: list[str | None] = []
        if consume_with == "listen":
            consumer.listener = lambda message: seen.append(message.text)

        def see(backend: ScriptedBackend, text: str) -> None:
            backend.deliver("Q", text)
            if consume_with != "listen":
                message = consumer.receive(5.0) if consume_with == "receive" else next(iter(consumer))
                assert message is not None
                seen.append(message.text)
            wait_until(lambda: text in seen)

        see(primary, "a")
        primary.refuse_connect(ConnectionLostError("gone"))
        primary.lose_link()
        wait_until(lambda: connection.capabilities.records_hand_over is not first)
        see(backup, "b")
    assert recorded == [(True, "a" if first else "b")]


@pytest.mark.rule("RA-13")
def test_idle_buffer_is_still_released_after_failover_to_a_broker_that_counts_releases() -> None:
    lesser = replace(DEFAULT_CAPABILITIES, release_without_count=False)
    clock = ManualClock()
    with ScriptedBackend() as primary, ScriptedBackend(lesser) as backup:
        urls = parse_failover_urls(f"failover:({primary.url},{backup.url})?{FAST_RECONNECT}")
        urls = replace(urls, endpoints=tuple(replace(endpoint, clock=clock) for endpoint in urls.endpoints))
        with connect_to(urls, start=True, request_timeout=60.0, options=ConnectionOptions()) as connection:
            consumer = connection.create_session().create_consumer("Q")
            primary.deliver("Q", "a")
            fill(consumer, 1)
            wait_until(lambda: (clock.advance(1.0), consumer.read_ahead.released)[1] == 1)  # type: ignore[func-returns-value]
            primary.refuse_connect(ConnectionLostError("gone"))
            primary.lose_link()
            wait_until(lambda: (clock.advance(0.1), connection.capabilities.release_without_count)[1] is False)  # type: ignore[func-returns-value]
            assert consumer.receive_no_wait() is None
            backup.deliver("Q", "b")
            fill(consumer, 1)
            wait_until(lambda: (clock.advance(1.0), consumer.read_ahead.released)[1] == 2)  # type: ignore[func-returns-value]
            message = consumer.receive(20)
            assert message is not None
            assert (message.text, message.delivery_count) == ("b", 2)


# -- giving up, closing -------------------------------------------------------------------------------------------------


def test_connection_fails_after_max_reconnect_attempts(backend: ScriptedBackend) -> None:
    errors: list[Exception] = []
    url = f"failover:({backend.url})?{FAST_RECONNECT}&max_reconnect_attempts=3"
    with connect(url, request_timeout=2.0) as connection:
        connection.exception_listener = errors.append
        session = connection.create_session()
        consumer = session.create_consumer("Q")
        thread, results = in_thread(lambda: consumer.receive(5.0))
        wait_until(lambda: consumer._reader.active)
        backend.refuse_connect(ConnectionLostError("nobody listens"))
        backend.lose_link()
        thread.join(20)
        assert isinstance(results[0], ConnectionLostError)
        wait_until(lambda: errors)
        assert "3 attempts" in str(errors[0])
        with pytest.raises(ConnectionLostError):
            session.create_producer("Q").send("m")


@pytest.mark.parametrize("busy", ["send", "receive", "open", "nothing"])
def test_closing_during_an_outage_returns_at_once(
    busy: str, backend: ScriptedBackend, connection: Connection, outage: Outage
) -> None:
    before = set(threading.enumerate())
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    producer = connection.create_session().create_producer("Q")
    producer.send("m0")
    assert consumer.receive(5.0) is not None
    calls: dict[str, Callable[[], object]] = {
        "send": lambda: producer.send("m"),
        "receive": lambda: consumer.receive(20.0),
        "open": connection.create_session,
        "nothing": lambda: None,
    }
    outage.begin()
    thread, results = in_thread(calls[busy])
    if busy == "receive":
        wait_until(lambda: consumer._reader.active)
    connection.close(10.0)
    thread.join(10.0)
    assert not thread.is_alive()
    assert results == [None] or isinstance(results[0], (IllegalStateError, ConnectionLostError))
    wait_until(lambda: not [candidate for candidate in set(threading.enumerate()) - before if "reconnect" in candidate.name])


class _RecordingWakeup(ManualWakeup):
    """A wakeup that records the reconnect thread's timeouts instead of waiting."""

    __slots__ = ("_waits",)

    def __init__(self, clock: ManualClock, waits: list[float]) -> None:
        super().__init__(clock)
        self._waits = waits

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is None or not threading.current_thread().name.startswith("jmsclient-reconnect"):
            return super().wait(timeout)
        self._waits.append(timeout)
        return False


class _NonWaitingClock(ManualClock):
    def __init__(self) -> None:
        super().__init__()
        self.waits: list[float] = []

    def wakeup(self) -> Wakeup:
        return _RecordingWakeup(self, self.waits)


def test_reconnect_delay_doubles_up_to_maximum(backend: ScriptedBackend) -> None:
    """Jitter shortens each delay by up to half, so that clients that were disconnected together do not reconnect together."""
    clock = _NonWaitingClock()
    urls = parse_failover_urls(
        f"failover:({backend.url})?initial_reconnect_delay=1&max_reconnect_delay=8&max_reconnect_attempts=6", clock=clock
    )
    with connect_to(urls, start=True, request_timeout=10.0, options=ConnectionOptions()) as connection:
        backend.refuse_connect(ConnectionLostError("nobody listens"))
        backend.lose_link()
        wait_until(lambda: connection._core.failure is not None)
    for waited, limit in zip(clock.waits[-6:], (1, 2, 4, 8, 8, 8), strict=True):
        assert limit / 2 <= waited <= limit
