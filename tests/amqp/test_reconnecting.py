"""Tests that consumers continue after a real broker is killed and restarted (IF-27, IF-28)."""

from __future__ import annotations

import secrets
import signal
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode
from jmsclient.errors import ConfigurationError, TransactionRolledBackError
from jmsclient.events import Event
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.real
MESSAGES = 30
HANDLER_TIME = 0.2


@pytest.fixture
def queue() -> str:
    return f"live.{secrets.token_hex(6)}"


def fill(url: str, queue: str) -> list[str]:
    with jmsclient.connect(url) as connection:
        return connection.create_session().create_producer(queue).send_many(str(number) for number in range(MESSAGES))


def restart(artemis: Any, times: int) -> None:
    for remaining in range(times, 0, -1):
        artemis.kill()
        artemis.start()
        if remaining > 1:
            threading.Event().wait(1.0)  # the restarts are one second apart


def remaining_bodies(url: str, *queues: str) -> list[str | None]:
    with jmsclient.connect(url) as connection:
        session = connection.create_session()
        bodies = []
        for queue_name in queues:
            consumer = session.create_consumer(queue_name)
            while (message := consumer.receive(0)) is not None:
                bodies.append(message.text)
        return bodies


@pytest.mark.parametrize("restarts", [1, 3])
@pytest.mark.timeout(150)
def test_client_mode_listener_resumes_after_broker_restart(artemis: Any, queue: str, restarts: int, events: list[Event]) -> None:
    sent = fill(artemis.url, queue)
    seen: list[str | None] = []
    acknowledged: list[str | None] = []
    with jmsclient.connect(artemis.url) as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue, prefetch=10)
        worked = threading.Event()

        def listen(message: jmsclient.Message) -> None:
            seen.append(message.message_id)
            worked.wait(HANDLER_TIME)
            message.acknowledge()
            acknowledged.append(message.message_id)

        consumer.listener = listen
        wait_until(lambda: len(seen) >= 3)
        restart(artemis, restarts)
        restarted_at = time.monotonic()
        before = len(seen)
        wait_until(lambda: len(seen) > before)
        assert time.monotonic() - restarted_at < 10.0
        wait_until(lambda: set(seen) == set(sent))
        wait_until(lambda: acknowledged[-1:] == seen[-1:])
        assert connection._core.failure is None
    names = Counter(event.name for event in events)
    assert names["link_back"] == names["link_lost"] >= 1
    twice = {message_id for message_id, count in Counter(seen).items() if count > 1}
    # Artemis writes acknowledgements to its journal with a delay, so one or two acknowledged messages may be redelivered too.
    assert len(twice) <= 3 * restarts
    assert remaining_bodies(artemis.url, queue) == []


@pytest.mark.parametrize("restarts", [1, 3])
@pytest.mark.timeout(150)
def test_trigger_with_history_runs_each_message_once_across_restarts(
    artemis: Any, queue: str, restarts: int, tmp_path: Path, events: list[Event]
) -> None:
    sent = fill(artemis.url, queue)
    ran: list[str | None] = []
    worker = jmsclient.Worker(artemis.url, history=f"sqlite:{tmp_path / 'history.db'}")
    worked = threading.Event()

    @worker.trigger(queue, prefetch=10, error_destination=f"{queue}.dead")
    def handle(message: jmsclient.Message) -> None:
        ran.append(message.message_id)
        worked.wait(HANDLER_TIME)

    with worker:
        wait_until(lambda: len(ran) >= 3)
        restart(artemis, restarts)
        before = len(ran)
        wait_until(lambda: len(ran) > before, 10.0)
        wait_until(lambda: set(ran) == set(sent))
        (trigger,) = worker.triggers.values()
        assert trigger.running
    assert Counter(ran) == Counter(sent)  # the history classified each redelivery as a Duplicate
    assert remaining_bodies(artemis.url, f"{queue}.dead") == []
    assert [event.name for event in events if event.name == "in_doubt"] == []


