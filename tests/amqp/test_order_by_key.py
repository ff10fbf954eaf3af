"""Tests on real brokers that a failed message is redelivered before later messages with the same key (TR-71)."""

from __future__ import annotations

import secrets
import threading
from typing import Any

import pytest

from jmsclient import Message, Retry, Worker, connect
from jmsclient.history.memory import MemoryHistory

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
KEYS, MESSAGES_PER_KEY = "abcde", 30


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize("settings", [{"concurrency": 4, "order_by": "customer"}, {}], ids=["a key", "all"])
@pytest.mark.parametrize(
    ("broker", "failing"),
    [
        *((broker, {"on_error": "redeliver"}) for broker in ("artemis_url", "broker_j_url", "rabbitmq_url", "rabbitmq4_url")),
        ("classic_url", {"retry": Retry(1, on=(ValueError,), first=0.01)}),  # Classic reorders redelivered messages
    ],
    ids=str,
)
def test_each_key_stays_in_order_when_handlers_fail(
    broker: str, request: pytest.FixtureRequest, settings: dict[str, Any], failing: dict[str, Any]
) -> None:
    url: str = request.getfixturevalue(broker)
    queue = f"queue:///live.keys.{secrets.token_hex(6)}"
    done: list[str] = []
    failed: set[str] = set()
    finished = threading.Event()
    worker = Worker(url, history=MemoryHistory())

    @worker.trigger(queue, **settings, **failing)
    def book(body: str) -> None:
        if body.endswith(("3", "7")) and body not in failed:
            failed.add(body)
            raise ValueError(body)
        done.append(body)
        if len(done) == len(KEYS) * MESSAGES_PER_KEY:
            finished.set()

    with connect(url) as connection:
        session = connection.create_session()
        session.create_consumer(queue).close()  # some brokers create the queue only for a consumer
        texts = [f"{key}{number}" for number in range(MESSAGES_PER_KEY) for key in KEYS]
        session.create_producer(queue).send_many(Message(text, properties={"customer": text[0]}) for text in texts)
        with worker:
            assert finished.wait(60), len(done)
    for key in KEYS:
        assert [text for text in done if text[0] == key] == [f"{key}{number}" for number in range(MESSAGES_PER_KEY)]


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize("broker", ["artemis_url", "classic_url"])
def test_message_group_is_handled_by_one_worker(broker: str, request: pytest.FixtureRequest) -> None:
    """On these brokers, `order_by=True` therefore keeps the order across workers too."""
    url: str = request.getfixturevalue(broker)
    queue = f"queue:///live.groups.{secrets.token_hex(6)}"
    ran: list[tuple[str, int]] = []
    finished = threading.Event()

    def worker(number: int) -> Worker:
        worker = Worker(url, history=MemoryHistory())

        @worker.trigger(queue, concurrency=2, order_by=True)
        def book(body: str) -> None:
            ran.append((body[0], number))
            if len(ran) == len(KEYS) * MESSAGES_PER_KEY:
                finished.set()

        return worker

    with connect(url) as connection, worker(1), worker(2):
        texts = [f"{key}{number}" for number in range(MESSAGES_PER_KEY) for key in KEYS]
        connection.create_session().create_producer(queue).send_many(
            Message(text, properties={"JMSXGroupID": text[0]}) for text in texts
        )
        assert finished.wait(60), len(ran)
    assert len(set(ran)) == len(KEYS)
    assert {number for _, number in ran} == {1, 2}
