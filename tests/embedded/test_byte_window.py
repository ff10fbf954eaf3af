"""Tests the prefetch limit in bytes with mixed message sizes, in memory, with a store and through the socket (RA-9)."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from jmsclient.buffer.intake import Intake
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.destination import Queue
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import ACCEPT, ReceiverSpec, TransportSession
from tests.support.embedded.attach import AttachedClient, open_store
from tests.support.embedded.client import Connect
from tests.support.waiting import TIMEOUT, wait_until

KIB, MIB = 1 << 10, 1 << 20
WINDOW = 64 * KIB
SMALL_THEN_LARGE = [10] * 150 + [100 * KIB] * 60 + [10] * 150
MIXED = [random.Random(7).choice((0, 100, 5 * KIB, 20 * KIB, 70 * KIB)) for _ in range(400)]


@pytest.fixture(params=["memory", "store", "attached"])
def session(request: pytest.FixtureRequest, connect: Connect, tmp_path: Path) -> Iterator[TransportSession]:
    if request.param == "memory":
        yield connect().session
        return
    with open_store(tmp_path / "shop.db") as holder:
        if request.param == "store":
            yield holder.session
            return
        attached = AttachedClient(tmp_path / "shop.db")
        yield attached.session
        attached.transport.close(None)


@pytest.fixture
def consume(session: TransportSession) -> Callable[..., Intake]:
    """Return a factory for an `Intake` on the queue `q`, as a consumer or trigger would create it."""

    def make(**settings: Any) -> Intake:
        intake = Intake(window=100, window_bytes=WINDOW, clock=SYSTEM_CLOCK, on_arrival=lambda: None, **settings)
        intake.attach(session.open_receiver(ReceiverSpec(destination=Queue("q")), intake, None))
        return intake

    return make


def send(session: TransportSession, sizes: list[int], *, where: str = "body", persistent: bool = True) -> None:
    contents = [
        PlainContent(
            kind=MessageKind.TEXT,
            body=f"{number}:" + "x" * (size if where == "body" else 0),
            properties={"p": "x" * size} if where == "properties" else None,
            message_id=f"ID:{number}",
            destination="queue:///q",
            persistent=persistent,
        )
        for number, size in enumerate(sizes)
    ]
    sender = session.open_sender(Queue("q"), None)
    sender.send(contents, room_deadline=None, confirm_timeout=TIMEOUT)


def fits(intake: Intake) -> bool:
    counters = intake.counters
    return counters.buffered <= 1 or counters.buffered_bytes <= WINDOW


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize("where", ["body", "properties"])
@pytest.mark.parametrize("takes", [True, False], ids=["taken", "kept"])
@pytest.mark.parametrize("sizes", [SMALL_THEN_LARGE, MIXED], ids=["small, then large", "mixed"])
@pytest.mark.slow
def test_buffered_bytes_never_exceed_window(
    session: TransportSession, consume: Callable[..., Intake], sizes: list[int], takes: bool, where: str
) -> None:
    """Large messages behind small messages must not be fetched as if they were small. A single message may exceed the window if the
    buffer is otherwise empty.
    """
    send(session, sizes, where=where, persistent=not takes)
    intake = consume(take_on_arrival=takes)
    intake.start()
    seen: list[str] = []
    while len(seen) < len(sizes):
        wait_until(lambda: intake.queue)
        assert fits(intake), intake.counters
        taken = intake.check_out(3)
        intake.handing_over(taken)
        seen += [str(arrival.content.body()).split(":")[0] for arrival in taken]
        assert {arrival.delivery_count for arrival in taken} <= {1}, "nobody has seen it before"
        intake.settle(taken, ACCEPT)
    assert seen == [str(number) for number in range(len(sizes))], "in order, each once"
    counters = intake.counters
    assert (counters.fetched, counters.delivered, counters.released) == (len(sizes), len(sizes), 0)
    intake.close(None)
