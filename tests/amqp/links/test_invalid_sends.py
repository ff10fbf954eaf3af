"""Tests that a name or header which can never work is refused for good, and that the connection survives."""

import threading

import pytest

from jmsclient import Queue, Topic
from jmsclient.errors import ConnectionLostError, InvalidDestinationError, MessageTooLargeError, SendError
from jmsclient.jms.sending.send_errors import SendFailure, classify
from jmsclient.message import MessageKind, PlainContent
from jmsclient_amqp.connection.errors import link_refused
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.links.node_probe import NodeProbe
from jmsclient_amqp.links.rabbitmq.declared_queues import DeclaredQueues
from jmsclient_amqp.primitives import described, encode_list, symbol, text, uint
from tests.support.amqp.peer import ATTACH, CLOSE, DISPOSITION, TRANSFER, TRUE
from tests.support.amqp.transport import QUEUE
from tests.support.waiting import TIMEOUT, wait_until

LONG = "n" * 70_000


@pytest.mark.parametrize(
    ("reason", "cause"),
    [
        ("AMQ229260: Wildcard addresses are not supported on producers", InvalidDestinationError),
        ("AMQ229216: Invalid queue name: ", InvalidDestinationError),
        ("java.io.UTFDataFormatException: encoded string too long: 70000 bytes", MessageTooLargeError),
        ("encoded string (xxxxxxxx...xxxxxxxx) too long: 70000 bytes", MessageTooLargeError),
    ],
)
def test_rejection_is_permanent(peer, connect, reason, cause):
    rejected = described(0x25, encode_list([described(0x1D, encode_list([symbol("failed"), text(reason)]))]))
    peer.on[TRANSFER] = lambda conversation, frame: conversation.send(
        frame.channel, DISPOSITION, TRUE, uint(frame[1]), uint(frame[1]), TRUE, rejected
    )
    with pytest.raises(SendError) as caught:
        connect(peer.url).send("order")
    assert (type(caught.value.__cause__), classify(caught.value)) == (cause, SendFailure.PERMANENT)


@pytest.mark.parametrize("reason", ["AMQ229216: Invalid queue name: ", "encoded string too long: 70002 bytes"])
def test_internal_error_about_a_name_is_an_invalid_destination(reason):
    assert type(link_refused("a sender", Condition("amqp:internal-error", reason))) is InvalidDestinationError


@pytest.mark.parametrize(
    "use",
    [
        lambda client: client.session.open_sender(Queue(LONG), client.deadline()),
        lambda client: client.receive(destination=Queue(LONG)),
        lambda client: client.receive(destination=Topic("prices"), kind="durable", name=LONG),
        lambda client: client.receive(destination=Topic("prices"), kind="durable", name=LONG, keep_existing=True),
        lambda client: client.session.unsubscribe(LONG, client.deadline()),
        lambda client: DeclaredQueues(client.session._context).declare_for_sender(Queue(LONG), client.deadline()),
    ],
    ids=["sender", "consumer", "subscription", "lookup", "removal", "declaration"],
)
def test_name_beyond_the_frame_size_is_refused_without_the_broker(peer, connect, use):
    client = connect(peer.url, client_id="billing")
    with pytest.raises(InvalidDestinationError, match="does not fit in an AMQP frame") as caught:
        use(client)
    assert len(str(caught.value)) < 500
    client.session.open_sender(QUEUE, client.deadline())
    assert len(peer.last.frames_of(ATTACH)) == 1


def test_probe_of_a_name_beyond_the_frame_size_reports_a_refusal(peer, connect):
    client = connect(peer.url)
    probe = NodeProbe(client.session._context, client.session, "send", LONG)
    assert "frame-size-too-small" in probe.refusal(client.deadline())
    assert peer.last.frames_of(ATTACH) == []


def test_probe_fails_if_the_connection_ends_before_its_attach(peer, connect):
    client = connect(peer.url)
    context, has_probe = client.session._context, threading.Event()

    def end_connection(*_):
        has_probe.wait(TIMEOUT)
        raise ConnectionLostError("the broker has closed it")

    context.loop.post(end_connection)
    probe = NodeProbe(context, client.session, "browse", "orders")
    has_probe.set()
    with pytest.raises(ConnectionLostError, match="the broker has closed it"):
        probe.refusal(client.deadline())


@pytest.mark.parametrize(("size", "error"), [(100, InvalidDestinationError), (40_000, ConnectionLostError)])
def test_attach_is_not_blamed_for_a_connection_that_a_large_send_may_have_ended(peer, connect, size, error):
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    peer.on[TRANSFER] = lambda *_: None
    sender.begin([PlainContent(kind=MessageKind.TEXT, body="x" * size)])
    wait_until(lambda: peer.last.frames_of(TRANSFER))
    reason = described(0x1D, encode_list([symbol("amqp:decode-error"), text("Could not process AMQP commands")]))
    peer.on[ATTACH] = lambda conversation, _: conversation.send(0, CLOSE, reason)
    with pytest.raises(error):
        client.session.open_sender(Queue("good"), client.deadline())
