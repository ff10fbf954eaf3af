"""A QueueBrowser returns the messages that a consumer could receive, without changing the queue (RA-7; Jakarta Messaging 8.6)."""

from __future__ import annotations

import gc
import threading
from collections.abc import Callable
from dataclasses import replace

import pytest

from jmsclient import (
    AcknowledgeMode,
    Connection,
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
    Session,
    UnsupportedFeatureError,
    connect,
)
from jmsclient.jms.receiving.browser_core import FIRST_PAGE_SIZE, MAX_PAGE_SIZE
from jmsclient.testing import ManualClock
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.transport.reconnect.receiver import ReconnectingReceiver
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]


@pytest.fixture
def session(connection: Connection) -> Session:
    return connection.create_session()


@pytest.mark.rule("RA-7")
@pytest.mark.parametrize("number", [0, 1, FIRST_PAGE_SIZE, FIRST_PAGE_SIZE + 1, 3 * MAX_PAGE_SIZE])
@pytest.mark.slow_except(2)
def test_browser_returns_all_messages_in_order_without_changing_delivery_counts(
    session: Session, put: Put, remaining_messages: RemainingMessages, number: int
) -> None:
    """The browser reads persistent messages ahead too, and closing it loses none."""
    texts = [str(index) for index in range(number)]
    put(*texts)
    with session.create_browser("Q") as browser:
        for _ in range(2):
            assert [message.text for message in browser] == texts
    assert remaining_messages(wait=0.05) == [(text, 1) for text in texts]


