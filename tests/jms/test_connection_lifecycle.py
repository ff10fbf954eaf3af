"""Connection lifecycle: connect, start, stop, connection loss and close (IF-27, IF-37)."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

import jmsclient
from jmsclient import (
    ConfigurationError,
    Connection,
    ConnectionLostError,
    ConnectionOptions,
    DefaultReadAhead,
    IllegalStateError,
    InvalidDestinationError,
    Message,
    RequestTimeoutError,
    UnsupportedFeatureError,
    Worker,
    connect,
)
from jmsclient.testing.scripted.backend import ScriptedBackend
from tests.support.random_cases import tries
from tests.support.waiting import wait_until


def test_connection_and_worker_without_url_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("JMSCLIENT_URL", raising=False)
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    for start in (connect, worker.start):
        with pytest.raises(ConfigurationError, match=r"set JMSCLIENT_URL.*embedded:"):
            start()


def test_connect_reads_url_from_environment(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    with ScriptedBackend() as backend:
        monkeypatch.setenv("JMSCLIENT_URL", backend.url)
        with connect() as connection:
            assert connection.metadata.provider_name == "scripted"
    assert caplog.records == []


@pytest.mark.parametrize("url", ["nonsense:x", "stomp://localhost", "no url"])
def test_unknown_url_scheme_is_refused(url: str) -> None:
    with pytest.raises(ConfigurationError):
        connect(url)


@pytest.mark.parametrize("timeout", [0, -1, float("nan"), "1"])
def test_bad_request_timeout_is_refused(timeout: float) -> None:
    with pytest.raises(ConfigurationError, match="request_timeout"):
        connect("embedded:", request_timeout=timeout)


def test_repr_and_errors_omit_the_password() -> None:
    with ScriptedBackend() as backend:
        backend.refuse_connect(ConnectionLostError("refused"))
        with pytest.raises(ConnectionLostError) as caught:
            connect(f"{backend.url}//user:secret@host", password="secret2")
        backend.refuse_connect(None)
        with connect(f"{backend.url}//user:secret@host") as connection:
            assert "secret" not in repr(connection) + str(caught.value)


def test_connection_created_with_start_false_delivers_nothing_until_started(url: str) -> None:
    with connect(url, start=False) as connection:
        session = connection.create_session()
        session.create_producer("Q").send("m")
        consumer = session.create_consumer("Q")
        assert consumer.receive(0.05) is None
        assert consumer.read_ahead.fetched == 0
        connection.start()
        assert consumer.receive(10) is not None


@pytest.mark.rule("IF-37")
@pytest.mark.slow
def test_start_racing_with_consumer_creation_starts_the_consumer(url: str) -> None:
    with connect(url, start=False) as connection:
        producer = connection.create_session().create_producer("Q")
        for _ in range(tries(1000)):
            producer.send("m")
            starter = threading.Thread(target=connection.start)
            starter.start()
            with connection.create_session() as session:
                assert session.create_consumer("Q", prefetch=1).receive(10) is not None
            starter.join()
            connection.stop()


def test_close_is_idempotent_and_later_calls_raise(url: str) -> None:
    connection = connect(url)
    session = connection.create_session()
    producer = session.create_producer("Q")
    connection.close()
    connection.close()
    for call in (connection.create_session, connection.start, lambda: session.create_consumer("Q"), lambda: producer.send("x")):
        with pytest.raises(IllegalStateError, match="closed"):
            call()


def test_close_leaves_no_thread(url: str) -> None:
    before = set(threading.enumerate())
    with connect(url) as connection:
        connection.create_session().create_consumer("Q", listener=lambda message: None)
    suffixes = ("-background", "-listener", "-closer")  # the embedded broker's own thread lives until exit
    new_threads = {thread for thread in set(threading.enumerate()) - before if any(part in thread.name for part in suffixes)}
    for thread in new_threads:
        thread.join(20)
    assert [thread.name for thread in new_threads if thread.is_alive()] == []


def test_connection_loss_fails_receive_and_calls_exception_listener() -> None:
    """A blocked receive raises when the connection fails permanently (IF-27)."""
    with ScriptedBackend() as backend:
        connection = connect(backend.url)
        errors: list[Exception] = []
        connection.exception_listener = errors.append
        session = connection.create_session()
        consumer = session.create_consumer("Q")
        threading.Timer(0.1, backend.lose_link).start()
        with pytest.raises(ConnectionLostError):
            consumer.receive(5)
        wait_until(lambda: errors)
        assert isinstance(errors[0], ConnectionLostError)
        with pytest.raises(ConnectionLostError):
            connection.create_session()
        connection.close()


def test_receive_raises_if_broker_closes_the_receiver() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        consumer = connection.create_session().create_consumer("Q")
        threading.Timer(0.1, lambda: backend.close_receivers(ConnectionLostError("deleted"))).start()
        with pytest.raises(ConnectionLostError, match="deleted"):
            consumer.receive(5)


def test_refused_attach_raises_and_leaves_the_session_usable() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        session = connection.create_session()
        backend.refuse_attach(InvalidDestinationError("no such queue"))
        with pytest.raises(InvalidDestinationError):
            session.create_consumer("Q")
        backend.refuse_attach(None)
        assert session.create_consumer("Q").receive(0) is None


@pytest.mark.rule("RA-1")
def test_client_read_ahead_default_applies_if_broker_has_none() -> None:
    options = ConnectionOptions(default_read_ahead=DefaultReadAhead.YES)
    with ScriptedBackend() as backend, connect(backend.url, options=options) as connection:
        session = connection.create_session()
        assert session.create_consumer("Q").read_ahead.status.name == "YES"
        assert session.create_consumer("queue:///Q?readAheadAllowed=NO").read_ahead.status.name == "NO"


def test_unsupported_features_are_refused() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        session = connection.create_session()
        with pytest.raises(UnsupportedFeatureError, match="selector"):
            session.create_consumer("Q", "a = 1")
        with pytest.raises(UnsupportedFeatureError, match="topics"):
            session.create_consumer("topic:///T")
        with pytest.raises(UnsupportedFeatureError, match="administration"):
            _ = connection.administration
        assert session.create_consumer("Q", "  ").selector is None


def test_with_block_closes_session_and_its_consumers(connection: Connection) -> None:
    with connection.create_session() as session:
        consumer = session.create_consumer("Q")
    assert consumer.closed
    assert session.closed


def test_public_names_are_sorted_and_defined() -> None:
    names = jmsclient.__all__
    assert names == sorted(names)
    assert all(getattr(jmsclient, name) is not None for name in names)


def test_listener_must_be_callable(connection: Connection) -> None:
    consumer = connection.create_session().create_consumer("Q")
    with pytest.raises(TypeError, match="listener"):
        consumer.listener = "not a call"  # type: ignore[assignment]


def test_listeners_sharing_a_session_keep_each_queues_order(connection: Connection) -> None:
    seen: list[str | None] = []

    def listen(message: Message) -> None:
        seen.append(message.text)

    session = connection.create_session()
    producer = session.create_producer()
    for number in range(3):
        producer.send(f"a{number}", destination="A")
        producer.send(f"b{number}", destination="B")
    connection.stop()
    session.create_consumer("A", listener=listen)
    session.create_consumer("B", listener=listen)
    connection.start()
    wait_until(lambda: len(seen) == 6)
    assert [text for text in seen if text and text[0] == "a"] == ["a0", "a1", "a2"]
    assert [text for text in seen if text and text[0] == "b"] == ["b0", "b1", "b2"]


@pytest.mark.rule("RA-19")
def test_session_closes_although_broker_does_not_respond() -> None:
    """The timeout of `close` limits each request. A failed flush does not prevent the close request."""
    with ScriptedBackend() as backend, connect(backend.url, request_timeout=20.0) as connection:
        session = connection.create_session()
        calls: list[str] = []

        def unanswered(name: str) -> Callable[[float | None], None]:
            def call(deadline: float | None) -> None:
                calls.append(name)
                assert deadline is not None
                assert session._core.resources.clock.remaining(deadline) < 1  # type: ignore[operator]
                raise RequestTimeoutError("no answer")

            return call

        close = session._core.transport_session.close
        session._core.transport_session.flush = unanswered("flush")  # type: ignore[method-assign]
        session._core.transport_session.close = unanswered("close")  # type: ignore[method-assign]
        session.close(timeout=0.5)
        assert calls == ["flush", "close"]
        assert session.closed
        close(None)
