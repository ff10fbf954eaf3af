"""Tests receivers, senders and transactions frame by frame against a scripted peer (IF-23, IF-26)."""

from __future__ import annotations

import ast
import contextlib
import random
import socket
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from jmsclient.destination import Queue, Topic
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
    JmsClientError,
    MessageTooLargeError,
    RequestTimeoutError,
    ResourceAllocationError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.events import subscribe
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.brokers.replies import TemporaryQueueGoneError, reply_destination
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, RETRY_ELSEWHERE, Outcome, ReceiverSpec, Verb
from jmsclient.transport.receiver import ConsumerPlan
from jmsclient_amqp import transport as amqp
from jmsclient_amqp.engine.fields import encode
from jmsclient_amqp.primitives import NULL, Described, binary, described, encode_list, symbol, text, uint
from tests.support.amqp import transport as tools
from tests.support.amqp.faults import cut
from tests.support.amqp.peer import (
    ACCEPTED,
    ATTACH,
    CLOSE,
    DETACH,
    DISPOSITION,
    END,
    FLOW,
    TRANSFER,
    TRUE,
    Conversation,
    Frame,
    Link,
    Peer,
    answer,
    attach,
    flow,
    grant,
)
from tests.support.amqp.transport import QUEUE, Client, wait_for
from tests.support.seeds import seeds
from tests.support.waiting import TIMEOUT, wait_until

Connect = Callable[..., Client]
MESSAGE = described(0x77, text("hello"))


def error(name: str, description: str = "because") -> bytes:
    return described(0x1D, encode_list([symbol(name), text(description)]))


def dispositions(conversation: Conversation) -> list[tuple[int, int, bool, Any]]:
    """Return first, last, settled and state of each disposition that the client's receivers sent."""
    return [
        (frame[1], frame[2] if frame[2] is not None else frame[1], frame[3], frame[4])
        for frame in conversation.frames_of(DISPOSITION)
        if frame[0]
    ]


def deliver(client: Client, peer: Peer, *messages: bytes, **spec: Any) -> tuple[Any, Any, Link]:
    """Open a receiver and deliver these messages to it."""
    receiver, sink = client.receive(**spec)
    receiver.request(len(messages))
    link = peer.last.receiving_link()
    for message in messages:
        peer.last.transfer(link, message)
    wait_for(sink, len(messages))
    return receiver, sink, link


