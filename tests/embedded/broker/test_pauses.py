"""Tests production, insertion and consumption pauses: idempotence, events, independence, startup precedence and order."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from jmsclient import Connection, Message, connect
from jmsclient.errors import DestinationPausedError
from jmsclient.events import Event
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT
from jmsclient_embedded.pauses import PauseKind, paused_at_startup
from tests.support.embedded.client import Background, Client, Connect, content
from tests.support.waiting import wait_until

# -- flags ---------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("which", PauseKind, ids=lambda pause: pause.value)
@pytest.mark.parametrize("where", ["q", None], ids=["one queue", "whole broker"])
def test_pause_and_resume_are_idempotent(client: Client, events: list[Event], which: PauseKind, where: str | None) -> None:
    """A call that changes nothing returns False. Each change emits one event."""
    client.send("a")
    pause, resume = (getattr(client.admin, f"{word}_{which.value}") for word in ("pause", "resume"))
    assert resume(where) is False
    assert [pause(where), pause(where)] == [True, False]
    assert getattr(client.stats(), f"{which.value}_paused") is True
    assert [resume(where), resume(where)] == [True, False]
    assert getattr(client.stats(), f"{which.value}_paused") is False
    wait_until(lambda: len(events) == 2)
    assert [event.name for event in events] == [f"{which.value}_paused", f"{which.value}_resumed"]


@pytest.mark.parametrize("which", PauseKind, ids=lambda pause: pause.value)
def test_repeated_pause_is_logged_once(client: Client, caplog: pytest.LogCaptureFixture, which: PauseKind) -> None:
    caplog.set_level("INFO", "jmsclient.embedded")
    client.send("a")
    getattr(client.admin, f"pause_{which.value}")("q")
    getattr(client.admin, f"pause_{which.value}")("q")
    wait_until(lambda: len(caplog.records) >= 1)
    assert [record.getMessage() for record in caplog.records] == [f"{which.value} paused on q"]


def test_destination_and_broker_pauses_are_independent(client: Client) -> None:
    """Resuming one kind of pause never clears another. A destination is paused if it or the whole broker is paused."""
    client.send("a")
    admin = client.admin
    admin.pause_production("q")
    admin.pause_insertion("q")
    admin.pause_production()
    admin.resume_production("q")
    admin.resume_insertion("q")
    with pytest.raises(DestinationPausedError):
        client.send("b")
    with pytest.raises(DestinationPausedError):
        client.send("b", queue="made after the pause")
    admin.pause_insertion("q")
    admin.resume_production()
    with pytest.raises(DestinationPausedError):
        client.send("b")
    assert client.stats().production_paused is False
    admin.resume_insertion("q")
    client.send("b")
    assert client.bodies() == ["a", "b"]


@pytest.mark.parametrize("place", ["q", "topic:///t"])
@pytest.mark.parametrize(
    ("here", "everywhere", "message"),
    [
        ("production", None, "production is paused"),
        ("insertion", None, "insertion is paused"),
        (None, "insertion", "insertion is paused"),
        ("production", "insertion", "production and insertion are paused"),
    ],
)
def test_send_error_names_active_pauses(client: Client, place: str, here: str | None, everywhere: str | None, message: str) -> None:
    """Production and insertion pauses both reject sends, so the error must name the pause that needs to be resumed."""
    client.send("a", queue=place)
    if here is not None:
        getattr(client.admin, f"pause_{here}")(place)
    if everywhere is not None:
        getattr(client.admin, f"pause_{everywhere}")()
    with pytest.raises(DestinationPausedError, match=f": {message}; nothing was sent"):
        client.send("b", queue=place)


def test_broker_wide_resume_leaves_paused_queue_paused(client: Client, connect: Connect) -> None:
    transacted = connect(transacted=True)
    transacted.send("a", queue="q1")
    transacted.send("b", queue="q2")
    client.admin.pause_insertion()
    client.admin.pause_insertion("q1")
    transacted.commit()
    client.admin.resume_insertion()
    assert (client.counts("q1"), client.counts("q2")) == ((0, 1), (1, 0))
    client.admin.resume_insertion("q1")
    assert client.counts("q1") == (1, 0)


def test_pause_survives_connection_stop_and_start(client: Client, url: str) -> None:
    client.send("a")
    client.admin.pause_consumption("q")
    with connect(url) as connection, connection.create_session() as session:
        consumer = session.create_consumer("q")
        connection.stop()
        connection.start()
        assert consumer.receive(0.02) is None
        assert client.stats().consumption_paused is True
        client.admin.resume_consumption("q")
        message = consumer.receive(5)
        assert message is not None


def test_resume_delivers_paused_messages_in_send_order(timed_client: Client, clock: ManualClock) -> None:
    wall = clock.wall()
    timed_client.send(
        content("a", delivery_time=wall + 3), content("b", delivery_time=wall + 1), content("c", delivery_time=wall + 2)
    )
    timed_client.admin.pause_insertion("q")
    clock.advance(4)
    wait_until(lambda: timed_client.states() == [("paused", 0)] * 3)
    _, sink = timed_client.receiver(demand=3)
    assert sink.arrivals == []
    timed_client.admin.resume_insertion("q")
    sink.wait(3)
    assert sink.bodies == ["a", "b", "c"]


# -- pauses at startup -----------------------------------------------------------------------------------------------

PAUSE_SETTINGS = (True, False, None)


@pytest.mark.parametrize("server", PAUSE_SETTINGS)
@pytest.mark.parametrize("destination", PAUSE_SETTINGS)
@pytest.mark.parametrize("template", PAUSE_SETTINGS)
@pytest.mark.parametrize("which", PauseKind, ids=lambda pause: pause.value)
@pytest.mark.slow
def test_startup_pause_setting_of_the_broker_overrides_the_destination_and_then_the_template(
    tmp_path: Path, connect: Connect, server: bool | None, destination: bool | None, template: bool | None, which: PauseKind
) -> None:
    """The broker's setting wins. If it is `default`, the destination's setting applies, then the template's, and finally false."""
    words = {True: "true", False: "false", None: "default"}
    file = tmp_path / "shop.db"
    setting = f"{which.value}_paused_at_startup"
    own: dict[str, Any] = {setting: destination}
    first = connect(f"embedded:?store={file}")
    first.admin.create_queue("q", **own)
    first.admin.create_queue("other")
    first.transport.close(None)

    url = f"embedded:?store={file}&{which.value}_paused={words[server]}&{setting}={words[template]}"
    second = connect(url)
    expected = paused_at_startup(server, destination, template)
    assert expected is next((value for value in (server, destination, template) if value is not None), False)
    assert getattr(second.stats("q"), f"{which.value}_paused") is expected
    by_template = paused_at_startup(server, None, template)
    assert getattr(second.stats("other"), f"{which.value}_paused") is by_template
    second.admin.create_queue("new", **own)
    assert getattr(second.stats("new"), f"{which.value}_paused") is expected
    second.admin.create_topic("t")
    assert getattr(second.stats("topic:///t"), f"{which.value}_paused") is by_template
    second.receiver("topic:///first-use", kind="topic")
    assert getattr(second.stats("topic:///first-use"), f"{which.value}_paused") is by_template


