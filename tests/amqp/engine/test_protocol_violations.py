"""Tests that a protocol violation by the peer closes only the affected link, session or connection, with a clear error."""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.delivery_states import ACCEPT
from jmsclient_amqp.engine.errors import Condition, EngineError
from jmsclient_amqp.engine.frames import HEADER, frame
from jmsclient_amqp.engine.performatives import (
    Attach,
    Begin,
    Close,
    Detach,
    Disposition,
    End,
    Flow,
    Open,
    Performative,
    SaslOutcome,
    Source,
    Target,
    Transfer,
    encode_composite,
)  # fmt: skip
from jmsclient_amqp.engine.receiving import MAX_EXCESS_FRAMES, ReceivingLink
from jmsclient_amqp.engine.sending import SendingLink
from jmsclient_amqp.primitives import encode_list
from tests.support.amqp.engine_pair import Pair, raw, take_output
from tests.support.random_cases import tries

TAG = b"t"


def first(**fields: Any) -> Transfer:
    return Transfer(**({"handle": 0, "delivery_id": 0, "delivery_tag": TAG} | fields))


NESTED = b"\x00\x53\x14" + encode_list(
    [b"\x43", b"\x43", b"\xa0\x01t", b"\x43", b"\x42", b"\x42", b"\x40", b"\x00\x53\x24" * 90 + b"\x45"]
)
CONNECTION_VIOLATIONS: list[tuple[str, bytes, str]] = [
    ("a frame too small", b"\x00\x00\x00\x07\x02\x00\x00\x00", "amqp:connection:framing-error"),
    ("a frame too large", b"\xff\xff\xff\xff\x02\x00\x00\x00", "amqp:connection:framing-error"),
    ("a body that begins in the header", b"\x00\x00\x00\x08\x01\x00\x00\x00", "amqp:connection:framing-error"),
    ("a body that begins behind its end", b"\x00\x00\x00\x08\x09\x00\x00\x00", "amqp:connection:framing-error"),
    ("a frame of SASL", frame(0, encode_composite(SaslOutcome(0)), kind=1), "amqp:connection:framing-error"),
    ("no AMQP", frame(0, b"GET / HTTP/1.1"), "amqp:decode-error"),
    ("nested without an end", frame(0, NESTED), "amqp:decode-error"),
    ("a second open", raw(Open("again")), "amqp:not-allowed"),
    ("a channel without a session", raw(Flow(0, 1, 0, 1), channel=9), "amqp:connection:framing-error"),
    ("a session on a channel in use", raw(Begin(0, 0, 1, 1)), "amqp:connection:framing-error"),
    ("an answer to no begin", raw(Begin(5, 0, 1, 1), channel=5), "amqp:not-allowed"),
    ("an answer that was given", raw(Begin(0, 0, 1, 1), channel=5), "amqp:not-allowed"),
    ("an uninvited session", raw(Begin(None, 0, 1, 1), channel=5), "amqp:not-allowed"),
]


@pytest.mark.parametrize(
    ("data", "name"), [row[1:] for row in CONNECTION_VIOLATIONS], ids=[row[0] for row in CONNECTION_VIOLATIONS]
)
def test_connection_level_violation_closes_connection(data: bytes, name: str) -> None:
    pair = Pair()
    pair.receiver(credit=5)
    with pytest.raises(EngineError) as caught:
        pair.client.receive(data)
    assert caught.value.condition.name == name
    pair.server.receive(take_output(pair.client))
    assert pair.server.condition == caught.value.condition, "the peer hears the same"


SESSION_VIOLATIONS: list[tuple[str, list[bytes], str]] = [
    ("a handle that is not attached", [raw(Transfer(7, 0, TAG))], "amqp:session:unattached-handle"),
    ("a flow of no link", [raw(Flow(0, 1, 0, 1, 7, 0, 1))], "amqp:session:unattached-handle"),
    ("a detach of no link", [raw(Detach(7))], "amqp:session:unattached-handle"),
    ("a handle in use", [raw(Attach("other", 0, True))], "amqp:session:handle-in-use"),
    ("an uninvited link", [raw(Attach("other", 7, True))], "amqp:not-allowed"),
    ("a message where we send", [raw(Transfer(1, 0, TAG))], "amqp:not-allowed"),
    ("a performative of SASL", [raw(SaslOutcome(0))], "amqp:not-allowed"),
    ("deliveries that go back", [raw(first(delivery_id=9), b"x"), raw(first(delivery_id=8), b"x")], "amqp:invalid-field"),
]


