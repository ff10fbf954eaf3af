"""DUPS_OK and INDIVIDUAL sessions (IF-39, IF-9, IF-27, RA-3, RA-26)."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from jmsclient import AcknowledgeMode, Connection, IllegalStateError, Message, MessageConsumer
from jmsclient.testing import ManualClock
from tests.support.jms import fill, receive_message
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
Balanced = Callable[[MessageConsumer], bool]
DUPS_OK, INDIVIDUAL = AcknowledgeMode.DUPS_OK, AcknowledgeMode.INDIVIDUAL


def in_a_thread(call: Callable[[], object]) -> None:
    failed: list[BaseException] = []

    def run() -> None:
        try:
            call()
        except BaseException as error:  # re-raised on the calling thread below
            failed.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(10)
    assert not thread.is_alive()
    if failed:
        raise failed[0]


# -- DUPS_OK -------------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-39")
def test_dups_ok_acknowledges_in_batches_of_a_quarter_of_the_prefetch_window(
    clocked_connection: Connection, put: Put, balanced: Balanced
) -> None:
    put(*"abcdefgh")
    session = clocked_connection.create_session(DUPS_OK)
    consumer = session.create_consumer("Q", prefetch=8)
    fill(consumer, 8)
    first = receive_message(consumer)
    assert not first.arrival.settled
    second = receive_message(consumer)
    assert (first.arrival.settled, second.arrival.settled) == (True, True)
    third = receive_message(consumer)
    assert not third.arrival.settled
    assert balanced(consumer)


@pytest.mark.rule("IF-39")
def test_dups_ok_flushes_acknowledgements_after_50_ms(
    clocked_connection: Connection, clock: ManualClock, put: Put, balanced: Balanced
) -> None:
    put("a", "b")
    session = clocked_connection.create_session(DUPS_OK)
    consumer = session.create_consumer("Q")
    fill(consumer, 2)
    for _ in range(2):
        message = receive_message(consumer)
        clocked_connection._core.background.call(lambda: None)  # wait until the executor has scheduled the flush
        clock.advance(0.049)
        clocked_connection._core.background.call(lambda: None)
        assert not message.arrival.settled
        clock.advance(0.002)
        wait_until(lambda message=message: message.arrival.settled)
    assert balanced(consumer)


@pytest.mark.rule("IF-39")
def test_dups_ok_flushes_acknowledgements_before_a_receive_blocks(
    clocked_connection: Connection, put: Put, balanced: Balanced
) -> None:
    put("a", "b")
    session = clocked_connection.create_session(DUPS_OK)
    consumer = session.create_consumer("Q")
    messages = [receive_message(consumer), receive_message(consumer)]
    assert consumer.receive(0) is None
    assert all(message.arrival.settled for message in messages)
    assert balanced(consumer)


@pytest.mark.rule("IF-39")
@pytest.mark.parametrize("action", ["consumer", "session", "recover"])
def test_dups_ok_flushes_at_close_and_recover(
    clocked_connection: Connection, put: Put, remaining_messages: RemainingMessages, balanced: Balanced, action: str
) -> None:
    put("a", "b", "c")
    session = clocked_connection.create_session(DUPS_OK)
    consumer = session.create_consumer("Q")
    messages = [receive_message(consumer), receive_message(consumer)]
    actions: dict[str, Callable[[], object]] = {"consumer": consumer.close, "session": session.close, "recover": session.recover}
    actions[action]()
    assert all(message.arrival.settled for message in messages)
    session.close()
    assert balanced(consumer)
    assert remaining_messages() == [("c", 1)]


@pytest.mark.rule("IF-39")
def test_dups_ok_works_with_iteration_and_listeners(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, balanced: Balanced
) -> None:
    put(*map(str, range(10)))
    with connection.create_session(DUPS_OK) as session:
        consumer = session.create_consumer("Q")
        iterated = []
        for message in consumer:
            iterated.append(message.text)
            if len(iterated) == 5:
                break
        consumer.close()
        assert balanced(consumer)
    received: list[str | None] = []
    done = threading.Event()

    def listen(message: Message) -> None:
        received.append(message.text)
        if len(received) == 5:
            done.set()

    with connection.create_session(DUPS_OK) as session:
        consumer = session.create_consumer("Q", listener=listen)
        assert done.wait(20)
        consumer.close()
        assert balanced(consumer)
    assert iterated + received == [str(number) for number in range(10)]
    assert remaining_messages() == []


@pytest.mark.rule("IF-39")
def test_dups_ok_redelivers_after_listener_error(connection: Connection, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a")
    counts: list[int] = []
    done = threading.Event()

    def listen(message: Message) -> None:
        counts.append(message.delivery_count)
        if len(counts) == 1:
            raise ValueError("once")
        done.set()

    with connection.create_session(DUPS_OK) as session:
        session.create_consumer("Q", listener=listen)
        assert done.wait(20)
    assert counts == [1, 2]
    assert remaining_messages() == []


@pytest.mark.rule("RA-3")
def test_dups_ok_reads_ahead_non_persistent_messages(connection: Connection, put: Put, balanced: Balanced) -> None:
    put("a", "b", persistent=False)
    session = connection.create_session(DUPS_OK)
    consumer = session.create_consumer("queue:///Q?readAheadAllowed=YES")
    fill(consumer, 2, taken=True)
    assert receive_message(consumer).text == "a"
    assert balanced(consumer)


# -- INDIVIDUAL ----------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-39")
def test_individual_acknowledge_covers_only_that_message(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, balanced: Balanced
) -> None:
    put("a", "b", "c", "d")
    session = connection.create_session(INDIVIDUAL)
    consumer = session.create_consumer("Q")
    messages = [receive_message(consumer) for _ in range(3)]
    messages[1].acknowledge()
    messages[1].acknowledge()
    session.close()
    assert balanced(consumer)
    assert remaining_messages() == [("a", 2), ("c", 2), ("d", 1)]


@pytest.mark.rule("IF-39")
def test_individual_acknowledge_works_from_any_thread(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, balanced: Balanced
) -> None:
    put(*map(str, range(8)))
    session = connection.create_session(INDIVIDUAL)
    consumer = session.create_consumer("Q")
    messages = [receive_message(consumer) for _ in range(8)]
    in_a_thread(messages[0].acknowledge)
    threads = [threading.Thread(target=message.acknowledge) for message in messages[2:]]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(10)
    assert balanced(consumer)
    session.close()
    assert remaining_messages() == [("1", 2)]


@pytest.mark.rule("IF-39")
def test_individual_acknowledge_works_while_receive_blocks(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    """A blocked receive does not prevent another thread from acknowledging."""
    put("a")
    session = connection.create_session(INDIVIDUAL)
    consumer = session.create_consumer("Q")
    message = receive_message(consumer)
    waiting = threading.Thread(target=lambda: consumer.receive(30))
    waiting.start()
    in_a_thread(message.acknowledge)
    consumer.close()
    waiting.join(20)
    session.close()
    assert remaining_messages() == []


@pytest.mark.rule("IF-39")
def test_session_acknowledge_covers_all_delivered_messages(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, balanced: Balanced
) -> None:
    put("a", "b", "c")
    session = connection.create_session(INDIVIDUAL)
    consumer = session.create_consumer("Q")
    receive_message(consumer).acknowledge()
    receive_message(consumer)
    session.acknowledge()
    session.close()
    assert balanced(consumer)
    assert remaining_messages() == [("c", 1)]


@pytest.mark.rule("IF-39")
def test_recover_redelivers_unacknowledged_messages_in_order(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, balanced: Balanced
) -> None:
    put("a", "b", "c", "d")
    session = connection.create_session(INDIVIDUAL)
    consumer = session.create_consumer("Q")
    messages = [receive_message(consumer) for _ in range(3)]
    in_a_thread(messages[1].acknowledge)
    session.recover()
    again = [receive_message(consumer) for _ in range(3)]
    assert [(message.text, message.delivery_count) for message in again] == [("a", 2), ("c", 2), ("d", 1)]
    messages[0].acknowledge()  # does not acknowledge the redelivery
    session.close()
    assert balanced(consumer)
    assert remaining_messages() == [("a", 3), ("c", 3), ("d", 2)]


@pytest.mark.rule("IF-9")
def test_individual_acknowledge_works_after_consumer_close(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    """The receiver stays open until its last message is acknowledged (IF-9, IF-27)."""
    put("a", "b", "c")
    session = connection.create_session(INDIVIDUAL)
    consumer = session.create_consumer("Q")
    messages = [receive_message(consumer), receive_message(consumer)]
    consumer.close()
    in_a_thread(messages[0].acknowledge)
    connection._core.background.call(lambda: None)
    assert len(session._core.resources.lingering) == 1
    in_a_thread(messages[1].acknowledge)
    wait_until(lambda: not session._core.resources.lingering)
    session.close()
    assert remaining_messages() == [("c", 1)]


def test_individual_acknowledge_raises_after_session_close(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a")
    session = connection.create_session(INDIVIDUAL)
    message = receive_message(session.create_consumer("Q"))
    session.close()
    with pytest.raises(IllegalStateError, match="closed"):
        message.acknowledge()
    assert remaining_messages() == [("a", 2)]