@pytest.mark.timeout(90)
def test_consumer_resumes_after_broker_freeze(artemis: Any, queue: str, events: list[Event]) -> None:
    sent = fill(artemis.url, queue)
    with jmsclient.connect(f"{artemis.url}?idle_timeout=2", request_timeout=5.0) as connection:
        consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer(queue, prefetch=1)
        first = consumer.receive(TIMEOUT)
        assert first is not None
        artemis.send_signal(signal.SIGSTOP)
        try:
            start = time.monotonic()
            wait_until(lambda: any(event.name == "link_lost" for event in events))
            assert time.monotonic() - start < 15.0
        finally:
            artemis.send_signal(signal.SIGCONT)
        again = consumer.receive(TIMEOUT)  # the unacknowledged message is redelivered
        seen = {again.message_id} if again is not None else set()
        while first.message_id not in seen:
            again = consumer.receive(TIMEOUT)
            assert again is not None
            seen.add(again.message_id)
        assert seen <= set(sent)
        again.acknowledge()  # type: ignore[union-attr]


@pytest.mark.timeout(90)
def test_broker_restart_rolls_back_open_transaction(artemis: Any, queue: str) -> None:
    with jmsclient.connect(artemis.url) as connection:
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        producer = session.create_producer(f"{queue}.r")
        consumer = session.create_consumer(queue)
        with connection.create_session() as other:
            other.create_producer(queue).send("m1")
        assert consumer.receive(TIMEOUT) is not None
        producer.send("r1")
        artemis.kill()
        wait_until(lambda: connection._core.transport.present is None)  # type: ignore[attr-defined]
        session.rollback()  # succeeds without a connection
        artemis.start()
        message = consumer.receive(TIMEOUT)
        assert message is not None
        producer.send("r2")
        artemis.kill()
        wait_until(lambda: connection._core.transport.present is None)  # type: ignore[attr-defined]
        with pytest.raises(TransactionRolledBackError):
            session.commit()
        artemis.start()
        message = consumer.receive(TIMEOUT)
        assert message is not None
        producer.send("r3")
        session.commit()
        session.commit()
    assert remaining_bodies(artemis.url, queue, f"{queue}.r") == ["r3"]


@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.parametrize("broker", ["artemis", "broker_j", "classic", "rabbitmq"])
@pytest.mark.timeout(300)
def test_consumer_resumes_after_broker_stop_or_kill(
    broker: str, how: str, request: pytest.FixtureRequest, queue: str, events: list[Event]
) -> None:
    """Some brokers detach their links on a graceful stop, and the consumer must still resume.

    Confirmed messages survive a kill. RabbitMQ stores a queue only after it has confirmed the declaration, so the test waits for
    that.
    """
    running = request.getfixturevalue(broker)
    with jmsclient.connect(running.url) as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        producer = session.create_producer(queue)
        consumer = session.create_consumer(queue, prefetch=10)
        if how == "kill":
            running.store_declarations()
        sent = producer.send_many(str(number) for number in range(5))
        first = consumer.receive(TIMEOUT)
        assert first is not None
        getattr(running, how)()
        running.start()
        seen: set[str | None] = set()
        while seen != set(sent):
            message = consumer.receive(TIMEOUT)
            assert message is not None, seen
            seen.add(message.message_id)
        first.acknowledge()
        session.acknowledge()
        last = producer.send("after")
        while last not in seen:
            message = consumer.receive(TIMEOUT)
            assert message is not None
            seen.add(message.message_id)
        session.acknowledge()
        assert connection._core.failure is None
    names = Counter(event.name for event in events)
    assert names["link_back"] == names["link_lost"] >= 1
    assert names["stale_acknowledge"] == 1
    assert remaining_bodies(running.url, queue) == []


@pytest.mark.timeout(90)
def test_worker_waits_for_broker_to_start(artemis: Any, queue: str, events: list[Event]) -> None:
    """The worker logs once that it is waiting. It does not wait if the password is wrong."""
    sent = fill(artemis.url, queue)
    artemis.kill()
    worker = jmsclient.Worker(artemis.url, history="memory:")
    ran: list[str] = []

    @worker.trigger(queue)
    def handle(text: str) -> None:
        ran.append(text)

    running = threading.Thread(target=worker.run)
    running.start()
    wait_until(lambda: any(event.name == "waiting" for event in events))
    artemis.start()
    wait_until(lambda: len(ran) == len(sent))
    worker.request_stop()
    running.join(TIMEOUT)
    assert not running.is_alive()
    waits = [event.text for event in events if event.name == "waiting"]
    assert len(waits) == 1
    assert "that the broker is running" in waits[0]
    wrong = jmsclient.Worker(artemis.url, options=jmsclient.WorkerOptions(password="wrong"))
    wrong.trigger(queue)(handle)
    with pytest.raises(ConfigurationError, match="user name and password"):
        wrong.run()
