"""Tests that a worker survives messages with random sections, headers and bodies, and accounts for every message."""

import random
import struct

import pytest

import jmsclient
from jmsclient_amqp.primitives import NULL, binary, described, encode_list, encode_map, long, symbol, text, timestamp, uint, ulong
from tests.support.amqp.peer import ATTACH, DISPOSITION, FALSE, TRANSFER, TRUE, attach
from tests.support.seeds import seeds

MESSAGES = 200
TEXTS = [
    "", " ", "a", "\0", "a\nb", "é€😀", "x" * 300, "%s{}%00", "a?b=c", "topic://", "queue:///", "ID:", "ID:AMQP_UUID:x", "{", "[1]",
    '{"a": "\\ud800"}', "+2AA-", "\\ud800", "[" * 3000,
]  # fmt: skip
NAMES = ["uuid", "key", "", "a b", "JMSXGroupID", "JMSXGroupSeq", "traceparent", "$bytes"]
NAMES += [f"JMS_jmsclient_{name}" for name in ("failed_at", "failed_run", "original_destination", "deliveries")]
ANNOTATIONS = ["x-opt-jms-msg-type", "x-opt-jms-dest", "x-opt-jms-reply-to", "x-opt-delivery-time", "x-opt-delivery-delay"]
CHARSETS = ["undefined", "\0", "", "é", "hex", "utf-7", "utf-16", "idna", "unicode_escape", "latin-1"]
CONTENT_TYPES = ["application/json", "é/é+json", *(f"text/plain; a=b; charset={name}" for name in CHARSETS)]
SCALARS = [
    NULL, TRUE, FALSE, *map(long, (0, 1, 2, 3, 4, 5, -1, 2**63 - 1, -(2**63))), ulong(2**64 - 1), uint(2**32 - 1),
    timestamp(2**63 - 1), timestamp(-1), b"\x98" + bytes(16), b"\x74" + bytes(4), b"\x73\0\0\xd8\0", b"\x73\xff\xff\xff\xff",
    b"\xa1\x01\xff", b"\xa3\x01\xff", b"\xe0\x02\x03\x40", binary(b"\xff\0"),
    *(b"\x82" + struct.pack(">d", float(number)) for number in ("nan", "inf", "1.5")),
]  # fmt: skip


def value(rng, depth=0):
    match rng.randrange(12 if depth < 3 else 9):
        case 9:
            return encode_list([value(rng, depth + 1) for _ in range(rng.randrange(3))])
        case 10:
            return encode_map([value(rng, depth + 1) for _ in range(2 * rng.randrange(3))])
        case 11:
            return b"\0" + value(rng, depth + 1) + value(rng, depth + 1)
    return rng.choice(SCALARS) if rng.random() < 0.6 else text(rng.choice(TEXTS))


def message(rng, number):
    oddness = rng.choice((0.03, 0.1, 0.3))

    def usually(encoded):
        return value(rng) if rng.random() < oddness else encoded

    def entries(names, encode):
        return encode_map([part for name in rng.sample(names, rng.randrange(3)) for part in (usually(encode(name)), value(rng))])

    fields = [text(f"ID:{number}"), *[NULL] * 3, text(rng.choice(TEXTS)), NULL, text(rng.choice(CONTENT_TYPES)), *[NULL] * 6]
    bodies = [(0x75, binary(rng.choice(TEXTS).encode())), (0x76, encode_list([value(rng)])), (0x77, value(rng))]
    sections = [
        (0x70, encode_list([TRUE, usually(NULL), NULL, NULL, usually(NULL)])),
        (0x71, entries(ANNOTATIONS, symbol)),
        (0x72, entries(ANNOTATIONS, symbol)),
        (0x73, encode_list([usually(field) for field in fields])),
        (0x74, entries(NAMES, text)),
        rng.choice([*bodies, (0x77, entries(NAMES, text))]),
        (0x78, entries(NAMES, symbol)),
    ]
    raw = b"".join(described(code, usually(content)) for code, content in sections if rng.random() < 0.85)
    at = rng.randrange(len(raw) + 1)
    return rng.choices([raw, raw[:at], raw[:at] + rng.randbytes(1) + raw[at + 1 :]], (16, 1, 3))[0]


def outcomes(conversation):
    return {
        number: frame[4].descriptor
        for frame in conversation.frames_of(DISPOSITION)
        for number in range(frame[1], (frame[2] or frame[1]) + 1)
    }


def refuse_senders(conversation, frame):
    if frame[2]:
        attach(conversation, frame)
    else:
        conversation.detach(
            attach(conversation, frame, target=NULL), described(0x1D, encode_list([symbol("amqp:unauthorized-access")]))
        )


SETUPS = {
    "serial": {},
    "parked": {},
    "ordered": {"concurrency": 4, "order_by": "key"},
    "body check": {"concurrency": 4, "options": jmsclient.TriggerOptions(body_check=True)},
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("setup", SETUPS)
def test_arbitrary_messages_neither_stop_worker_nor_disappear(peer, events, tmp_path, setup, seed):
    rng = random.Random(f"{setup} {seed}")
    peer.product, peer.credit = "generic", 10 * MESSAGES
    if setup == "parked":
        peer.on[ATTACH] = refuse_senders
    worker = jmsclient.Worker(peer.url, history=f"sqlite:{tmp_path}/history.db")
    handled = []

    @worker.trigger("q", error_destination="errors", **SETUPS[setup])
    def handle(message: jmsclient.Message) -> None:
        if message.body != "good":
            raise ValueError(message.body)
        handled.append(message.body)

    def deliver(raw):
        """Send one message, and return the names of the events up to its settlement."""
        number = broker.delivered
        events.clear()
        broker.transfer(broker.receiving_link(), raw)
        ends = {"left_on_queue", "pipeline_failed", "dead_letter_failed"}
        broker.wait_for(lambda: broker.ended or number in outcomes(broker) or ends & {event.name for event in events}, repr(raw))
        return {event.name for event in events}

    with worker:
        broker = peer.last
        (trigger,) = worker.triggers.values()
        copied = 0
        for number in range(MESSAGES):
            raw = message(rng, number)
            expired = trigger.buffer["expired"]
            names = deliver(raw)
            context = f"{[event.text for event in events]} after {raw!r}"
            assert not names & {"pipeline_failed", "dead_letter_failed"}, context
            if "dead_lettered" in names:
                copies = broker.frames_of(TRANSFER)
                assert len(copies) == (copied := copied + 1), context
                assert b"JMS_jmsclient_reason" in copies[-1].payload, context
            elif "left_on_queue" in names:
                assert number not in outcomes(broker), context
            elif trigger.buffer["expired"] == expired:
                assert names & {"parked", "duplicate"}, context
        deliver(described(0x77, text("good")))
    assert handled == ["good"]
    assert trigger.counters["parked" if setup == "parked" else "dead_lettered"] > MESSAGES / 3
    assert len(peer.conversations) == 1