# -- attach -------------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-26")
def test_attach_declares_settle_modes_outcomes_and_capabilities(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    client.receive()
    client.session.open_sender(Topic("t"), client.deadline())
    receiving, sending = peer.last.frames_of(ATTACH)
    source, target = receiving[5].value, sending[6].value
    assert (receiving[3], receiving[4] or 0) == (0, 0)  # unsettled, receiver settles first
    assert source[0] == "q"
    assert source[9] == ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"]
    assert source[10] == ["queue"]
    assert (target[0], target[6]) == ("t", ["topic"])
    assert source[8] is None, "the engine cannot send a default outcome, so none is relied on (DO-2, IF-24)"


@pytest.mark.rule("IF-26")
def test_selector_not_echoed_by_broker_is_refused(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    client.receive(selector="a = 1")
    filters = peer.last.frames_of(ATTACH)[0][5].value[7]
    assert filters == {"jms-selector": Described("apache.org:selector-filter:string", "a = 1")}
    peer.on[ATTACH] = lambda conversation, frame: (
        attach(conversation, frame, source=described(0x28, encode_list([text("q")]))) and None
    )
    with pytest.raises(InvalidSelectorError, match="did not confirm"):
        client.receive(selector="a = 1")
    peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "no detach")
    with pytest.raises(UnsupportedFeatureError, match="no-local"):
        client.receive(destination=Topic("t"), kind="topic", no_local=True)


def test_no_local_is_refused_if_broker_ignores_the_filter(peer: Peer, connect: Connect) -> None:
    client = connect(f"{peer.url}?provider=rabbitmq")
    with pytest.raises(UnsupportedFeatureError, match="no_local"):
        client.receive(destination=Topic("t"), kind="topic", no_local=True)


REFUSALS: list[tuple[str, type[JmsClientError], dict[str, Any]]] = [
    ("amqp:not-found", InvalidDestinationError, {}),
    ("amqp:unauthorized-access", ConfigurationError, {}),
    ("amqp:invalid-field", InvalidSelectorError, {"selector": "a = 1"}),
    ("amqp:invalid-field", InvalidDestinationError, {}),
    ("amqp:not-implemented", UnsupportedFeatureError, {}),
    ("amqp:resource-limit-exceeded", ResourceAllocationError, {}),
]


@pytest.mark.parametrize(("name", "kind", "spec"), REFUSALS, ids=[row[0] for row in REFUSALS])
def test_link_refusal_maps_to_exception_with_reason(
    peer: Peer, connect: Connect, name: str, kind: type[JmsClientError], spec: dict[str, Any]
) -> None:
    def refuse(conversation: Conversation, frame: Frame) -> None:
        conversation.detach(attach(conversation, frame, source=NULL, target=NULL), error(name))

    client = connect(peer.url)
    peer.on[ATTACH] = refuse
    with pytest.raises(kind, match="because") as caught:
        client.receive(**spec)
    assert type(caught.value) is kind
    if not spec:
        with pytest.raises(kind, match="because"):
            client.session.open_sender(QUEUE, client.deadline())
    peer.on.clear()
    client.receive()


def test_unanswered_attach_times_out(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    peer.on[ATTACH] = lambda conversation, frame: None
    with pytest.raises(RequestTimeoutError, match="attach"):
        client.session.open_sender(QUEUE, client.deadline(0.1))
    sink = tools.RecordingSink()
    with pytest.raises(RequestTimeoutError, match="attach"):
        client.session.open_receiver(ReceiverSpec(destination=QUEUE), sink, client.deadline(0.1))
    peer.on.clear()
    client.receive()


# -- settlement ---------------------------------------------------------------------------------------------------------

FAILED = Described(0x27, [True, False])
SETTLEMENTS: list[tuple[Outcome, Any]] = [
    (ACCEPT, Described(0x24, [])),
    (RELEASE, Described(0x26, [])),
    (RETRY, FAILED),
    (RETRY_ELSEWHERE, Described(0x27, [True, True])),
    (
        Outcome(verb=Verb.DEAD_LETTER, reason="unreadable"),
        Described(0x25, [Described(0x1D, ["jmsclient:rejected", "unreadable"])]),
    ),
]


@pytest.mark.rule("IF-23")
@pytest.mark.parametrize(("outcome", "state"), SETTLEMENTS, ids=[row[0].verb.value for row in SETTLEMENTS])
def test_outcome_maps_to_amqp_delivery_state(peer: Peer, connect: Connect, outcome: Outcome, state: Any) -> None:
    client = connect(peer.url)
    receiver, sink, _ = deliver(client, peer, MESSAGE, MESSAGE)
    receiver.settle(sink.arrivals, outcome)
    conversation = peer.last
    conversation.wait_for(lambda: dispositions(conversation), "no disposition")
    client.session.flush(client.deadline())
    sent = dispositions(conversation)
    assert [(settled, sent_state) for _, _, settled, sent_state in sent] == [(True, state)] * len(sent)
    assert sorted(number for first, last, _, _ in sent for number in range(first, last + 1)) == [0, 1]


def test_consecutive_deliveries_are_settled_in_one_frame(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink, _ = deliver(client, peer, *[MESSAGE] * 50)
    receiver.settle(sink.arrivals, ACCEPT)
    client.session.flush(client.deadline())
    assert dispositions(peer.last) == [(0, 49, True, Described(0x24, []))]


def test_presettled_deliveries_get_no_disposition(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink, _ = deliver(client, peer, *[MESSAGE] * 5, pre_settled=True)
    assert peer.last.frames_of(ATTACH)[0][3] == 1
    assert all(arrival.settled for arrival in sink.arrivals)
    receiver.settle(sink.arrivals, RELEASE)
    receiver.close(client.deadline())
    client.session.close(client.deadline())
    assert peer.last.frames_of(DISPOSITION) == []


@pytest.mark.rule("IF-25")
def test_non_persistent_read_ahead_requests_presettled_transfers(peer: Peer, connect: Connect) -> None:
    """Read ahead from a destination that is declared non-persistent needs no dispositions."""
    client = connect(peer.url)
    event_names: list[str] = []
    unsubscribe = subscribe(lambda event: event_names.append(event.name))
    receiver, sink, link = deliver(client, peer, *[MESSAGE] * 5, takes_all=True)
    assert peer.last.frames_of(ATTACH)[-1][3] == 1, "the attach asks for settled transfers"
    assert all(arrival.settled for arrival in sink.arrivals)
    receiver.settle(sink.arrivals, ACCEPT)
    receiver.request(2)
    peer.last.wait_for(lambda: link.credit == 2, "no credit")
    durable = described(0x70, encode_list([TRUE])) + MESSAGE
    peer.last.transfer(link, durable)
    peer.last.transfer(link, durable)
    wait_for(sink, 7)
    receiver.close(client.deadline())
    unsubscribe()
    assert dispositions(peer.last) == []
    assert event_names.count("persistent_taken") == 1, "the declaration is wrong, and that is told once"


@pytest.mark.rule("IF-25")
@pytest.mark.parametrize("provider", ["rabbitmq", "activemq", "generic"])
def test_presettling_is_not_requested_if_close_would_lose_messages(peer: Peer, connect: Connect, provider: str) -> None:
    """Some brokers cannot drain, and others settle messages before sending them. A clean close would lose those messages."""
    client = connect(f"{peer.url}?provider={provider}")
    client.receive(takes_all=True)
    assert not peer.last.frames_of(ATTACH)[-1][3]


@pytest.mark.slow
@pytest.mark.rule("IF-22")
def test_every_settlement_has_an_outcome() -> None:
    """Only one call in the backend settles received deliveries, and it always passes a state."""
    found: list[str] = []
    for path in Path(amqp.__file__).parent.rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.func.attr == "settle":
                receives, *_, state = (*call.args, None)[:3]
                if isinstance(receives, ast.Constant) and receives.value is True:
                    assert state is not None
                    found.append(ast.unparse(state))
    assert found == ["state.encoded"]


def test_stale_settlement_emits_one_event(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink, _ = deliver(client, peer, MESSAGE, MESSAGE)
    events: list[str] = []
    stop = subscribe(lambda event: events.append(event.name))
    try:
        cut(client.transport)
        wait_until(lambda: client.listener.losses)
        receiver.settle(sink.arrivals[:1], ACCEPT)
        receiver.accept(sink.arrivals[1])
    finally:
        stop()
    assert events.count("stale_settlement") == 1
    assert all(arrival.settled for arrival in sink.arrivals)


# -- multi-frame, aborted and undecodable messages ---------------------------------------------------------------------


def test_multi_frame_message_is_reassembled_in_order(peer: Peer, connect: Connect) -> None:
    client = connect(f"{peer.url}?max_frame_bytes=16384")
    body = bytes(range(256)) * 4096  # 1 MiB
    raw = described(0x75, binary(body))
    receiver, sink = client.receive()
    receiver.request(3)
    link = peer.last.receiving_link()
    pieces = [raw[start : start + 16000] for start in range(0, len(raw), 16000)]
    for number, piece in enumerate(pieces[:-1]):
        peer.last.transfer(link, piece, more=True, first=number == 0)
    client.session.flush(client.deadline())
    assert sink.arrivals == []
    peer.last.transfer(link, pieces[-1], first=False)
    for _ in range(2):
        peer.last.transfer(link, MESSAGE)
    arrivals = wait_for(sink, 3)
    assert arrivals[0].content.body() == body
    assert sink.bodies[1:] == ["hello", "hello"]
    receiver.settle(arrivals, ACCEPT)
    client.session.flush(client.deadline())
    assert dispositions(peer.last) == [(0, 2, True, Described(0x24, []))]


def test_aborted_message_is_dropped_and_credit_is_restored(peer: Peer, connect: Connect) -> None:
    client = connect(f"{peer.url}?max_frame_bytes=65536")
    receiver, sink = client.receive()
    receiver.request(1)
    link = peer.last.receiving_link()
    peer.last.transfer(link, b"\x00" * 60000, more=True)
    peer.last.transfer(link, b"", first=False, aborted=True)
    peer.last.wait_for(lambda: link.credit == 1, "the credit was not granted anew")
    peer.last.transfer(link, MESSAGE)
    wait_for(sink, 1)
    assert sink.bodies == ["hello"]


@pytest.mark.rule("IF-19")
def test_undecodable_messages_do_not_stall_consumer(peer: Peer, connect: Connect) -> None:
    peer.product = "without a dead letter queue"
    client = connect(peer.url)
    receiver, sink = client.receive()
    receiver.request(10)
    link = peer.last.receiving_link()
    for _ in range(1000):
        peer.last.wait_for(lambda: link.credit > 0, "no credit")
        peer.last.transfer(link, b"this is no message")
    peer.last.wait_for(lambda: link.credit > 0, "no credit")
    peer.last.transfer(link, MESSAGE)
    wait_for(sink, 1)
    assert sink.bodies == ["hello"]
    client.session.flush(client.deadline())
    assert not dispositions(peer.last)
    receiver.accept(sink.arrivals[0])
    receiver.close(client.deadline())
    released = dispositions(peer.last)[1:]
    assert all(state == Described(0x26, []) for _, _, _, state in released)
    assert sum(last - first + 1 for first, last, _, _ in released) == 1000


# -- drain and close ----------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-17")
def test_excess_transfers_do_not_reduce_later_credit(peer: Peer, connect: Connect) -> None:
    """Otherwise the credit counts of the two sides would drift apart until no message arrives."""
    client = connect(peer.url)
    receiver, sink, link = deliver(client, peer, *[MESSAGE] * 2)
    for requested in (1, 3):
        for _ in range(3):  # these transfers exceed the credit
            peer.last.transfer(link, MESSAGE)
        wait_for(sink, link.sent)
        receiver.request(requested)
        peer.last.wait_for(lambda requested=requested: link.credit == requested, f"{requested} asked for, not so on the wire")  # type: ignore[misc]
        for _ in range(requested):
            peer.last.transfer(link, MESSAGE)
        wait_for(sink, link.sent)
    receiver.settle(sink.arrivals, ACCEPT)


@pytest.mark.rule("IF-18")
def test_drain_adds_no_credit_and_respects_deadline(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink = client.receive()
    receiver.request(5)
    link = peer.last.receiving_link()
    peer.on[FLOW] = lambda conversation, frame: None
    with pytest.raises(RequestTimeoutError, match="drain"):
        receiver.drain(client.deadline(0.1))
    drain_flow = peer.last.frames_of(FLOW)[-1]
    assert (drain_flow[6], drain_flow[8]) == (5, True)
    peer.on.clear()
    peer.last.transfer(link, MESSAGE)
    receiver.drain(client.deadline())
    assert sink.bodies == ["hello"]
    before = len(peer.last.frames_of(FLOW))
    receiver.drain(client.deadline())
    assert len(peer.last.frames_of(FLOW)) == before, "without demand there is nothing to drain"
    receiver.request(2)
    peer.last.wait_for(lambda: link.credit == 2, "no credit after a drain")
    assert not peer.last.frames_of(FLOW)[-1][8]


@pytest.mark.rule("IF-18")
@pytest.mark.parametrize("how", ["drain", "close"])
def test_ignored_drain_is_repeated(peer: Peer, connect: Connect, how: str) -> None:
    """Artemis ignores a drain that arrives while it is answering the previous drain."""
    client = connect(peer.url)
    receiver, _ = client.receive()
    receiver.request(5)
    peer.last.receiving_link()
    drains: list[Frame] = []

    def overlook_the_first(conversation: Conversation, frame: Frame) -> None:
        if frame[8]:
            drains.append(frame)
        if len(drains) != 1:
            flow(conversation, frame)

    peer.on[FLOW] = overlook_the_first
    getattr(receiver, how)(client.deadline())
    assert [(frame[6], frame[8]) for frame in drains] == [(5, True), (5, True)], "the same again, and no more credit"


@pytest.mark.rule("IF-27")
def test_close_drains_settles_detaches_and_ends_in_order(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink, link = deliver(client, peer, MESSAGE, MESSAGE)
    receiver.request(3)
    peer.last.wait_for(lambda: link.credit == 3, "no credit")
    sink.arrivals[0].handed_over = True
    receiver.settle(sink.arrivals[1:], RELEASE)
    receiver.close(client.deadline())
    assert peer.last.frames_of(DETACH) == [], "the link stays for what its session has to settle"
    receiver.request(1)
    client.session.close(client.deadline())
    codes = [frame.code for frame in peer.last.frames if frame.code in (FLOW, DISPOSITION, DETACH, END)]
    assert codes[-3:] == [DISPOSITION, DETACH, END]
    assert sorted(codes[-5:-3]) == [FLOW, DISPOSITION], "the session's own settlement comes after the drain"
    assert any(frame[8] for frame in peer.last.frames_of(FLOW)), "what is out is drained"
    assert dispositions(peer.last) == [(1, 1, True, Described(0x26, [])), (0, 0, True, FAILED)]


@pytest.mark.rule("IF-27")
def test_closed_receiver_detaches_after_last_settlement(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink, _ = deliver(client, peer, MESSAGE)
    receiver.close(client.deadline())
    assert peer.last.frames_of(DETACH) == []
    receiver.settle(sink.arrivals, ACCEPT)
    closed = peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "the last settlement closes it")
    assert closed[0][1] is True


def test_close_detaches_when_drain_times_out(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, _ = client.receive()
    receiver.request(5)
    peer.last.receiving_link()
    peer.on[FLOW] = lambda conversation, frame: None
    with pytest.raises(RequestTimeoutError, match="close"):
        receiver.close(client.deadline(0.1))
    peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "no detach")


def test_unread_messages_are_returned_by_detach_if_release_is_counted(peer: Peer, connect: Connect) -> None:
    """ActiveMQ Classic counts a release as a delivery. Closing the link returns the messages uncounted and in order."""
    client = connect(f"{peer.url}?provider=activemq")
    receiver, sink, _ = deliver(client, peer, *[MESSAGE] * 4)
    receiver.settle(sink.arrivals[:1], ACCEPT)
    receiver.settle(sink.arrivals[1:2], RELEASE)  # other messages are unsettled, so this release is sent
    receiver.settle(sink.arrivals[2:], RELEASE)
    receiver.close(client.deadline())
    client.session.flush(client.deadline())
    assert [(disposition[0], disposition[1]) for disposition in dispositions(peer.last)] == [(0, 0), (1, 1)]
    peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "the link was not closed")


def test_durable_subscription_is_detached_without_closing(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, client_id="me")
    receiver, _ = client.receive(destination=Topic("t"), kind="durable", name="sub")
    receiver.close(client.deadline())
    attach_frame = peer.last.frames_of(ATTACH)[0]
    assert (attach_frame[0], attach_frame[5].value[1], attach_frame[5].value[2]) == ("sub", 2, "never")
    assert not peer.last.frames_of(DETACH)[0][1]
    client.receive(destination=Topic("t"), kind="durable", name="sub")


def look_up(conversation: Conversation, frame: Frame, source: bytes) -> None:
    """Answer a subscription lookup with `source`, or with amqp:not-found if `source` is NULL."""
    link = attach(conversation, frame, source=source)
    if source == NULL:
        conversation.detach(link, error("amqp:not-found"))


def test_unsubscribe_without_client_id_looks_up_global_shared_subscription(peer: Peer, connect: Connect) -> None:
    """Only the lookup link has the desired capabilities `shared` and `global`."""
    client = connect(peer.url)
    sources = [described(0x28, encode_list([text("t")])), NULL]
    peer.on[ATTACH] = lambda conversation, frame: look_up(conversation, frame, sources.pop(0))
    client.session.unsubscribe("s", client.deadline())
    del peer.on[ATTACH]
    first, second = peer.last.frames_of(ATTACH)
    for lookup in (first, second):  # a second lookup detects a broker that silently keeps the subscription
        assert (lookup[0], lookup[2], lookup[5]) == ("s|global", True, None)
        assert lookup[12] == ["shared", "global"]
    assert peer.last.frames_of(DETACH)[0][1], "closed, not only detached"
    sources = [described(0x28, encode_list([text("t")]))] * 2
    peer.on[ATTACH] = lambda conversation, frame: look_up(conversation, frame, sources.pop(0))
    with pytest.raises(IllegalStateError, match="a consumer is open"):
        client.session.unsubscribe("s", client.deadline())
    del peer.on[ATTACH]
    receiver, sink, _ = deliver(client, peer, MESSAGE)
    assert len(peer.last.frames_of(ATTACH)[-1].fields) <= 12 or peer.last.frames_of(ATTACH)[-1][12] is None
    receiver.settle(sink.arrivals, ACCEPT)


def test_unsubscribe_ignores_non_durable_consumer_with_same_name(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, client_id="me")
    client.receive(destination=Topic("t"), kind="shared", name="sub")
    sources = [described(0x28, encode_list([text("t")])), NULL]
    peer.on[ATTACH] = lambda conversation, frame: look_up(conversation, frame, sources.pop(0))
    client.session.unsubscribe("sub", client.deadline())
    del peer.on[ATTACH]
    client.receive(destination=Topic("t"), kind="shared_durable", name="sub")
    with pytest.raises(IllegalStateError, match="a consumer open"):
        client.session.unsubscribe("sub", client.deadline())


def test_unsubscribe_raises_if_artemis_silently_keeps_the_subscription(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, client_id="me")
    peer.on[ATTACH] = lambda conversation, frame: look_up(conversation, frame, described(0x28, encode_list([text("t")])))
    with pytest.raises(IllegalStateError, match="lacks the permission"):
        client.session.unsubscribe("sub", client.deadline())


def test_unsubscribe_raises_if_the_detach_reports_a_refusal(peer: Peer, connect: Connect) -> None:
    client, links = connect(f"{peer.url}?provider=activemq", client_id="me"), []
    source = described(0x28, encode_list([text("t")]))
    peer.on[ATTACH] = lambda conversation, frame: links.append(attach(conversation, frame, source=source))
    peer.on[DETACH] = lambda conversation, _: conversation.detach(links[0], error("amqp:unauthorized-access"))
    with pytest.raises(ConfigurationError, match="refused to delete the subscription 'sub'"):
        client.session.unsubscribe("sub", client.deadline())


def test_unsubscribe_needs_client_id_without_shared_subscription_support(peer: Peer, connect: Connect) -> None:
    peer.offers = ()
    client = connect(peer.url)
    with pytest.raises(UnsupportedFeatureError, match="client_id="):
        client.session.unsubscribe("s", client.deadline())


def test_peer_detach_is_reported_to_sink(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    receiver, sink, link = deliver(client, peer, MESSAGE)
    peer.last.detach(link, error("amqp:resource-deleted"))
    peer.last.wait_for(lambda: sink.closings, "the sink was not told")
    assert "amqp:resource-deleted" in str(sink.closings[0])
    receiver.settle(sink.arrivals, ACCEPT)
    receiver.close(client.deadline())
    assert len(sink.closings) == 1
    assert client.send("still")[0].message_id == "ID:still"


@pytest.mark.rule("IF-18")
@pytest.mark.parametrize("how", ["detach", "end", "cut"])
def test_link_loss_during_drain_raises(peer: Peer, connect: Connect, how: str) -> None:
    """Messages may have been in flight, so the drain must not report that none were available."""
    client = connect(peer.url)

    def lose(conversation: Conversation, frame: Frame) -> None:
        answer_flow = not frame[8]
        if answer_flow:
            answer(conversation, frame)
        elif how == "detach":
            conversation.detach(conversation.links[frame.channel, frame[4]], error("amqp:resource-deleted"))
        elif how == "end":
            conversation.end(frame.channel, error("amqp:internal-error"))
        else:
            conversation.socket.shutdown(socket.SHUT_RDWR)

    peer.on[FLOW] = lose
    receiver, sink = client.receive(kind="browse")
    receiver.request(5)
    for _ in range(2):  # the second drain finds the link already lost
        with pytest.raises(ConnectionLostError):
            receiver.drain(client.deadline())
    assert sink.arrivals == []


def test_peer_ending_session_keeps_connection_usable(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    _, sink, link = deliver(client, peer, MESSAGE)
    peer.last.end(link.channel, error("amqp:internal-error", "a bug"))
    peer.last.wait_for(lambda: sink.closings, "the sink was not told")
    with pytest.raises(ConnectionLostError, match="a bug"):
        client.send("a")
    assert client.listener.losses == []
    client.session = client.transport.open_session(transacted=False, deadline=client.deadline())
    client.send("a")


@pytest.mark.rule("IF-10")
def test_peer_close_is_reported_as_connection_loss(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    client.receive()
    peer.last.send(0, CLOSE, error("amqp:connection:forced", "going down"))
    peer.last.wait_for(lambda: client.listener.losses, "nobody was told")
    assert "going down" in str(client.listener.losses[0])
    with pytest.raises(ConnectionLostError, match="going down"):
        client.receive()


# -- sending ------------------------------------------------------------------------------------------------------------

NOT_ACCEPTED = {
    "rejected": (described(0x25, encode_list([error("amqp:precondition-failed")])), "rejected it"),
    "released": (described(0x26, b"\x45"), "released it"),
    "modified": (described(0x27, b"\x45"), "modified"),
    "nothing": (NULL, "without an outcome"),
}


@pytest.mark.rule("IF-30")
@pytest.mark.parametrize(("state", "reason"), NOT_ACCEPTED.values(), ids=NOT_ACCEPTED.keys())
def test_outcome_other_than_accepted_raises_send_error(peer: Peer, connect: Connect, state: bytes, reason: str) -> None:
    client = connect(peer.url)

    def decide(conversation: Conversation, frame: Frame) -> None:
        outcome = state if frame[1] == 1 else ACCEPTED
        conversation.send(frame.channel, DISPOSITION, TRUE, uint(frame[1]), uint(frame[1]), TRUE, outcome)

    peer.on[TRANSFER] = decide
    with pytest.raises(SendError, match=reason) as caught:
        client.send("a", "b", "c")
    assert (caught.value.confirmed, caught.value.in_doubt, caught.value.unsent) == (("ID:a", "ID:c"), (), ("ID:b",))


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("amqp:unauthorized-access", ConfigurationError),
        ("amqp:not-found", InvalidDestinationError),
        ("amqp:precondition-failed", None),
    ],
)
def test_rejection_condition_sets_cause_of_send_error(
    peer: Peer, connect: Connect, name: str, cause: type[Exception] | None
) -> None:
    def decide(conversation: Conversation, frame: Frame) -> None:
        rejected = described(0x25, encode_list([error(name)]))
        conversation.send(frame.channel, DISPOSITION, TRUE, uint(frame[1]), uint(frame[1]), TRUE, rejected)

    peer.on[TRANSFER] = decide
    with pytest.raises(SendError) as caught:
        connect(peer.url).send("a")
    assert type(caught.value.__cause__) is (cause or type(None))


@pytest.mark.rule("TR-78")
@pytest.mark.parametrize(("name", "expected"), [("TempQueue1", TemporaryQueueGoneError), ("answers", SendError)])
def test_reply_whose_queue_is_deleted_during_the_send_is_late_only_if_temporary(peer, connect, name, expected):
    def delete(conversation, frame):
        conversation.detach(conversation.links[frame.channel, frame[0]], error("amqp:resource-deleted"))

    peer.product, peer.on[TRANSFER] = "Apache Qpid Broker-J", delete
    client = connect(peer.url)
    with pytest.raises(expected):
        client.send("a", to=reply_destination(Queue(name), client.transport.capabilities))


def test_credit_timeout_sends_nothing(peer: Peer, connect: Connect) -> None:
    peer.credit = 0
    client = connect(peer.url)
    start = time.monotonic()
    with pytest.raises(ResourceAllocationError, match="no credit"):
        client.send("a", "b", room=0.2)
    assert 0.2 <= time.monotonic() - start < TIMEOUT
    (link,) = peer.last.links.values()
    grant(peer.last, link, 5)
    client.session.flush(client.deadline())
    assert peer.last.frames_of(TRANSFER) == [], "what timed out is never sent later"


def test_partial_credit_reports_confirmed_and_unsent_messages(peer: Peer, connect: Connect) -> None:
    peer.credit = 2
    client = connect(peer.url)
    with pytest.raises(SendError) as caught:
        client.send("a", "b", "c", room=0.2)
    assert (caught.value.confirmed, caught.value.unsent) == (("ID:a", "ID:b"), ("ID:c",))


def test_send_waits_for_late_credit(peer: Peer, connect: Connect) -> None:
    peer.credit = 0
    client = connect(peer.url)
    timer = threading.Timer(0.1, lambda: grant(peer.last, next(iter(peer.last.links.values())), 3))
    timer.start()
    assert [receipt.message_id for receipt in client.send("a", "b", "c")] == ["ID:a", "ID:b", "ID:c"]
    timer.join()


def test_close_from_another_thread_interrupts_waiting_send(peer: Peer, connect: Connect) -> None:
    peer.credit = 0
    client = connect(peer.url)
    caught: list[Exception] = []

    def send() -> None:
        try:
            client.send("a")
        except JmsClientError as error:
            caught.append(error)

    thread = threading.Thread(target=send)
    thread.start()
    peer.last.wait_for(lambda: peer.last.frames_of(ATTACH), "no sender")
    client.transport.close(client.deadline(2.0))
    thread.join(TIMEOUT)
    assert len(caught) == 1


def test_unconfirmed_send_is_in_doubt(peer: Peer, connect: Connect) -> None:
    peer.on[TRANSFER] = lambda conversation, frame: None
    client = connect(peer.url)
    with pytest.raises(SendError, match=r"no confirmation within 0\.1 s") as caught:
        client.send("a", "b", confirm=0.1)
    assert caught.value.in_doubt == ("ID:a", "ID:b")
    peer.on.clear()
    client.send("c")


def test_connection_loss_during_send_is_in_doubt(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    peer.on[TRANSFER] = lambda conversation, frame: conversation.socket.shutdown(2)
    with pytest.raises(SendError) as caught:
        client.send("a")
    assert caught.value.in_doubt == ("ID:a",)
    with pytest.raises(ConnectionLostError):
        client.send("b")


def test_sender_reattaches_after_peer_detach(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    content = PlainContent(kind=MessageKind.TEXT, body="x", message_id="ID:x")
    sender.send([content], room_deadline=client.deadline(), confirm_timeout=TIMEOUT)
    (link,) = peer.last.links.values()
    peer.last.detach(link, error("amqp:resource-deleted"))
    peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "no answer to the detach")
    sender.send([content], room_deadline=client.deadline(), confirm_timeout=TIMEOUT)
    assert len(peer.last.frames_of(ATTACH)) == 2


def test_delayed_delivery_requires_offered_capability(peer: Peer, connect: Connect) -> None:
    peer.offers = ()
    client = connect(peer.url)
    assert not client.transport.capabilities.delayed_delivery
    sender = client.session.open_sender(QUEUE, client.deadline())
    content = PlainContent(kind=MessageKind.TEXT, body="x", message_id="ID:x", delivery_time=5.0)
    with pytest.raises(UnsupportedFeatureError, match="delayed delivery"):
        sender.send([content], room_deadline=None, confirm_timeout=None)


# -- transactions -------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-28")
def test_accepts_and_sends_carry_transaction_id(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    receiver, sink, _ = deliver(client, peer, MESSAGE, MESSAGE)
    receiver.settle(sink.arrivals[:1], ACCEPT)
    receiver.settle(sink.arrivals[1:], RELEASE)
    client.send("a")
    client.session.commit(client.deadline())
    coordinator = next(
        frame for frame in peer.last.frames_of(ATTACH) if isinstance(frame[6], Described) and frame[6].descriptor == 0x30
    )
    assert coordinator[6].value == [["amqp:local-transactions"]] or coordinator[6].value == ["amqp:local-transactions"]
    states = {first: state for first, _, _, state in dispositions(peer.last)}
    identity = states[0].value[0]
    assert states[0] == Described(0x34, [identity, Described(0x24, [])])
    assert states[1] == Described(0x26, [])
    sent = [frame for frame in peer.last.frames_of(TRANSFER) if isinstance(frame[7], Described)]
    assert [frame[7] for frame in sent] == [Described(0x34, [identity])]
    discharge = described(0x77, described(0x32, encode_list([binary(identity), b"\x42"])))
    assert discharge in [frame.payload for frame in peer.last.frames_of(TRANSFER)]


DECLARE = b"\x00\x53\x77\x00\x53\x31"


def swallow_discharges(conversation: Conversation, frame: Frame) -> None:
    if not frame.payload.startswith(b"\x00\x53\x77\x00\x53\x32"):
        answer(conversation, frame)


def test_unanswered_commit_is_in_doubt(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    client.send("a")
    peer.on[TRANSFER] = swallow_discharges
    start = time.monotonic()
    with pytest.raises(TransactionInDoubtError):
        client.session.commit(client.deadline(0.2))
    assert time.monotonic() - start < TIMEOUT
    peer.on.clear()
    client.send("b")
    client.session.commit(client.deadline())
    discharged = [frame.payload for frame in peer.last.frames_of(TRANSFER) if frame.payload.startswith(b"\x00\x53\x77\x00\x53\x32")]
    assert len(discharged) == len(set(discharged)) == 2, "the commit in doubt is never sent again"


def test_connection_loss_during_commit_is_in_doubt(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    client.send("a")

    def drop(conversation: Conversation, frame: Frame) -> None:
        conversation.socket.shutdown(2)

    peer.on[TRANSFER] = drop
    with pytest.raises(TransactionInDoubtError):
        client.session.commit(client.deadline())


def test_connection_loss_before_commit_rolls_back(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    client.send("a")
    cut(client.transport)
    peer.last.wait_for(lambda: client.listener.losses, "the loss was not noticed")
    client.session.rollback(redelivery_delay=0.0, deadline=client.deadline())
    with pytest.raises(TransactionRolledBackError):
        client.session.commit(client.deadline())


@pytest.mark.rule("IF-28")
def test_coordinator_loss_before_commit_rolls_back(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    client.send("a")
    coordinator = next(link for link in peer.last.links.values() if "coordinator" in link.name)
    peer.last.detach(coordinator, error("amqp:transaction:rollback"))
    peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "no answer to the detach")
    with pytest.raises(TransactionRolledBackError, match="amqp:transaction:rollback"):
        client.session.commit(client.deadline())
    client.send("b")
    client.session.commit(client.deadline())


@pytest.mark.rule("IF-28")
@pytest.mark.parametrize("waits_for", ["id", "credit"])
@pytest.mark.parametrize("commits", [True, False])
def test_coordinator_loss_ends_a_discharge_that_was_not_sent(peer: Peer, connect: Connect, waits_for: str, commits: bool) -> None:
    client = connect(peer.url, transacted=True)
    transaction = client.session.transaction
    client.send("a")
    if waits_for == "id":
        peer.on[TRANSFER] = lambda conversation, frame: frame.payload.startswith(DECLARE) or answer(conversation, frame)
        client.session.commit(client.deadline())
    else:
        transaction.link._limit = transaction.link.count
    with ThreadPoolExecutor(1) as pool:
        end = client.session.commit if commits else partial(client.session.rollback, redelivery_delay=0.0)
        ending = pool.submit(end, deadline=client.deadline())
        wait_until(lambda: transaction._declared_callbacks or transaction._pending_discharge)
        peer.on[TRANSFER] = answer
        coordinator = next(link for link in peer.last.links.values() if "coordinator" in link.name)
        peer.last.detach(coordinator, error("amqp:internal-error"))
        assert type(ending.exception()) is (TransactionRolledBackError if commits else type(None))
    client.send("b")
    client.session.commit(client.deadline())


@pytest.mark.rule("IF-28")
@pytest.mark.parametrize(("reason", "is_too_large"), [("no space", False), ("AMQ149005", True), ("AMQ149007", False)])
def test_rejected_commit_rolls_back(peer: Peer, connect: Connect, reason: str, is_too_large: bool) -> None:
    client = connect(peer.url, transacted=True)
    client.send("a")

    def reject(conversation: Conversation, frame: Frame) -> None:
        if frame.payload.startswith(b"\x00\x53\x77\x00\x53\x32"):
            state = described(0x25, encode_list([error("amqp:transaction:rollback", reason)]))
            conversation.send(frame.channel, DISPOSITION, TRUE, uint(frame[1]), uint(frame[1]), TRUE, state)
        else:
            answer(conversation, frame)

    peer.on[TRANSFER] = reject
    with pytest.raises(TransactionRolledBackError, match=reason) as caught:
        client.session.commit(client.deadline())
    assert isinstance(caught.value.__cause__, MessageTooLargeError) == is_too_large


@pytest.mark.rule("IF-28")
def test_in_doubt_send_forces_rollback(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    peer.on[TRANSFER] = lambda conversation, frame: None
    with pytest.raises(SendError):
        client.send("a", confirm=0.1)
    peer.on.clear()
    with pytest.raises(TransactionRolledBackError, match="not confirmed"):
        client.session.commit(client.deadline())
    peer.last.wait_for(
        lambda: any(frame.payload.endswith(b"\x41") for frame in peer.last.frames_of(TRANSFER)), "it was not rolled back"
    )


@pytest.mark.rule("IF-28")
def test_session_close_rolls_back_open_transaction(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url, transacted=True)
    client.send("a")
    client.session.close(client.deadline())
    discharged = [frame.payload for frame in peer.last.frames_of(TRANSFER) if frame.payload.startswith(b"\x00\x53\x77\x00\x53\x32")]
    assert [payload[-1:] for payload in discharged] == [b"\x41"]


# -- idle timeouts, cleanup and robustness -----------------------------------------------------------------------------


@pytest.mark.slow
def test_silent_peer_is_detected_by_idle_timeout(peer: Peer, connect: Connect) -> None:
    client = connect(f"{peer.url}?idle_timeout=2")
    client.receive()
    start = time.monotonic()
    peer.last.wait_for(lambda: client.listener.losses, "the silence was not noticed")
    assert time.monotonic() - start < 10.0
    assert "idle timeout" in str(client.listener.losses[0])


@pytest.mark.slow
def test_heartbeats_are_sent_for_peer_idle_timeout(connect: Connect) -> None:
    with Peer(idle_timeout=400) as peer:
        client = connect(f"{peer.url}?idle_timeout=0")
        heartbeats = 0
        conversation = peer.last
        peer.on[FLOW] = lambda conversation, frame: None
        original = peer._frame

        def frame(connection: Any) -> Any:
            nonlocal heartbeats
            result = original(connection)
            heartbeats += result is None
            return result

        peer._frame = frame  # type: ignore[method-assign]
        conversation.wait_for(lambda: heartbeats >= 3, "no heartbeats")
        assert client.listener.losses == []


def test_close_leaves_no_socket_or_thread(peer: Peer) -> None:
    client = Client(peer.url)
    client.receive()
    client.transport.close(client.deadline())
    peer.last.wait_for(lambda: peer.last.ended, "the socket is still open")
    assert not [thread for thread in threading.enumerate() if thread.name.endswith(f":{peer.port}")]


def test_non_ascii_destination_name_is_sent_unchanged(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    client.session.open_sender(Queue("größe/ä b"), client.deadline())
    assert peer.last.frames_of(ATTACH)[0][6].value[0] == "größe/ä b"


@pytest.mark.parametrize("seed", seeds(25))
@pytest.mark.slow_except(6)
def test_garbage_after_handshake_ends_connection(peer: Peer, connect: Connect, seed: int) -> None:
    """After a frame with random bytes or a wrong size, the loss is reported once and no call blocks."""
    rng = random.Random(seed)
    client = connect(peer.url)
    _, sink = client.receive()
    body = rng.randbytes(rng.randrange(1, 400))
    size = rng.choice([len(body) + 8, len(body) + 8, 4, 0xFFFFFFFF, 70000])
    header = struct.pack(">IBBH", size, rng.choice([2, 2, 2, 255]), 0, rng.choice([0, 0, 9]))
    with contextlib.suppress(OSError):  # the client may close the socket first
        peer.last.socket.sendall(header + body)
        if rng.random() < 0.5:
            peer.last.socket.sendall(described(TRANSFER, encode_list([uint(0), NULL])) + body)
        peer.last.socket.shutdown(socket.SHUT_WR)
    peer.last.wait_for(lambda: client.listener.losses, "nobody was told")
    with pytest.raises(ConnectionLostError):
        client.send("a")
    assert len(client.listener.losses) == 1
    assert not sink.faults
    peer.last.wait_for(
        lambda: not [thread for thread in threading.enumerate() if thread.name.endswith(f":{peer.port}")], "a thread is left"
    )


@pytest.mark.rule("IF-14")
def test_disposition_is_sent_before_new_credit(peer: Peer, connect: Callable[..., Client]) -> None:
    """Otherwise the broker would send newer messages before it requeues the older messages, and `recover` would reorder them."""
    client = connect(peer.url)
    receiver, sink = client.receive()
    receiver.request(1)
    conversation = peer.last
    conversation.transfer(conversation.receiving_link(), described(0x77, text("a")))
    arrivals = wait_for(sink, 1)

    def retry_and_request(future: Any, _: Any) -> None:
        receiver.settle(arrivals, RETRY)
        receiver.request(1)
        future.set_result(None)

    client.transport.context.loop.call(retry_and_request, None, "both in one turn")

    def granted() -> list[Frame]:
        return [
            frame for frame in conversation.frames_of(FLOW) if frame[5] == 1 and frame[6]
        ]  # credit granted after the first message

    conversation.wait_for(lambda: granted() and conversation.frames_of(DISPOSITION), "no credit, or nothing was given back")
    assert conversation.frames.index(conversation.frames_of(DISPOSITION)[0]) < conversation.frames.index(granted()[0])


@pytest.mark.rule("IF-9")
def test_non_durable_subscriber_redelivers_locally_without_detaching(peer: Peer, connect: Callable[..., Client]) -> None:
    """Reopening the link, as the client does for queues on this broker, would end the subscription and lose its messages."""
    peer.product = "ActiveMQ"
    receiver, sink = connect(peer.url).receive(destination=Topic("t"), kind="topic")
    receiver.request(3)
    conversation = peer.last
    link = conversation.receiving_link()
    for body in "abc":
        conversation.transfer(link, described(0x77, text(body)))
    a, b, c = wait_for(sink, 3)
    receiver.settle([b, c], RELEASE)
    receiver.settle([a], RETRY)
    receiver.request(2)
    assert [arrival.content.body() for arrival in wait_for(sink, 5)[3:]] == ["a", "b"]
    receiver.request(1)
    receiver.settle(wait_for(sink, 6)[3:], ACCEPT)
    receiver.close(None)
    assert [str(arrival.content.body()) for arrival in sink.arrivals] == list("abcabc")
    settled = [frame[4].descriptor for frame in conversation.frames_of(DISPOSITION)]
    assert settled == [0x24]
    assert len(conversation.frames_of(DETACH)) == 1


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize(("plan", "raised"), [(ConsumerPlan(), 2), (None, -1)], ids=["trigger", "consumer"])
def test_classics_raised_count_reaches_a_trigger_only_without_an_id(
    peer: Peer, connect: Callable[..., Client], plan: ConsumerPlan | None, raised: int
) -> None:
    peer.product = "ActiveMQ"
    receiver, sink = connect(peer.url).receive(consumers=plan)
    receiver.request(4)
    link = peer.last.receiving_link()
    header = described(0x70, encode_list([NULL, NULL, NULL, NULL, uint(1)]))
    message_id, uuid = described(0x73, encode_list([text("ID:1")])), described(0x74, encode({"uuid": "17"}))
    for sections in (b"", header, header + message_id, header + uuid):
        peer.last.transfer(link, sections + described(0x77, text("order")))
    assert [arrival.delivery_count for arrival in wait_for(sink, 4)] == [-1, raised, -1, -1]


@pytest.mark.rule("TR-53")
def test_local_redelivery_stays_a_first_delivery_only_after_a_release(peer: Peer, connect: Callable[..., Client]) -> None:
    peer.product = "ActiveMQ"
    receiver, sink = connect(peer.url).receive(destination=Topic("t"), kind="topic")
    receiver.request(2)
    link = peer.last.receiving_link()
    for body in "ab":
        peer.last.transfer(link, described(0x77, text(body)))
    a, b = wait_for(sink, 2)
    assert hasattr(a, "unmarked")
    receiver.settle([a], RETRY)
    receiver.settle([b], RELEASE)
    receiver.request(2)
    assert [hasattr(arrival, "unmarked") for arrival in wait_for(sink, 4)[2:]] == [False, True]