def test_breaking_out_of_browse_loses_no_messages(session: Session, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a", "b", "c")
    browser = session.create_browser("Q")
    for message in browser:
        assert message.text == "a"
        break
    browser.close()
    browser.close()
    assert remaining_messages() == [("a", 1), ("b", 1), ("c", 1)]


def test_each_iteration_browses_the_current_queue(session: Session, put: Put) -> None:
    browser = session.create_browser("Q")
    assert list(browser) == []
    put("a")
    assert [message.text for message in browser] == ["a"]


def test_two_iterations_of_one_browser_are_independent(session: Session, put: Put) -> None:
    put("a", "b")
    browser = session.create_browser("Q")
    assert [(first.text, second.text) for first, second in zip(browser, browser, strict=True)] == [("a", "a"), ("b", "b")]


@pytest.mark.rule("RA-11")
def test_browser_skips_messages_that_expire_during_iteration(clocked_connection: Connection, clock: ManualClock) -> None:
    """The expired messages are already in the page that the browser has read ahead."""
    session = clocked_connection.create_session()
    producer = session.create_producer("Q")
    for text, time_to_live in (("a", None), ("b", 5.0), ("c", None), ("d", 5.0)):
        producer.send(text, time_to_live=time_to_live)
    loop = iter(session.create_browser("Q"))
    assert next(loop).text == "a"
    clock.advance(10)
    assert [message.text for message in loop] == ["c"]


def test_browser_skips_messages_held_by_a_consumer(session: Session, connection: Connection, put: Put) -> None:
    put("a", "b")
    holding = connection.create_session(AcknowledgeMode.CLIENT).create_consumer("Q", prefetch=1)
    message = holding.receive(10)
    assert message is not None
    holding.quiesce()
    holding.close()
    assert [message.text for message in session.create_browser("Q")] == ["b"]
    message.acknowledge()


def test_browser_skips_uncommitted_messages(session: Session, connection: Connection) -> None:
    sending = connection.create_session(AcknowledgeMode.TRANSACTED)
    sending.create_producer("Q").send("a")
    browser = session.create_browser("Q")
    assert list(browser) == []
    sending.commit()
    assert [message.text for message in browser] == ["a"]


def test_acknowledging_a_browsed_message_has_no_effect(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a")
    session = connection.create_session(AcknowledgeMode.CLIENT)
    for message in session.create_browser("Q"):
        message.acknowledge()
    session.acknowledge()
    assert remaining_messages() == [("a", 1)]


@pytest.mark.rule("RA-12")
def test_browsing_on_stopped_connection_raises(session: Session, connection: Connection, put: Put) -> None:
    put("a")
    browser = session.create_browser("Q")
    connection.stop()
    with pytest.raises(IllegalStateError, match="stopped"):
        next(iter(browser))
    connection.start()
    assert [message.text for message in browser] == ["a"]


@pytest.mark.parametrize("target", ["browser", "session", "connection"])
def test_close_ends_browser_iteration(session: Session, connection: Connection, put: Put, target: str) -> None:
    put("a", "b")
    browser = session.create_browser("Q")
    seen = []
    for message in browser:
        seen.append(message.text)
        {"browser": browser, "session": session, "connection": connection}[target].close()
    assert seen == ["a"]
    with pytest.raises(IllegalStateError, match="closed"):
        iter(browser)


def test_garbage_collected_iterator_closes_its_receiver() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        backend.deliver("Q", ["a", "b"])
        browser = connection.create_session().create_browser("Q")
        view = iter(browser)
        next(view)
        (transport,) = backend._transports
        assert len(transport.receivers) == 1
        del view
        gc.collect()
        wait_until(lambda: not transport.receivers)


def test_browsing_while_another_thread_uses_the_session_is_refused(session: Session, put: Put) -> None:
    put("a")
    view = iter(session.create_browser("Q"))
    session._core.guard.active_thread = 1
    with pytest.raises(IllegalStateError, match="not thread-safe"):
        next(view)
    session._core.guard.active_thread = 0
    assert next(view).text == "a"


def test_create_browser_refuses_topic_bad_selector_and_unsupported_broker(session: Session) -> None:
    with pytest.raises(InvalidDestinationError, match="queues"):
        session.create_browser("topic:///T")  # a topic stores no messages
    with pytest.raises(InvalidSelectorError):
        session.create_browser("Q", "a = ")
    with (
        ScriptedBackend(replace(DEFAULT_CAPABILITIES, browse=False)) as backend,
        connect(backend.url) as connection,
        pytest.raises(UnsupportedFeatureError, match="browse"),
    ):
        connection.create_session().create_browser("Q")


def test_create_browser_raises_if_broker_refuses_attach() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        session = connection.create_session()
        backend.refuse_attach(InvalidDestinationError("no such queue"))
        with pytest.raises(InvalidDestinationError, match="no such queue"):
            session.create_browser("Q")


# -- connection loss --


def drop_connection_at(moment: str, backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch) -> None:
    """Drop the connection at the given moment while the browser fetches its first page."""
    request, drain = ScriptedReceiver.request, ScriptedReceiver.drain
    pending_losses = iter([True])

    def lose() -> None:
        if next(pending_losses, False):
            backend.lose_link()

    def requested(self: ScriptedReceiver, count: int) -> None:
        if self.spec.kind == "browse" and moment == "before it asks":
            lose()
        request(self, count)

    def drained(self: ScriptedReceiver, deadline: float | None) -> None:
        if self.spec.kind == "browse" and moment == "before it drains":
            lose()
        drain(self, deadline)
        if self.spec.kind == "browse" and moment == "after it drained":
            lose()

    monkeypatch.setattr(ScriptedReceiver, "request", requested)
    monkeypatch.setattr(ScriptedReceiver, "drain", drained)


@pytest.mark.rule("RA-7")
@pytest.mark.parametrize("moment", ["before it asks", "before it drains", "after it drained"])
@pytest.mark.parametrize("parameters", ["initial_reconnect_delay=0.001", "reconnect=no"])
def test_connection_loss_while_browsing_raises(moment: str, parameters: str, monkeypatch: pytest.MonkeyPatch) -> None:
    texts = [str(number) for number in range(FIRST_PAGE_SIZE + 5)]
    with ScriptedBackend() as backend, connect(f"failover:({backend.url})?{parameters}", request_timeout=5.0) as connection:
        connection.create_session().create_producer("Q").send_many(texts)
        browser = connection.create_session().create_browser("Q")
        drop_connection_at(moment, backend, monkeypatch)
        seen: list[str | None] = []
        with pytest.raises(ConnectionLostError):
            seen.extend(message.text for message in browser)
        assert seen == texts[: len(seen)]
        if parameters != "reconnect=no":
            assert [message.text for message in browser] == texts, "a new loop looks over the new link"


@pytest.mark.rule("RA-7")
def test_browsing_raises_if_broker_closes_the_receiver() -> None:
    with ScriptedBackend() as backend, connect(backend.url, request_timeout=5.0) as connection:
        session = connection.create_session()
        session.create_producer("Q").send_many(str(number) for number in range(FIRST_PAGE_SIZE + 5))
        loop = iter(session.create_browser("Q"))
        assert next(loop).text == "0"
        backend.close_receivers(None)
        with pytest.raises(ConnectionLostError):
            list(loop)


@pytest.mark.rule("RA-7")
def test_browsing_raises_before_connection_loss_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """Between the loss and its report, a drain returns at once. The browser must not treat that as the end of the queue."""
    may_report, notify_sink = threading.Event(), ReconnectingReceiver.notify_sink

    def notify_later(self: ReconnectingReceiver, error: Exception | None) -> None:
        may_report.wait(20)
        notify_sink(self, error)

    monkeypatch.setattr(ReconnectingReceiver, "notify_sink", notify_later)
    with ScriptedBackend() as backend, connect(f"failover:({backend.url})", request_timeout=5.0) as connection:
        session = connection.create_session()
        session.create_producer("Q").send_many(str(number) for number in range(FIRST_PAGE_SIZE + 5))
        loop = iter(session.create_browser("Q"))
        assert [next(loop).text for _ in range(FIRST_PAGE_SIZE)] == [str(number) for number in range(FIRST_PAGE_SIZE)]
        backend.lose_link()
        wait_until(lambda: connection._core.transport.present is None)  # type: ignore[attr-defined]
        try:
            with pytest.raises(ConnectionLostError):
                list(loop)
        finally:
            may_report.set()


@pytest.mark.rule("RA-7")
@pytest.mark.parametrize(
    ("default", "flag", "stale"), [("no", "NO", 0), ("disabled", "YES", 0), ("no", "AS_DEST", 3), ("no", "YES", 3)]
)
def test_browser_shows_consumed_messages_only_if_it_may_read_ahead(default: str, flag: str, stale: int) -> None:
    with connect("embedded:browse-flag?private=yes") as connection:
        connection.administration.create_queue("prices", default_read_ahead=default)
        session = connection.create_session()
        session.create_producer("prices").send_many(["0", "1", "2", "3", "4"])
        messages = iter(session.create_browser(f"prices?readAheadAllowed={flag}"))
        assert [next(messages).text for _ in range(2)] == ["0", "1"]
        consumer = session.create_consumer("prices")
        assert all(consumer.receive(30) for _ in range(5))
        assert len(list(messages)) == stale


@pytest.mark.rule("RA-9")
def test_pages_grow_in_steps_from_one_message(monkeypatch: pytest.MonkeyPatch) -> None:
    requests: list[int] = []
    request = EmbeddedReceiver.request
    monkeypatch.setattr(EmbeddedReceiver, "request", lambda self, count: (requests.append(count), request(self, count)))
    with connect("embedded:browse-pages?private=yes") as connection:
        session = connection.create_session()
        session.create_producer("prices").send_many(["1"] * 20)
        assert len(list(session.create_browser("prices"))) == 20
    assert requests[:3] == [1, 10, MAX_PAGE_SIZE]
