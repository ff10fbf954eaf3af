"""A listener that raises in a TRANSACTED session: the rollback, and the dead letter of a message that keeps failing (IF-12)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from jmsclient import AcknowledgeMode, Connection, Message, Queue, RequestTimeoutError, Session
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.jms.receiving import failure_tracker, listener_rollback
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.message.copies import faithful_copy
from jmsclient.message.dead_letter import DeadLetterRecord
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("IF-12")
SHARED_RETRY_DELAYS = listener_rollback.SHARED_RETRY_DELAYS


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failure_tracker, "INITIAL_REDELIVERY_DELAY", 1e-9)
    monkeypatch.setattr(listener_rollback, "SHARED_RETRY_DELAYS", (1e-9, 1e-9))


@pytest.fixture
def session(connection: Connection) -> Iterator[Session]:
    connection._core.transport.error_destination = Queue("DLQ")  # the scripted backend has none
    with connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        yield session


class Forwarder:
    """Forwards each text, and commits after `per_commit` messages. It raises after forwarding a text that begins with `!`."""

    def __init__(self, session: Session, per_commit: int = 1, *, failures: int = 1000, rolls_back: bool = False) -> None:
        self.calls: list[str] = []
        self.failures = failures
        self._session = session
        self._per_commit = per_commit
        self._rolls_back = rolls_back
        self._uncommitted = 0
        self._output = session.create_producer("OUT")
        self.consumer = session.create_consumer("Q", listener=self)

    def __call__(self, message: Message) -> None:
        self.calls.append(message.text)
        self._output.send(message.text)
        if message.text.startswith("!") and self.calls.count(message.text) <= self.failures:
            self._uncommitted = 0
            if self._rolls_back:
                self._session.rollback()
            raise ValueError("bad order")
        self._uncommitted += 1
        if self._uncommitted == self._per_commit:
            self._uncommitted = 0
            self._session.commit()


def take(connection: Connection, queue: str, count: int) -> list[Message]:
    """Receive a queue's messages, and check that it has no more."""
    with connection.create_session() as session:
        consumer = session.create_consumer(queue)
        messages = [consumer.receive(TIMEOUT) for _ in range(count)]
        assert consumer.receive(0) is None
    return messages


def texts(connection: Connection, queue: str, count: int) -> list[str]:
    return [message.text for message in take(connection, queue, count)]


@pytest.mark.parametrize("per_commit", [1, 3])
def test_failed_call_is_rolled_back_and_repeated(connection, session, put, per_commit):
    put("a", "!b", "c")
    Forwarder(session, per_commit, failures=1)
    assert texts(connection, "OUT", 3) == ["a", "!b", "c"]
    assert texts(connection, "DLQ", 0) == []


@pytest.mark.parametrize("rolls_back", [False, True])
def test_message_that_keeps_failing_is_dead_lettered_without_a_brokers_limit(connection, session, put, rolls_back):
    if connection.capabilities.administration:
        connection.administration.create_queue("Q", redelivery_limit=-1)
    put("a", "!b")
    forwarder = Forwarder(session, rolls_back=rolls_back)
    (letter,) = take(connection, "DLQ", 1)
    record = DeadLetterRecord.read(letter.properties)
    assert (letter.text, record.original_destination, record.error_type) == ("!b", "queue:///Q", "ValueError")
    assert forwarder.calls == ["a", *["!b"] * listener_rollback.MAX_FAILURES]
    session.close()
    assert (texts(connection, "OUT", 1), texts(connection, "Q", 0)) == (["a"], [])


@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize("bad_count", [1, 7])
def test_other_messages_of_the_transaction_are_not_dead_lettered(connection, session, put, bad_count, rolls_back):
    bad = [f"!{number}" for number in range(bad_count)]
    put("a", "b", *bad, "c")
    Forwarder(session, 3, rolls_back=rolls_back)
    assert texts(connection, "OUT", 3) == ["a", "b", "c"]
    assert texts(connection, "DLQ", bad_count) == bad