@pytest.mark.parametrize(("data", "name"), [row[1:] for row in SESSION_VIOLATIONS], ids=[row[0] for row in SESSION_VIOLATIONS])
def test_session_level_violation_ends_only_that_session(data: list[bytes], name: str) -> None:
    pair = Pair()
    session, _ = pair.session()
    link, _ = pair.receiver(session, credit=5)
    pair.sender(session)
    other, _ = pair.session()
    for chunk in data:
        pair.client.receive(chunk)
    assert session.failed
    assert session.condition is not None
    assert session.condition.name == name
    assert link.remote_closed
    assert not other.remote_closed, "another session of the connection goes on"
    pair.run()
    assert session.fully_closed, "the peer's end is awaited, and what it sends until then is discarded"


LINK_VIOLATIONS: list[tuple[str, list[bytes], str]] = [
    ("a delivery without an id", [raw(first(delivery_id=None), b"x")], "amqp:invalid-field"),
    ("a delivery within another", [raw(first(more=True), b"x"), raw(first(delivery_id=1), b"x")], "amqp:invalid-field"),
    (
        "no end of a message",
        [raw(first(more=True), b"x" * 900), *[raw(Transfer(0, more=True), b"x" * 900)] * 20],
        "amqp:link:message-size-exceeded",
    ),
    (
        "messages that nobody asked for",
        [raw(first(delivery_id=number), b"x") for number in range(MAX_EXCESS_FRAMES + 10)],
        "amqp:link:transfer-limit-exceeded",
    ),
]


@pytest.mark.parametrize(("data", "name"), [row[1:] for row in LINK_VIOLATIONS], ids=[row[0] for row in LINK_VIOLATIONS])
def test_link_level_violation_detaches_only_that_link(data: list[bytes], name: str) -> None:
    pair = Pair(client={"max_message": 10_000})
    session, _ = pair.session()
    link, other = pair.receiver(session, credit=5)
    beside, more = pair.receiver(session, "beside", credit=5)
    for chunk in data:
        pair.client.receive(chunk)
    assert link.failed
    assert link.condition is not None
    assert link.condition.name == name
    assert not session.remote_closed, "the others of its session go on"
    assert link._parts == []
    pair.run()
    assert other.condition == link.condition
    assert beside.credit == 5
    assert not more.remote_closed


def test_transfers_without_credit_use_bounded_memory() -> None:
    """The limit is the same for the fast path and for frames that are decoded individually."""
    pair = Pair()
    link, other = pair.receiver(credit=1)
    other.session._peer_window = 1 << 30
    for _ in range(100):
        other.send([b"x" * 1000] * 100)
        pair.client.receive(take_output(pair.server))
        if link.failed:
            break
    assert link.failed
    assert sum(len(run.messages) for run in link.take().runs) <= MAX_EXCESS_FRAMES + 300


# -- random frames -----------------------------------------------------------------------------------------------------

SEEDS = (1, 2, 3, 20, 47)
"""Fixed seeds, including those that have found bugs."""
FRAMES_PER_CONNECTION = 60