def test_runtime_pause_is_not_stored(tmp_path: Path, connect: Connect) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    first = connect(url)
    first.admin.create_queue("q")
    first.admin.pause_consumption("q")
    first.transport.close(None)
    assert connect(url).stats("q").consumption_paused is False


def test_updating_queue_settings_keeps_pause(client: Client) -> None:
    client.admin.create_queue("q")
    client.admin.pause_consumption("q")
    client.admin.create_queue("q", redelivery_limit=3, consumption_paused_at_startup=False)
    assert client.stats().consumption_paused is True


# -- messages in flight ----------------------------------------------------------------------------------------------


def test_insertion_pause_withholds_committed_and_rolled_back_messages(
    timed_client: Client, connect: Connect, url: str, clock: ManualClock
) -> None:
    """The messages in flight are withheld, counted once, and visible in order after the resume."""
    t1, t2 = connect(url, clock, transacted=True), connect(url, clock, transacted=True)
    timed_client.send("m4")
    receiver, arrivals = t2.take(1, hand_over=True)
    receiver.settle(arrivals, ACCEPT)
    t1.send("m1", "m2")
    timed_client.send(content("m3", delivery_time=clock.wall() + 0.5))
    timed_client.admin.pause_insertion("q")
    t1.commit()
    clock.advance(1)
    wait_until(lambda: timed_client.states().count(("paused", 0)) == 3)
    t2.rollback()
    other, sink = timed_client.receiver(demand=1)
    other.drain(None)
    assert sink.arrivals == []
    assert timed_client.counts() == (0, 4)
    assert timed_client.stats().pending_by_kind.paused == 4
    timed_client.admin.resume_insertion("q")
    assert timed_client.counts() == (4, 0)
    assert timed_client.bodies() == ["m4", "m3", "m1", "m2"]
    assert [count for _, count in timed_client.states()] == [1, 0, 0, 0]


def test_pauses_block_receive_and_reject_send(client: Client, url: str) -> None:
    """Uses the public API."""
    with connect(url) as connection, connection.create_session() as session:
        session.create_producer("q").send("a")
        admin, consumer = connection.administration, session.create_consumer("q")
        admin.pause_consumption("q")
        before = admin.statistics("q")
        assert consumer.receive(0.03) is None
        assert consumer.receive_no_wait() is None
        assert admin.statistics("q") == before
        admin.resume_consumption("q")
        admin.pause_production("q")
        with pytest.raises(DestinationPausedError, match="paused"):
            session.create_producer("q").send("b")
        message = consumer.receive(5)
        assert message is not None
        assert message.text == "a"


def test_blocked_receive_returns_after_resume(client: Client, url: str) -> None:
    """`receive()` blocks during a consumption pause, and the resume wakes it."""
    client.admin.create_queue("q")
    client.admin.pause_consumption("q")
    client.send("a")

    def receive(connection: Connection) -> Message | None:
        with connection.create_session() as session:
            return session.create_consumer("q").receive(10)

    with connect(url) as connection:
        waiting = Background(lambda: receive(connection))
        wait_until(lambda: client.stats().consumers_current == 1)
        client.admin.resume_consumption("q")
        assert waiting.result().text == "a"


def test_send_racing_insertion_pause_is_withheld(client: Client) -> None:
    """The send passes the pause check before the pause begins and is enqueued afterwards, so the message becomes `paused` (T7)."""
    client.send("a")
    dispatch_queue = client.broker.dispatcher.queues["q"]
    _, sink = client.receiver(demand=5)
    sink.wait(1)
    client.admin.pause_insertion("q")
    assert client.broker.put(dispatch_queue, [content("b")])  # on the main thread, `put` returns without waiting
    client.session.flush(None)
    assert client.states() == [("paused", 0), ("receive", 0)]
    client.admin.resume_insertion("q")
    sink.wait(2)


def test_send_racing_consumption_pause_is_not_delivered(client: Client) -> None:
    client.send("a")
    dispatch_queue = client.broker.dispatcher.queues["q"]
    _, sink = client.receiver(demand=5)
    sink.wait(1)
    client.admin.pause_consumption("q")
    assert client.broker.put(dispatch_queue, [content("b")])
    client.session.flush(None)
    assert client.states() == [("visible", 0), ("receive", 0)]
    assert len(sink.arrivals) == 1
