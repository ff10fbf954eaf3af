"""On a broker that counts returned messages, a consumer's default prefetch follows its pace (RA-9)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from jmsclient import AcknowledgeMode, Session, connect
from jmsclient.buffer import pacing
from jmsclient.buffer.buffer import Buffer
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("RA-9")
COUNT = 300


@pytest.fixture
def session(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Session]:
    monkeypatch.setattr(pacing, "MAX_PERIOD", TIMEOUT)
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, release_without_count=False)) as backend, connect(backend.url) as connection:
        backend.deliver("Q", [str(number) for number in range(COUNT)])
        yield connection.create_session(getattr(request, "param", AcknowledgeMode.AUTO))


def test_consumer_per_message_returns_nothing(session: Session) -> None:
    for number in range(5):
        consumer = session.create_consumer("Q")
        message = consumer.receive(TIMEOUT)
        assert (message.text, message.delivery_count, consumer.close().released) == (str(number), 1, 0)


@pytest.mark.parametrize(("prefetch", "received"), [(None, 150), (100, 1)])
def test_fast_consumer_and_explicit_prefetch_get_the_window(session: Session, prefetch: int | None, received: int) -> None:
    consumer = session.create_consumer("Q", prefetch=prefetch)
    for _ in range(received):
        consumer.receive(TIMEOUT)
    wait_until(lambda: consumer.read_ahead.buffered_messages >= 75)


def test_paced_listener_gets_every_message(session: Session) -> None:
    received: list[object] = []
    session.create_consumer("Q", listener=received.append)
    wait_until(lambda: len(received) == COUNT)


@pytest.mark.parametrize("session", [AcknowledgeMode.CLIENT], indirect=True)
def test_repeated_recover_does_not_wear_out_later_messages(session: Session) -> None:
    consumer = session.create_consumer("Q")
    for _ in range(10):
        assert consumer.receive(TIMEOUT).text == "0"
        session.recover()
    consumer.receive(TIMEOUT)
    assert consumer.receive(TIMEOUT).delivery_count <= 2


def test_limit_falls_when_consumer_slows_down() -> None:
    buffer = Buffer(window=100, window_bytes=1 << 30, refill=75, counts_unsettled=False)
    pacer, limits = pacing.ConsumerPacer(buffer, idle_timeout=30), []
    for now, delivered in ((0, 0), (0.5, 40), (1.1, 10), (2.2, 2), (9, 1)):
        buffer.delivered += delivered
        pacer.update(now)
        limits.append(buffer.max_prefetched)
    assert limits == [0, 40, 50, 2, 0]
