"""TRANSACTED sessions: refused calls and failing commits (IF-25, IF-28, IF-40)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from jmsclient import (
    AcknowledgeMode,
    ConfigurationError,
    Connection,
    ConnectionLostError,
    IllegalStateError,
    MessageConsumer,
    RequestTimeoutError,
    Session,
    TransactionInDoubtError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
    connect,
)
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from tests.support.jms import receive_message
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
TRANSACTED = AcknowledgeMode.TRANSACTED


@pytest.fixture
def session(connection: Connection) -> Iterator[Session]:
    with connection.create_session(TRANSACTED) as session:
        yield session


def texts(consumer: MessageConsumer, number: int) -> list[tuple[str | None, int]]:
    return [(message.text, message.delivery_count) for message in (receive_message(consumer) for _ in range(number))]


# -- wrong states --------------------------------------------------------------------------------------------------------


def test_recover_is_refused_and_the_session_stays_usable(session: Session, put: Put) -> None:
    put("a")
    with pytest.raises(IllegalStateError, match="rollback"):
        session.recover()
    assert receive_message(session.create_consumer("Q")).text == "a"
    session.commit()
    session.close()
    session.close()
    for call in (session.commit, session.rollback):
        with pytest.raises(IllegalStateError, match="closed"):
            call()


def test_commit_while_another_thread_uses_the_session_is_refused(session: Session) -> None:
    consumer = session.create_consumer("Q")
    waiting = threading.Thread(target=consumer.receive)
    waiting.start()
    wait_until(lambda: session._core.guard.active_thread)
    with pytest.raises(IllegalStateError, match="not thread-safe"):
        session.commit()
    consumer.close()
    waiting.join(20)


def test_transacted_session_is_refused_without_broker_support() -> None:
    with (
        ScriptedBackend(replace(DEFAULT_CAPABILITIES, transactions=False)) as backend,
        connect(backend.url) as connection,
        pytest.raises(UnsupportedFeatureError, match="TRANSACTED"),
    ):
        connection.create_session(TRANSACTED)


@pytest.mark.rule("IF-25")
@pytest.mark.parametrize("mode", [TRANSACTED, AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL])
def test_at_most_once_is_refused_in_explicit_acknowledge_modes(connection: Connection, mode: AcknowledgeMode) -> None:
    with connection.create_session(mode) as session, pytest.raises(ConfigurationError, match="at_most_once"):
        session.create_consumer("Q", at_most_once=True)


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize("outcome", ["released", "rejected", "modified", "received", "foo", ""])
def test_default_outcome_requires_at_most_once(connection: Connection, outcome: str) -> None:
    with connection.create_session() as session:
        with pytest.raises(ConfigurationError, match="at_most_once=True"):
            session.create_consumer("Q", default_outcome=outcome)
        with pytest.raises(ConfigurationError, match="expected accepted"):
            session.create_consumer("Q", at_most_once=True, default_outcome=7)  # type: ignore[arg-type]


# -- commits that fail ---------------------------------------------------------------------------------------------------


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as backend:
        yield backend


@pytest.mark.parametrize(
    ("broker_error", "raised", "applied"),
    [
        (TransactionInDoubtError("no answer"), TransactionInDoubtError, True),
        (TransactionInDoubtError("no answer"), TransactionInDoubtError, False),
        (RequestTimeoutError("no answer"), TransactionInDoubtError, True),
        (TransactionRolledBackError("the provider refused"), TransactionRolledBackError, False),
        (ConnectionLostError("gone"), TransactionRolledBackError, False),
    ],
)
def test_failed_commit_raises_specific_error_and_starts_empty_transaction(
    backend: ScriptedBackend, broker_error: Exception, raised: type[Exception], applied: bool
) -> None:
    """An in-doubt commit is not reported as a rollback, and no message is sent again (IF-28)."""
    backend.deliver("Q", ["a", "b"])
    with connect(backend.url) as connection, connection.create_session(TRANSACTED) as session:
        consumer = session.create_consumer("Q")
        receive_message(consumer)
        session.create_producer("R").send("r")
        backend.refuse_commits(broker_error, applied=applied)
        with pytest.raises(raised):
            session.commit()
        backend.refuse_commits(None)
        session.commit()
        assert len(backend.waiting("R")) == applied
        if raised is TransactionRolledBackError:
            assert texts(consumer, 2) == [("a", 2), ("b", 1)]
    assert not issubclass(TransactionInDoubtError, TransactionRolledBackError)


def test_after_connection_loss_commit_raises_and_rollback_succeeds(backend: ScriptedBackend) -> None:
    backend.deliver("Q", ["a", "b"])
    with connect(backend.url) as connection:
        session = connection.create_session(TRANSACTED)
        receive_message(session.create_consumer("Q"))
        backend.lose_link()
        wait_until(lambda: connection._core.failure is not None)
        with pytest.raises(TransactionRolledBackError) as raised:
            session.commit()
        assert isinstance(raised.value.__cause__, ConnectionLostError)
        session.rollback()
    assert [content.body() for content in backend.waiting("Q")] == ["a", "b"]


def test_interrupted_receive_makes_transaction_rollback_only(backend: ScriptedBackend) -> None:
    """The transaction may contain a message that the application never saw, so a commit would lose it (IF-40)."""
    backend.deliver("Q", ["a", "b"])
    with connect(backend.url) as connection, connection.create_session(TRANSACTED) as session:
        consumer = session.create_consumer("Q")
        accept = consumer._core.receiver.accept

        def accept_and_interrupt(arrival: object) -> None:
            accept(arrival)  # type: ignore[arg-type]
            raise KeyboardInterrupt

        consumer._core.receiver.accept = accept_and_interrupt  # type: ignore[method-assign, assignment]
        with pytest.raises(KeyboardInterrupt):
            consumer.receive(10)
        del consumer._core.receiver.accept
        with pytest.raises(TransactionRolledBackError, match="interrupted a receive"):
            session.commit()
        assert [text for text, _ in texts(consumer, 2)] == ["a", "b"]
        session.commit()
        assert backend.waiting("Q") == []
