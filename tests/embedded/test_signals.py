"""Tests exceptions from signal handlers during blocked sends, transactions and administration (IF-40, IF-31, IF-28)."""

from __future__ import annotations

import contextlib
import random
import threading
from collections.abc import Callable

import pytest

from jmsclient import AcknowledgeMode, Connection
from jmsclient import connect as connect_public
from jmsclient.errors import JmsClientError
from tests.support.embedded.client import Background, Client, Connect
from tests.support.embedded.invariants import check
from tests.support.signals import IGNORE_UNRAISABLE, THREAD_TIMEOUT, InjectionPeriod, inject_signals
from tests.support.waiting import wait_until

SECONDS = 1.5
MIN_INTERRUPTS = 5
pytestmark = [THREAD_TIMEOUT, IGNORE_UNRAISABLE]


def run_with_interrupts(calls: list[Callable[[], object]]) -> int:
    """Run `calls` repeatedly while a signal handler raises at random points, and return the number of interruptions."""
    hits, period = 0, InjectionPeriod(SECONDS)
    with inject_signals(0.0005, 0.01) as injector:
        while period.is_running(hits, MIN_INTERRUPTS):
            for call in calls:
                with contextlib.suppress(JmsClientError):
                    hits += injector.interrupts_call(call)
    return hits


@pytest.mark.rule("IF-40")
def test_interrupted_send_is_atomic_and_leaves_no_blocked_sender(client: Client, connection: Connection, url: str) -> None:
    """An interrupted send is enqueued completely or not at all, no sender stays blocked, and the free capacity is usable."""
    client.admin.create_queue("q", messages_maximum=5)
    stop = threading.Event()

    def consume() -> int:
        taken = 0
        with connect_public(url) as other, other.create_session() as session, session.create_consumer("q", prefetch=1) as consumer:
            while not stop.is_set() or taken < client.stats().messages_received:
                taken += consumer.receive(0.01) is not None
        return taken

    consuming = Background(consume)
    with connection.create_session() as session:
        producer = session.create_producer("q", send_timeout=0.01)
        hits = run_with_interrupts([lambda: producer.send("a"), lambda: producer.send_many(["b", "c", "d"])])
        assert hits > MIN_INTERRUPTS
        wait_until(lambda: client.stats().blocked_senders == 0)
        producer.send_timeout = 5.0
        producer.send("last")
    stop.set()
    taken = consuming.result()
    assert taken == client.stats().messages_received
    assert client.counts() == (0, 0)


@pytest.mark.rule("IF-40")
@pytest.mark.parametrize("stored", [False, True], ids=["memory", "store"])
def test_interrupted_transactions_are_atomic(tmp_path_factory: pytest.TempPathFactory, connect: Connect, stored: bool) -> None:
    """After an interruption, either the received message is redelivered or its reply is committed, but never both (IF-28)."""
    url = f"embedded:?store={tmp_path_factory.mktemp('store') / 'shop.db'}" if stored else f"embedded:struck-{random.random()}"
    client = connect(url)
    number = 40
    client.send(*map(str, range(number)), queue="in")
    client.admin.create_queue("out")
    with connect_public(url) as connection, connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        consumer = session.create_consumer("in", prefetch=2)
        producer = session.create_producer("out", send_timeout=1.0)

        def work() -> None:
            session.rollback()  # the rollback after an interruption may have been interrupted too
            message = consumer.receive(0.05)
            if message is None:
                return
            producer.send(message.text)
            session.commit()

        hits = run_with_interrupts([work, session.rollback])
        assert hits > MIN_INTERRUPTS
        session.rollback()
        while (message := consumer.receive_no_wait()) is not None:
            producer.send(message.text)
            session.commit()
    assert client.counts("in") == (0, 0)
    assert sorted(map(str, client.bodies("out")), key=int) == [str(index) for index in range(number)]
    check(client.broker)


@pytest.mark.rule("IF-40")
def test_interrupted_administration_leaves_broker_consistent(client: Client, connection: Connection) -> None:
    admin = connection.administration
    client.admin.create_queue("q")
    client.admin.create_queue("other")
    client.send(*map(str, range(50)))

    def moved() -> None:
        admin.pause_consumption("q")
        admin.move("q", "other")
        admin.pause_consumption("other")
        admin.move("other", "q")

    hits = run_with_interrupts(
        [moved, lambda: admin.create_queue("q", messages_maximum=100), lambda: admin.statistics("q"), lambda: admin.messages("q")]
    )
    assert hits > MIN_INTERRUPTS
    wait_until(lambda: client.counts("q")[0] + client.counts("other")[0] == 50)
    check(client.broker)
