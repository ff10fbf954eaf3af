"""Tests that administration during traffic neither loses nor duplicates messages (IF-7, IF-8, IF-20, IF-31, IF-35)."""

from __future__ import annotations

import logging
import random
import threading
from collections import Counter
from collections.abc import Callable

import pytest

from jmsclient import AcknowledgeMode, connect
from jmsclient.errors import (
    DestinationPausedError,
    IllegalStateError,
    InvalidDestinationError,
    JmsClientError,
    ResourceAllocationError,
    TransactionRolledBackError,
)
from tests.support.embedded.client import Background, Client
from tests.support.embedded.invariants import check
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROUNDS = 120
EXPECTED = (DestinationPausedError, ResourceAllocationError)


class Traffic:
    """Senders and consumers of one queue, with a record of the sent and received messages."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.sent: list[str] = []
        self.received: list[str] = []
        self.stop_sending = threading.Event()
        self.stop = threading.Event()

    def send(self, name: str, mode: AcknowledgeMode) -> None:
        """Send messages until stopped. Retry a message whose send raised, because it was not enqueued."""
        with connect(self.url) as connection, connection.create_session(mode) as session:
            producer = session.create_producer("q", send_timeout=0.05)
            while not self.stop_sending.is_set():
                text = f"{name}-{len(self.sent)}"
                while True:
                    try:
                        producer.send(text)
                        if mode is AcknowledgeMode.TRANSACTED:
                            session.commit()
                        break
                    except EXPECTED:
                        if mode is AcknowledgeMode.TRANSACTED:
                            session.rollback()
                self.sent.append(text)

    def receive(self, mode: AcknowledgeMode, prefetch: int) -> None:
        with connect(self.url) as connection, connection.create_session(mode) as session:
            consumer = session.create_consumer("q", prefetch=prefetch)
            while not self.stop.is_set():
                message = consumer.receive(0.02)
                if message is None:
                    continue
                if mode is AcknowledgeMode.TRANSACTED:
                    try:
                        session.commit()
                    except TransactionRolledBackError:
                        continue
                elif mode is AcknowledgeMode.CLIENT:
                    session.acknowledge()
                self.received.append(message.text or "")


def actions(client: Client, rng: random.Random, *, recovers: bool) -> list[Callable[[], object]]:
    admin = client.admin

    def paused(call: Callable[[], object]) -> None:
        admin.pause_consumption("q")
        call()
        admin.resume_consumption("q")

    def move_and_return() -> None:
        paused(lambda: admin.move("q", "aside"))
        admin.pause_consumption("aside")
        admin.move("aside", "q")
        admin.resume_consumption("aside")

    def pause_and_resume(which: str) -> None:
        getattr(admin, f"pause_{which}")(rng.choice(["q", None]))
        for where in ("q", None):
            getattr(admin, f"resume_{which}")(where)

    def recover() -> None:
        held = [info for info in admin.messages("q") if info.owner is not None]
        if held:
            admin.recover_stuck(str(rng.choice(held).message_id), "release")

    calls: list[Callable[[], object]] = [
        lambda: pause_and_resume("production"),
        lambda: pause_and_resume("insertion"),
        lambda: pause_and_resume("consumption"),
        move_and_return,
        lambda: admin.create_queue("q", messages_maximum=rng.choice([3, 20, 100])),
        lambda: admin.create_queue("q", quota="shared"),
        lambda: admin.create_quota("shared", messages_maximum=rng.choice([2, 30]), policy=rng.choice(["fifo", "preemptive"])),
        lambda: admin.reset_statistics("q"),
        lambda: client.bodies("q"),
        lambda: check(client.broker),
    ]
    return [*calls, recover] if recovers else calls


@pytest.mark.rule("IF-7")
@pytest.mark.parametrize("recovers", [False, True], ids=["", "with recover_stuck"])
@pytest.mark.parametrize("stored", [False, True], ids=["memory", "store"])
def test_concurrent_administration_loses_no_messages(
    tmp_path_factory: pytest.TempPathFactory, connect: object, recovers: bool, stored: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Without `recover_stuck`, each message arrives exactly once.

    With `recover_stuck`, duplicates are allowed but losses are not.
    """
    seed = random.randrange(1 << 30)
    rng = random.Random(seed)
    url = f"embedded:?store={tmp_path_factory.mktemp('store') / 'shop.db'}" if stored else f"embedded:race-{seed}"
    client: Client = connect(url)  # type: ignore[operator]
    client.admin.create_queue("q", messages_maximum=50)
    client.admin.create_queue("aside")
    client.admin.create_quota("shared", messages_maximum=10)
    traffic = Traffic(url)
    consumer_settings = (
        (AcknowledgeMode.AUTO, 0),
        (AcknowledgeMode.AUTO, 7),
        (AcknowledgeMode.CLIENT, 7),
        (AcknowledgeMode.TRANSACTED, 3),
    )
    senders = [
        Background(lambda name=name, mode=mode: traffic.send(name, mode))  # type: ignore[misc]
        for name, mode in (("a", AcknowledgeMode.AUTO), ("t", AcknowledgeMode.TRANSACTED))
    ]
    consumers = [Background(lambda settings=settings: traffic.receive(*settings)) for settings in consumer_settings]  # type: ignore[misc]
    operations = actions(client, rng, recovers=recovers)
    try:
        for _ in range(ROUNDS):
            try:
                rng.choice(operations)()
            except (IllegalStateError, InvalidDestinationError, JmsClientError):
                client.admin.resume_consumption("q")
    finally:
        client.admin.create_queue("q")
        for word in ("production", "insertion", "consumption"):
            getattr(client.admin, f"resume_{word}")()
            getattr(client.admin, f"resume_{word}")("q")
        traffic.stop_sending.set()
        for task in senders:
            task.result()
        try:
            wait_until(lambda: client.stats("q").messages_current + client.stats("q").messages_pending == 0)
        finally:
            traffic.stop.set()
    for task in consumers:
        task.result()
    check(client.broker)
    duplicates = {text: number for text, number in Counter(traffic.received).items() if number > 1}
    assert set(traffic.received) == set(traffic.sent), f"seed {seed}"
    assert recovers or not duplicates, f"seed {seed}: {duplicates}"
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR] == [], f"seed {seed}"
