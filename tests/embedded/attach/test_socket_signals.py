"""Tests that exceptions from signal handlers neither strand messages nor hang an attached consumer (IF-40)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient import AcknowledgeMode, Connection, connect
from jmsclient.transport.contract import Backend, Endpoint, Transport, TransportListener
from jmsclient.transport.registry import register, unregister
from jmsclient_embedded.attach.connector import attach
from tests.support.embedded.attach import open_store
from tests.support.embedded.client import Client
from tests.support.signals import IGNORE_UNRAISABLE, MIN_INTERRUPTS, THREAD_TIMEOUT, InjectionPeriod, inject_signals
from tests.support.waiting import wait_until

pytestmark = [THREAD_TIMEOUT, IGNORE_UNRAISABLE]
SECONDS = 1.5
MESSAGES = 5000


class AlwaysAttachBackend(Backend):
    """A backend that attaches through the socket even though the current process holds the store."""

    def __init__(self, store: Path) -> None:
        self._store = store

    def connect(self, endpoint: Endpoint, listener: TransportListener, *, deadline: float | None) -> Transport:
        return attach(self._store, endpoint, listener)


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def holder(store: Path) -> Iterator[Client]:
    with open_store(store) as client:
        yield client


@pytest.fixture
def attached(holder: Client, store: Path) -> Iterator[Connection]:
    register("attached", AlwaysAttachBackend(store))
    try:
        with connect("attached:") as connection:
            yield connection
    finally:
        unregister("attached")


@pytest.mark.rule("IF-40")
@pytest.mark.parametrize("persistent", [True, False])
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL])
@pytest.mark.slow
def test_interrupted_attached_consumer_strands_no_messages(
    holder: Client, attached: Connection, mode: AcknowledgeMode, persistent: bool
) -> None:
    attached.create_session().create_producer("q", persistent=persistent).send_many(map(str, range(MESSAGES)))
    session = attached.create_session(mode)
    consumer = session.create_consumer("q", prefetch=20)
    period = InjectionPeriod(SECONDS)
    interrupts = 0

    def take() -> None:
        while period.is_running(interrupts):
            message = consumer.receive(0.01)
            if message is not None:
                message.acknowledge()

    with inject_signals(0.00005, 0.003) as injector:
        while period.is_running(interrupts):
            interrupts += injector.interrupts_call(take)
    attached.close()
    assert interrupts > MIN_INTERRUPTS
    numbers = holder.admin.statistics("q")
    assert numbers.messages_acknowledged > 0
    assert numbers.messages_acknowledged + numbers.messages_current == MESSAGES
    assert {state for state, _ in holder.states()} <= {"visible"}
    wait_until(lambda: not holder.broker.dispatcher.owners)
