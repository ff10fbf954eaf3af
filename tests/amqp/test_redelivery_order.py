"""Tests on real brokers that redelivered messages come before new messages, and that close does not stall (IF-20, IF-27)."""

from __future__ import annotations

import secrets
import statistics
import time
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, ConsumerOptions, TransactionRolledBackError
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
ROUNDS = 60


@pytest.mark.rule("IF-20")
def test_repeated_recover_keeps_order(artemis_url: str) -> None:
    """If the broker gets new credit before the outcomes, about one round in ten delivers later messages first."""
    queue = f"queue:///live.order.{secrets.token_hex(6)}"
    texts = [str(number) for number in range(20)]
    with jmsclient.connect(artemis_url) as connection:
        producer = connection.create_session().create_producer(queue, persistent=False)
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue, prefetch=10)
        for number in range(ROUNDS):
            producer.send_many(texts)
            seen = [consumer.receive(TIMEOUT) for _ in range(1 + number % 12)]
            assert [message.text for message in seen if message is not None] == texts[: len(seen)], f"round {number}"
            session.recover()
            again = [consumer.receive(TIMEOUT) for _ in texts]
            assert [message.text for message in again if message is not None] == texts, f"round {number}"
            session.acknowledge()


@pytest.mark.rule("IF-27")
def test_session_close_does_not_stall(artemis_url: str) -> None:
    """Artemis sometimes processes an end frame only when more data arrives, or after two seconds."""
    durations: list[float] = []
    with jmsclient.connect(artemis_url) as connection:
        for _ in range(200):
            session = connection.create_session()
            start = time.monotonic()
            session.close()
            durations.append(time.monotonic() - start)
    assert max(durations) < max(1.9, 100 * statistics.median(durations))  # a stall takes two seconds


@pytest.mark.rule("IF-14")
def test_rollback_keeps_order_for_non_durable_subscriber(classic_url: str) -> None:
    """ActiveMQ Classic would redeliver the transaction's messages after the prefetched messages that the client released."""
    topic = f"topic:///live.order.{secrets.token_hex(6)}"
    texts = [str(number) for number in range(20)]
    with jmsclient.connect(classic_url) as connection:
        producer = connection.create_session().create_producer(topic)
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        consumer = session.create_consumer(topic, prefetch=10)
        for number in range(ROUNDS):
            producer.send_many(texts)
            seen = [consumer.receive(TIMEOUT) for _ in range(1 + number % 12)]
            assert [message.text for message in seen if message is not None] == texts[: len(seen)], f"round {number}"
            session.rollback()
            again = [consumer.receive(TIMEOUT) for _ in texts]
            assert [message.text for message in again if message is not None] == texts, f"round {number}"
            session.commit()


@pytest.mark.rule("IF-28")
def test_idle_release_does_not_undo_open_transaction(classic_url: str) -> None:
    """ActiveMQ Classic keeps a released message for its link. Reopening the link would silently undo the transaction."""
    queue = f"queue:///live.order.{secrets.token_hex(6)}"
    with jmsclient.connect(classic_url) as connection:
        connection.create_session().create_producer(queue).send_many(["a", "b"])
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        consumer = session.create_consumer(queue, prefetch=2, options=ConsumerOptions(idle_timeout=0.1))
        first = consumer.receive(TIMEOUT)
        assert first is not None
        assert first.text == "a"
        wait_until(lambda: consumer.read_ahead.released)
        session.commit()
        second = consumer.receive(TIMEOUT)
        assert second is not None
        assert second.text == "b"
        session.commit()
        assert consumer.receive(0.5) is None


@pytest.mark.rule("IF-28")
def test_commit_racing_with_close_raises_rolled_back(artemis_url: str) -> None:
    """The session closes after `commit` has checked that it is open. The commit must not succeed on an empty transaction."""
    with jmsclient.connect(artemis_url) as connection:
        session: Any = connection.create_session(AcknowledgeMode.TRANSACTED)
        session.create_producer(f"queue:///live.order.{secrets.token_hex(6)}").send("a")
        transport_session = session._core.transport_session.inner
        transport_session.close(TIMEOUT + time.monotonic())
        transport_session._closed = False  # simulates the earlier check
        with pytest.raises(TransactionRolledBackError):
            transport_session.commit(TIMEOUT + time.monotonic())