def test_dead_letter_is_undone_with_its_transaction(connection, session, put):
    put("a", "!b", "c")
    forwarder = Forwarder(session, 10)
    wait_until(lambda: "c" in forwarder.calls)
    session.close()
    assert (texts(connection, "DLQ", 0), texts(connection, "Q", 3)) == ([], ["a", "!b", "c"])


def test_requeued_dead_letter_reaches_the_listener(connection, session, put):
    put("!a")
    forwarder = Forwarder(session, failures=listener_rollback.MAX_FAILURES)
    (letter,) = take(connection, "DLQ", 1)
    transport_session = connection._core.transport.open_session(transacted=False, deadline=None)
    copy = faithful_copy(letter.arrival.content, "queue:///Q", str)
    SenderCache(transport_session, SYSTEM_CLOCK).send(Queue("Q"), [copy])
    assert texts(connection, "OUT", 1) == ["!a"]
    assert len(forwarder.calls) == listener_rollback.MAX_FAILURES + 1


def test_error_after_the_commit_undoes_only_the_later_work(connection, session, put):
    def forward(message: Message) -> None:
        output.send(message.text)
        session.commit()
        if message.text == "a":
            output.send("half done")
            raise ValueError("too late")

    put("a", "b")
    output = session.create_producer("OUT")
    session.create_consumer("Q", listener=forward)
    assert texts(connection, "OUT", 2) == ["a", "b"]


def test_commit_after_a_failed_rollback_publishes_nothing(connection, session, put):
    def fail_once(**arguments: object) -> None:
        del transport_session.rollback
        raise RequestTimeoutError("no answer")

    transport_session = session._core.transport_session
    transport_session.rollback = fail_once
    put("!a", "b")
    Forwarder(session, failures=1)
    assert texts(connection, "OUT", 2) == ["!a", "b"]


def test_listener_pauses_before_a_message_is_tried_again(clocked_connection, clock, put, monkeypatch):
    monkeypatch.setattr(failure_tracker, "INITIAL_REDELIVERY_DELAY", 5.0)
    put("!a")
    with clocked_connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        forwarder = Forwarder(session, failures=2)
        wait_until(lambda: forwarder.consumer._core.listener_delivery.redelivery.paused)
        assert forwarder.calls == ["!a"] * 2
        wait_until(lambda: clock.advance(5.0) or len(forwarder.calls) == 3)


def test_short_outage_dead_letters_nothing_in_a_transaction_of_several_messages(clocked_connection, clock, put, monkeypatch):
    monkeypatch.setattr(listener_rollback, "SHARED_RETRY_DELAYS", SHARED_RETRY_DELAYS)
    clocked_connection._core.transport.error_destination = Queue("DLQ")
    outage_end, batch, stored = clock.monotonic() + 10, [], []

    def store_in_pairs(message: Message) -> None:
        batch.append(message.text)
        if len(batch) == 2:
            rows, batch[:] = batch[:], []
            if clock.monotonic() < outage_end:
                raise ConnectionRefusedError("the database is down")
            session.commit()
            stored.extend(rows)

    put("a", "b", "c", "d")
    with clocked_connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        redelivery = session.create_consumer("Q", listener=store_in_pairs)._core.listener_delivery.redelivery
        wait_until(lambda: (redelivery.paused and clock.advance(0.5)) or len(stored) == 4)
    assert stored == ["a", "b", "c", "d"]


def test_message_stays_with_the_listener_if_no_queue_takes_dead_letters(connection, session, put):
    connection._core.transport.error_destination = None
    if connection.capabilities.administration:
        connection.administration.create_queue("Q", redelivery_limit=-1, error_destination=None)
    put("!a")
    Forwarder(session, failures=2 * listener_rollback.MAX_FAILURES)
    assert texts(connection, "OUT", 1) == ["!a"]
