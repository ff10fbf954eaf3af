"""Tests that the engine's fast paths for runs of similar frames give the same result as decoding each frame."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.delivery_states import ACCEPT, ACCEPTED_OUTCOME
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.frames import frame
from jmsclient_amqp.engine.performatives import Disposition, Source, Target, Transfer
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.sending import SendingLink
from tests.support.amqp.engine_pair import Pair, raw, take_output
from tests.support.random_cases import tries

SENT = 40
CREDIT = 100_000


class NoFastPaths(dict[bytes, Any]):
    """A fast path table that stores nothing, so that every frame is decoded."""

    def __setitem__(self, key: bytes, value: Any) -> None:
        pass


class Client:
    """A client engine with two receiving links, and a sending link that has already sent its messages."""

    def __init__(self, *, decodes: bool) -> None:
        self.engine = Engine(container="client", max_frame=1024)
        if decodes:
            self.engine.fast_paths = NoFastPaths()
        self.engine.open()
        session = self.engine.session()
        self.receivers = [session.receiver(name, Source(name), Target(name)) for name in "ab"]
        self.sender = session.sender("c", Source("c"), Target("c"))
        for receiver in self.receivers:
            receiver.grant(CREDIT)
        self.first = self.sender.send([b"x"] * SENT)

    def result(self) -> object:
        """Return the messages, outcomes and counters that the engine derived from its input."""
        taken = [item.take() for item in self.receivers]
        messages = [
            [(run.first + index, body, run.settled) for run in item.runs for index, body in enumerate(run.messages)]
            for item in taken
        ]
        outcomes = [
            (number, item.outcome)
            for item in self.sender.take_outcomes()
            for number in range(item.first, item.first + item.deliveries)
        ]
        session = self.sender.session
        counters = [(item.count, item.credit, bool(item._parts), item.remote_closed) for item in self.receivers]
        return messages, [item.aborted for item in taken], outcomes, counters, session.next_incoming, session.next_number


_BODIES = st.lists(
    st.sampled_from([b"", b"a", b"b" * 30, b"c" * 30, b"\x00\x00\x00\x1e\x02", b"d" * 2500]), min_size=1, max_size=12
)
_MOVES = st.lists(
    st.one_of(
        st.tuples(st.just("send"), st.integers(0, 1), _BODIES, st.booleans()),
        st.tuples(st.just("odd"), st.integers(0, 1), st.binary(max_size=5), st.sampled_from([None, True, False])),
        st.tuples(st.just("cut"), st.integers(0, 1), st.integers(1, 3), st.booleans()),
        st.tuples(st.sampled_from(["accept", "accept in a long list"]), st.integers(0, SENT), st.integers(1, 9), st.booleans()),
        st.tuples(st.just("flow"), st.just(0), st.just(0), st.just(0)),
        st.tuples(st.just("detach"), st.integers(0, 1), st.just(0), st.just(0)),
    ),
    max_size=15,
)


def long_disposition(number: int, channel: int, *, has_last: bool, state: bytes = ACCEPT.encoded) -> bytes:
    """Return a frame that settles one delivery, with the 32-bit list that Artemis uses in a transaction."""
    delivery_id = b"\x70" + (number & 0xFFFFFFFF).to_bytes(4)
    fields = b"\x41" + delivery_id + (delivery_id if has_last else b"\x40") + b"\x41" + state
    return frame(channel, b"\x00\x53\x15\xd0" + (len(fields) + 4).to_bytes(4) + (5).to_bytes(4) + fields)


def stream(first_id: int, moves: list[tuple[Any, ...]]) -> bytes:
    """Return the bytes that a server sends to a `Client` for these moves."""
    server = Engine(container="server", is_server=True, first_id=first_id)
    client = Client(decodes=False)
    server.open()
    greeting = take_output(client.engine)
    server.receive(greeting)
    data = take_output(server)
    client.engine.receive(data)
    server.receive(take_output(client.engine))
    links: list[Any] = []
    for event in server.events():
        if event.type is EventType.OPENED and event.endpoint is not server:
            if isinstance(event.endpoint, ReceivingLink | SendingLink):
                event.endpoint.attach(event.endpoint.remote.source, event.endpoint.remote.target)  # type: ignore[union-attr]
                links.append(event.endpoint)
            else:
                event.endpoint.begin()  # type: ignore[attr-defined]
    senders = [item for item in links if not item.is_receiver]
    (receiver,) = [item for item in links if item.is_receiver]
    data += take_output(server)
    session = receiver.session
    for action, which, first, second in moves:
        if action == "accept in a long list":
            numbers = range(client.first + which, client.first + min(which + first, SENT))
            data += b"".join(long_disposition(number, session.channel, has_last=second) for number in numbers)
        elif action == "accept":
            for number in range(which, min(which + first, SENT)):
                last = None if second else number
                data += raw(
                    Disposition(True, client.first + number, last, settled=True, state=ACCEPT.encoded), channel=session.channel
                )
        elif action == "flow":
            session.flow()
        elif action == "detach":
            senders[which].close()
        elif senders[which].remote_closed or senders[which].local_state.name == "CLOSED":
            continue
        elif action == "send":
            senders[which].send(first, settled=second)
        else:
            number = session.dispositions.allocate_numbers(1, None) & 0xFFFFFFFF
            item = Transfer(senders[which].handle, number, first if action == "odd" else b"t", settled=second)
            parts = 1 if action == "odd" else first
            for part in range(parts):
                aborted = part == parts - 1 and parts > 1 and second
                data += take_output(server) + raw(
                    item._replace(more=part < parts - 1, aborted=aborted), b"part", channel=session.channel
                )
                item = item._replace(delivery_id=None, delivery_tag=None, settled=None)
        data += take_output(server)
    return data


@settings(deadline=None, max_examples=tries(150))
@given(st.sampled_from([0, 250, (1 << 32) - 9, (1 << 31) - 4]), _MOVES, st.lists(st.integers(0, 1 << 14), max_size=12))
def test_fast_path_equals_full_decoding_for_any_fragmentation(first_id: int, moves: list[tuple[Any, ...]], cuts: list[int]) -> None:
    data = stream(first_id, moves)
    decoding, comparing, cut = Client(decodes=True), Client(decodes=False), Client(decodes=False)
    decoding.engine.receive(data)
    comparing.engine.receive(data)
    offsets = [0, *sorted(offset % (len(data) + 1) for offset in cuts), len(data)]
    for begin, end in pairwise(offsets):
        cut.engine.receive(data[begin:end])
    expected = decoding.result()
    assert comparing.result() == expected
    assert cut.result() == expected


def test_consecutive_transfers_use_fast_path() -> None:
    """This test checks only that the fast path is used. The benchmarks measure its speed."""
    pair = Pair()
    link, other = pair.receiver(credit=1000)
    decoded: list[object] = []
    link.on_transfer = lambda *arguments: decoded.append(arguments) or ReceivingLink.on_transfer(link, *arguments)  # type: ignore[func-returns-value,method-assign]
    other.send([b"x" * 100] * 500 + [b"y" * size for size in range(300)])
    pair.run()
    assert len(decoded) == 1
    assert sum(len(run.messages) for run in link.take().runs) == 800


def test_consecutive_single_dispositions_use_fast_path() -> None:
    pair = Pair()
    link, other = pair.sender(credit=1000)
    first = link.send([b"x"] * 600)
    pair.run()
    numbers = [run.first + index for run in other.take().runs for index in range(len(run.messages))]
    for number in numbers:
        other.settle([number], ACCEPT)
    calls: list[object] = []
    original = link.session.dispositions.on_disposition
    link.session.dispositions.on_disposition = lambda *arguments: calls.append(arguments) or original(*arguments)  # type: ignore[func-returns-value,method-assign]
    pair.run()
    assert len(calls) == 1
    assert [(run_outcome.first - first, run_outcome.deliveries) for run_outcome in link.take_outcomes()] == [(0, 600)]


def test_dispositions_in_a_transaction_use_fast_path_until_one_is_rejected(monkeypatch) -> None:
    def in_transaction(outcome: bytes) -> bytes:
        return b"\x00\x53\x34\xc0" + bytes([len(outcome) + 4]) + b"\x02\xa0\x01t" + outcome

    pair = Pair()
    link, other = pair.sender(credit=1000)
    first = link.send([b"x"] * 200)
    pair.run()
    dispositions, calls = link.session.dispositions, []
    original = dispositions.on_disposition
    monkeypatch.setattr(dispositions, "on_disposition", lambda *arguments: calls.append(1) or original(*arguments))
    states = [in_transaction(b"\x00\x53\x24\x45")] * 199 + [in_transaction(b"\x00\x53\x25\x45")]
    frames = [long_disposition(first + n, other.session.channel, has_last=True, state=state) for n, state in enumerate(states)]
    link.session.engine.receive(b"".join(frames))
    assert len(calls) == 2
    assert [(run.deliveries, run.outcome is ACCEPTED_OUTCOME) for run in link.take_outcomes()] == [(199, True), (1, False)]
