"""Tests that the frame monitor, which watches the tests of the engine and the links, finds planted violations."""

from __future__ import annotations

import pytest

from jmsclient_amqp.engine.delivery_states import transactional
from jmsclient_amqp.engine.frames import HEADER
from jmsclient_amqp.engine.performatives import (
    Attach,
    Begin,
    Close,
    Coordinator,
    Detach,
    Disposition,
    End,
    Flow,
    Open,
    Source,
    Target,
    Transfer,
)
from jmsclient_amqp.primitives import binary, described, encode_list
from tests.support.amqp.engine_pair import Pair, raw
from tests.support.amqp.frame_monitor import FrameMonitor, Wiretap

Step = tuple[bool, bytes]
"""Whether the client writes the bytes, and the bytes."""


def client(performative, payload=b"", channel=0) -> Step:
    return True, raw(performative, payload, channel)


def broker(performative, payload=b"") -> Step:
    return False, raw(performative, payload)


def sender(name: str, handle: int, target=Target("q")) -> Attach:  # noqa: B008  # a named tuple is immutable
    return Attach(name, handle, False, 0, source=Source(name), target=target, initial_delivery_count=0)


def transfer(number: int, payload: bytes = b"x", **fields) -> Step:
    return client(Transfer(**{"handle": 0, "delivery_id": number, "delivery_tag": b"%d" % number, **fields}), payload)


def credit(handle: int, amount: int) -> Step:
    return broker(Flow(0, 3, 0, 100, handle, 0, amount))


# A sender on handle 0 has a credit of 2 and a window of 3. A receiver on handle 1 has received delivery 0.
OPENING = [
    client(Open("client")),
    broker(Open("broker", max_frame_size=1000, channel_max=1)),
    client(Begin(None, 0, 100, 100)),
    broker(Begin(0, 0, 3, 100, handle_max=2)),
    client(sender("out", 0)),
    broker(Attach("out", 0, True, max_message_size=1200)),
    credit(0, 2),
    client(Attach("in", 1, True)),
    broker(Attach("in", 1, False, initial_delivery_count=0)),
    broker(Transfer(1, 0, b"0"), b"x"),
]
COORDINATOR = [client(sender("tx", 2, Coordinator())), broker(Attach("tx", 2, True)), credit(2, 5)]
DECLARED = broker(Disposition(True, 9, settled=True, state=described(0x33, encode_list([binary(b"tx")]))))
DISCHARGE = described(0x77, described(0x32, encode_list([binary(b"tx")])))
WORK = transactional(b"tx").encoded
SETTLE = client(Disposition(True, 0, settled=True))
PLANTED = [
    ("one open", [client(Open("client"))]),
    ("after close", [client(Close()), client(End())]),
    ("after end", [client(End()), client(sender("late", 2))]),
    ("after detach", [client(Detach(0)), transfer(0)]),
    ("after detach", [client(Detach(1)), client(Flow(1, 100, 0, 100, 1, 1, 5))]),
    ("before begin", [client(End(), channel=1)]),
    ("before attach", [client(Detach(2))]),
    ("answer to close", [broker(Close())]),
    ("answer to end", [broker(End())]),
    ("answer to detach", [broker(Detach(0))]),
    ("channel reuse", [client(End()), client(Begin(None, 0, 100, 100))]),
    ("handle reuse", [client(Detach(0)), client(sender("new", 0))]),
    ("link name", [client(sender("out", 2))]),
    ("frame size", [transfer(0, b"x" * 1000)]),
    ("message size", [transfer(0, b"x" * 700, more=True), transfer(0, b"x" * 700)]),
    ("channel-max", [client(Begin(None, 0, 100, 100), channel=2)]),
    ("handle-max", [client(sender("new", 3))]),
    ("session window", [transfer(0, more=True)] * 4),
    ("link credit", [transfer(0), transfer(1), transfer(2)]),
    ("role", [transfer(0, handle=1)]),
    ("next-outgoing-id", [transfer(0), client(Flow(1, 100, 0, 100))]),
    ("next-incoming-id", [client(Flow(2, 100, 0, 100))]),
    ("delivery-count", [client(Flow(1, 100, 0, 100, 0, 1, 1))]),
    ("delivery-count", [client(Flow(1, 100, 0, 100, 1, 2, 1))]),
    ("delivery id", [transfer(0), transfer(2)]),
    ("delivery tag", [transfer(0), transfer(1, delivery_tag=b"0")]),
    ("settle mode", [transfer(0, settled=True)]),
    ("disposition", [client(Disposition(True, 0, 1, settled=True))]),
    ("disposition", [SETTLE, SETTLE]),
    ("disposition", [client(Disposition(False, 0, settled=True))]),
    ("transaction", [transfer(0, state=WORK)]),
    ("transaction", [client(Disposition(True, 0, state=WORK))]),
    ("transaction", [*COORDINATOR, transfer(0, DISCHARGE, handle=2)]),
    ("transaction", [*COORDINATOR, DECLARED, transfer(0, DISCHARGE, handle=2), transfer(1, state=WORK)]),
]


def broken_rules(steps: list[Step]) -> list[str]:
    monitor = FrameMonitor()
    for is_written, data in [(True, HEADER), (False, HEADER), *steps]:
        for piece in (data[:5], data[5:]):
            (monitor.client_wrote if is_written else monitor.client_read)(piece)
    monitor.check_answers()
    return [violation.rule for violation in monitor.violations]


@pytest.mark.parametrize(("rule", "steps"), PLANTED, ids=[rule for rule, _ in PLANTED])
def test_monitor_finds_planted_violation(rule: str, steps: list[Step]) -> None:
    assert broken_rules([*OPENING, *steps]) == [rule]


def test_monitor_finds_frame_before_open() -> None:
    assert broken_rules([client(Begin(None, 0, 100, 100))]) == ["before open"]


def test_monitor_allows_frames_that_cross_those_of_the_broker() -> None:
    steps = [credit(0, 0), transfer(0), broker(Detach(0)), transfer(1), client(Detach(0)), client(sender("out", 0))]
    assert broken_rules([*OPENING, *steps, broker(End()), SETTLE, client(End()), client(Begin(None, 0, 100, 100))]) == []


def test_wiretap_sees_what_an_engine_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    wiretap = Wiretap(monkeypatch)
    pair = Pair()
    link, _ = pair.sender(credit=1)
    link.send([b"allowed", b"beyond the credit"])
    pair.run()
    assert [violation.rule for violation in wiretap.violations()] == ["link credit"]
