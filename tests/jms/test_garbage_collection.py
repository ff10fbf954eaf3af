"""Garbage collection closes unreferenced consumers, sessions and connections, and releases their buffers (RA-25, IF-9, RA-26)."""

from __future__ import annotations

import gc
import subprocess
import sys
import textwrap
import threading
import weakref
from collections.abc import Callable
from pathlib import Path

import pytest

from jmsclient import AcknowledgeMode, Connection, Message, MessageConsumer, connect
from jmsclient.buffer.intake import Intake
from tests.support.jms import fill
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]


def filled_intake(consumer: MessageConsumer, count: int) -> Intake:
    fill(consumer, count)
    return consumer._core.intake


def is_balanced(intake: Intake) -> bool:
    """Return whether the counters account for every fetched message (RA-26)."""
    counters = intake.counters
    return (
        counters.fetched
        == counters.delivered
        + counters.buffered
        + counters.held
        + counters.released
        + counters.purged
        + counters.expired
        + counters.discarded
    )


@pytest.mark.rule("RA-25")
def test_unreferenced_consumer_releases_its_buffer(connection: Connection, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a", "b", "c")
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    intake = filled_intake(consumer, 3)
    reference = weakref.ref(consumer)
    del consumer
    wait_until(lambda: intake.ended and reference() is None)
    assert (intake.counters.released, intake.buffered, is_balanced(intake)) == (3, 0, True)
    assert session._core.consumers.snapshot == ()
    assert remaining_messages() == [("a", 1), ("b", 1), ("c", 1)]


@pytest.mark.rule("RA-25")
@pytest.mark.slow_except(1)
def test_consumer_in_reference_cycle_releases_buffer_when_collected(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b")
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    intake = filled_intake(consumer, 2)
    cycle: list[object] = [consumer]
    cycle.append(cycle)
    del consumer, cycle
    gc.collect()
    wait_until(lambda: intake.ended)
    connection._core.background.call(lambda: None)
    assert (intake.counters.released, is_balanced(intake)) == (2, True)
    assert remaining_messages() == [("a", 1), ("b", 1)]


@pytest.mark.rule("RA-25")
def test_current_message_of_unreferenced_iterator_is_redelivered(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    """The client cannot know whether the loop body succeeded, so it requeues the message with a higher delivery count (IF-39)."""
    put("a", "b")
    session = connection.create_session()
    for message in session.create_consumer("Q"):
        assert message.text == "a"
        break
    connection._core.background.call(lambda: None)
    assert remaining_messages() == [("a", 2), ("b", 1)]


@pytest.mark.rule("RA-25", "IF-9")
def test_message_of_unreferenced_consumer_can_be_acknowledged(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b")
    session = connection.create_session(AcknowledgeMode.CLIENT)
    message = session.create_consumer("Q").receive(5)
    assert message is not None
    connection._core.background.call(lambda: None)
    message.acknowledge()
    session.close()
    assert remaining_messages() == [("b", 1)]


@pytest.mark.rule("RA-25")
def test_unreferenced_session_requeues_delivered_messages(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b")
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer("Q")
    intake = filled_intake(consumer, 2)
    assert consumer.receive(5) is not None
    reference = weakref.ref(session)
    del session, consumer
    wait_until(lambda: reference() is None)
    assert is_balanced(intake)
    assert remaining_messages() == [("a", 2), ("b", 1)]


@pytest.mark.rule("RA-25")
@pytest.mark.slow_except(1)
def test_unreferenced_connection_stops_its_background_thread(
    url: str, connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b")
    own_connection = connect(url)
    consumer = own_connection.create_session().create_consumer("Q")
    intake = filled_intake(consumer, 2)
    thread = own_connection._core.background._thread
    del own_connection, consumer
    gc.collect()
    thread.join(20)
    assert not thread.is_alive()
    assert (intake.buffered, is_balanced(intake)) == (0, True)
    assert remaining_messages() == [("a", 1), ("b", 1)]


@pytest.mark.rule("RA-25")
def test_listener_keeps_running_without_reference_to_its_consumer(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    received: list[str | None] = []
    done = threading.Event()

    def listen(message: Message) -> None:
        received.append(message.text)
        done.set()

    connection.create_session().create_consumer("Q", listener=listen)
    gc.collect()
    put("a")
    assert done.wait(20)
    connection.close()
    assert received == ["a"]


PROGRAM = """
from jmsclient import connect
connection = connect("embedded:?store={store}")
session = connection.create_session()
session.create_producer("Q").send_many(["a", "b"])
consumer = session.create_consumer("Q")
assert consumer.receive(5).text == "a"
"""


@pytest.mark.rule("RA-25")
@pytest.mark.slow
def test_process_exit_releases_buffered_messages(tmp_path: Path) -> None:
    store = tmp_path / "broker.db"
    subprocess.run([sys.executable, "-c", textwrap.dedent(PROGRAM).format(store=store)], check=True, timeout=20)
    with connect(f"embedded:?store={store}") as connection:
        message = connection.create_session().create_consumer("Q").receive(5)
        assert message is not None
        assert (message.text, message.delivery_count) == ("b", 1)