class RandomFrames:
    """Generates random frames, most of which are nearly valid."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._number = 0

    def _some(self, *values: Any) -> Any:
        return self._random.choice(values)

    def _small(self) -> int:
        return self._some(0, 1, 2, 3, 7, 0xFFFF, 0xFFFFFFFF) if self._random.random() < 0.3 else self._random.randrange(3)

    def _transfer(self) -> Transfer:
        if self._random.random() < 0.8:
            self._number += 1
        identity = self._some(None, self._number, self._number, self._number, self._small())
        more, aborted = self._random.random() < 0.2, self._random.random() < 0.05
        return Transfer(
            self._random.randrange(3), identity, self._some(TAG, b"", None), 0, self._some(None, True, False), more, aborted=aborted
        )

    def _disposition(self) -> Disposition:
        some, small = self._some, self._small
        return Disposition(some(True, True, False), small(), some(None, small()), some(True, False), some(None, ACCEPT.encoded))

    def _flow(self) -> Flow:
        some, small = self._some, self._small
        windows = (some(None, small()), small(), small(), small())
        return Flow(*windows, some(None, small()), small(), small(), drain=some(True, False), echo=some(True, False))

    def _attach(self) -> Attach:
        some = self._some
        source, target = some(None, Source("q")), some(None, Target("q"))
        return Attach(some("a", "b", "c", "d"), self._small(), some(True, False), source=source, target=target)

    def _performative(self) -> Performative:
        small, some = self._small, self._some
        makers: list[Callable[[], Performative]] = [
            *[self._transfer] * 8,
            *[self._disposition] * 4,
            *[self._flow] * 3,
            self._attach,
            lambda: Detach(small(), some(True, False), some(None, Condition("a:b"))),
            lambda: Begin(some(None, small() & 0xFFFF), small(), small(), small()),
            lambda: End(some(None, Condition("a:b"))),
            Close,
            lambda: Open("again"),
        ]
        return some(*makers)()

    def frame(self) -> bytes:
        data = bytearray(
            raw(self._performative(), self._random.randbytes(self._random.randrange(40)), self._some(0, 0, 0, 0, 0, 1, 2))
        )
        if self._random.random() < 0.1:
            data[self._random.randrange(len(data))] = self._random.randrange(256)
        return bytes(data)


GREETING = [
    HEADER + raw(Open("server", max_frame_size=512)),
    raw(Begin(0, 0, 10, 10)),
    *(
        raw(Attach(name, handle, name == "c", source=Source("q"), target=Target("q"), initial_delivery_count=0))
        for handle, name in enumerate("abc")
    ),
]


def conversations(seed: int) -> Iterator[int]:
    """Feed random frames to one new client engine after another, and yield the number of frames that each received."""
    generator = RandomFrames(seed)
    while True:
        engine = Engine(container="client", idle_timeout=30.0, max_frame=4096, max_message=2000)
        engine.open()
        session = engine.session()
        links: list[ReceivingLink | SendingLink] = [session.receiver(name, Source(name), Target(name)) for name in "ab"]
        sender = session.sender("c", Source("c"), Target("c"))
        links.append(sender)
        for answer in GREETING:
            take_output(engine)
            engine.receive(answer)
        frame_count = 0
        try:
            while frame_count < FRAMES_PER_CONNECTION and not engine.remote_closed:
                frame_count += 1
                engine.receive(generator.frame())
                for link in links:
                    if isinstance(link, ReceivingLink):
                        for run in link.take().runs:
                            if not run.settled:
                                link.settle(list(range(run.first, run.first + len(run.messages))), ACCEPT)
                        link.grant(1)
                        assert link._size <= 2000
                    elif link.credit and link.local_state.name == "OPEN":
                        sender.send([b"x" * 700])
                        sender.take_outcomes()
                engine.events()
                engine.tick(0.0)
                take_output(engine)
        except EngineError:
            take_output(engine)
        yield frame_count


def fuzz(seed: int, count: int) -> None:
    for frame_count in conversations(seed):
        count -= frame_count
        if count <= 0:
            return


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow
def test_seeded_random_frames_raise_only_engine_error(seed: int) -> None:
    fuzz(seed, tries(2000))


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_long_fuzz_run_raises_only_engine_error() -> None:
    """Set JMSCLIENT_TEST_FRAMES to change the number of frames, which is also the seed."""
    frames = int(os.environ.get("JMSCLIENT_TEST_FRAMES", "30000"))
    fuzz(frames, frames)


@pytest.mark.parametrize("last", [0, 1])
def test_disposition_with_a_reversed_range_is_ignored(last: int) -> None:
    engine = Engine(container="client", idle_timeout=30.0, max_frame=4096, max_message=2000)
    engine.open()
    session = engine.session()
    for name in "ab":
        session.receiver(name, Source(name), Target(name))
    sender = session.sender("c", Source("c"), Target("c"))
    for answer in (*GREETING, raw(Flow(0, 10, 0, 10, handle=2, delivery_count=0, link_credit=4))):
        take_output(engine)
        engine.receive(answer)
    sender.send([b"x"] * 4)
    take_output(engine)
    engine.receive(raw(Disposition(True, 2, last, settled=False, state=ACCEPT.encoded)))
    assert not take_output(engine)
    assert not sender.take_outcomes()
    engine.receive(raw(Disposition(True, 0, 3, settled=True, state=ACCEPT.encoded)))
    assert [count for _, count, _ in sender.take_outcomes()] == [4]
