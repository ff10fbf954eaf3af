"""CLIENT sessions: acknowledge, recover, and calls in the wrong state (IF-9, IF-14, IF-27, IF-39)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jmsclient import AcknowledgeMode, Connection, IllegalStateError, connect
from tests.support.jms import fill, receive_message

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
CLIENT = AcknowledgeMode.CLIENT


@pytest.mark.slow_except(1)
def test_acknowledge_covers_all_messages_delivered_by_the_session(
    url: str, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a1", "a2", "a3", "a4", "a5", queue="Q1")
    put("b1", "b2", queue="Q2")
    with connect(url) as connection:
        session = connection.create_session(CLIENT)
        c1, c2 = session.create_consumer("Q1"), session.create_consumer("Q2")
        a1 = receive_message(c1)
        assert (receive_message(c2).text, receive_message(c1).text) == ("b1", "a2")
        a1.acknowledge()
    assert remaining_messages("Q1") == [("a3", 1), ("a4", 1), ("a5", 1)]
    assert remaining_messages("Q2") == [("b2", 1)]


def test_calls_in_wrong_session_state_raise(url: str, put: Put, remaining_messages: RemainingMessages) -> None:
    put("m1", "m2", "m3")
    with connect(url) as connection:
        session = connection.create_session(CLIENT)
        consumer = session.create_consumer("Q")
        m1 = receive_message(consumer)
        receive_message(consumer)
        m1.acknowledge()
        m1.acknowledge()
        m3 = receive_message(consumer)
        for call in (session.commit, session.rollback):
            with pytest.raises(IllegalStateError, match="TRANSACTED"):
                call()
        session.close()
        session.close()
        with pytest.raises(IllegalStateError, match="closed"):
            m3.acknowledge()
        with pytest.raises(IllegalStateError, match="closed"):
            session.acknowledge()
    connection.close()
    assert remaining_messages() == [("m3", 2)]


def test_acknowledge_is_ignored_in_auto_mode(connection: Connection, put: Put) -> None:
    put("m")
    session = connection.create_session()
    message = receive_message(session.create_consumer("Q"))
    message.acknowledge()
    session.close()
    message.acknowledge()


def test_after_recover_the_old_message_does_not_acknowledge_the_redelivery(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("m")
    session = connection.create_session(CLIENT)
    consumer = session.create_consumer("Q")
    old = receive_message(consumer)
    session.recover()
    again = receive_message(consumer)
    assert (again.text, again.delivery_count, again.redelivered) == ("m", 2, True)
    old.acknowledge()
    session.close()
    assert remaining_messages() == [("m", 3)]


def test_recover_redelivers_in_order(connection: Connection, put: Put) -> None:
    put("a", "b", "c", "d")
    session = connection.create_session(CLIENT)
    consumer = session.create_consumer("Q")
    assert [receive_message(consumer).text for _ in range(2)] == ["a", "b"]
    session.recover()
    messages = [receive_message(consumer) for _ in range(4)]
    assert [(message.text, message.delivery_count) for message in messages] == [("a", 2), ("b", 2), ("c", 1), ("d", 1)]
    session.acknowledge()


@pytest.mark.rule("IF-9")
def test_message_can_be_acknowledged_after_its_consumer_closes(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", "c")
    session = connection.create_session(CLIENT)
    consumer = session.create_consumer("Q")
    first = receive_message(consumer)
    report = consumer.close()
    assert report.discarded == 0
    first.acknowledge()
    assert session._core.resources.lingering == ()
    session.close()
    assert remaining_messages() == [("b", 1), ("c", 1)]


@pytest.mark.rule("IF-27")
def test_session_close_requeues_delivered_messages_with_higher_count(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b")
    session = connection.create_session(CLIENT)
    consumer = session.create_consumer("Q")
    receive_message(consumer)
    consumer.close()
    session.close()
    assert remaining_messages() == [("a", 2), ("b", 1)]


@pytest.mark.slow
@pytest.mark.rule("RA-14")
def test_opening_and_closing_consumers_does_not_change_delivery_counts(
    url: str, put: Put, remaining_messages: RemainingMessages
) -> None:
    put(*[str(number) for number in range(10)])
    with connect(url) as connection:
        for _ in range(20):
            session = connection.create_session()
            consumer = session.create_consumer("Q", prefetch=10)
            fill(consumer, 10)
            assert consumer.close().released == 10
            session.close()
    assert remaining_messages() == [(str(number), 1) for number in range(10)]


@pytest.mark.rule("RA-3")
def test_client_acknowledge_session_inhibits_read_ahead(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", persistent=False)
    session = connection.create_session(CLIENT)
    consumer = session.create_consumer("queue:///Q?readAheadAllowed=YES")
    assert consumer.read_ahead.status.name == "INHIBITED"
    receive_message(consumer)
    session.close()
    assert remaining_messages() == [("a", 2), ("b", 1)]
