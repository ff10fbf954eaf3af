"""Classic refuses a message above its frame limit only by closing the connection."""

import subprocess
import sys

import pytest

from jmsclient import Message, MessageTooLargeError, Queue, SendError, Worker, connect
from jmsclient.history import open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.sender import SuspectedTooLargeError
from jmsclient.trigger.state.oversized_letters import watching_dead_letter
from jmsclient_amqp.primitives import described, encode_list, symbol, text
from tests.support.amqp.peer import CLOSE, TRANSFER
from tests.support.amqp.transport import Client
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-45")
JAVA_SENDER = """
import sys, jmsclient
with jmsclient.connect(sys.argv[1], request_timeout=120) as java:
    for number, body in enumerate(["17;Ada;4.50," * 1_000_000, "small;export", "order"]):
        java.send(sys.argv[2], body, properties={"uuid": str(number)})
"""


def content(body, message_id=None):
    return PlainContent(kind=MessageKind.TEXT, body=body, message_id=message_id)


@pytest.mark.parametrize(
    ("product", "condition", "sends", "suspects"),
    [
        ("ActiveMQ", "amqp:decode-error", [["small"], ["large" * 100], ["small"]], [1]),
        ("ActiveMQ", "amqp:decode-error", [["small"], ["small", "large" * 100]], []),
        ("ActiveMQ", "amqp:connection:forced", [["large" * 100]], []),
        ("apache-activemq-artemis", "amqp:decode-error", [["large" * 100]], []),
    ],
)
def test_only_the_largest_message_is_suspected_if_it_was_sent_alone(peer, product, condition, sends, suspects):
    peer.product = product
    peer.on[TRANSFER] = lambda *_: None
    client = Client(peer.url)
    sessions = [client.transport.open_session(transacted=False, deadline=client.deadline()) for _ in sends]
    senders = [session.open_sender(Queue("q"), client.deadline()) for session in sessions]
    begun = [sender.begin([content(body) for body in bodies]) for sender, bodies in zip(senders, sends, strict=True)]
    wait_until(lambda: len(peer.last.frames_of(TRANSFER)) == sum(map(len, sends)))
    peer.last.send(0, CLOSE, described(0x1D, encode_list([symbol(condition), text("Could not process AMQP commands")])))
    for number, send in enumerate(begun):
        with pytest.raises(SendError) as raised:
            send.finish(room_deadline=client.deadline(), confirm_timeout=TIMEOUT)
        assert isinstance(raised.value.__cause__, SuspectedTooLargeError) == (number in suspects)
        assert len(raised.value.in_doubt) == len(sends[number])


def test_dead_letter_is_too_large_after_it_has_ended_two_connections(tmp_path):
    def send(letter, cause):
        with watching_dead_letter(letter):
            raise SendError("lost") from cause

    letter, suspicion = content("export", str(tmp_path)), SuspectedTooLargeError("closed")
    others = [content("order", letter.message_id), content("export", f"{tmp_path}/other")]
    for message, cause in [(letter, suspicion), (letter, None), (letter, suspicion), *((other, None) for other in others)]:
        with pytest.raises(SendError):
            send(message, cause)
    with pytest.raises(MessageTooLargeError, match="maxFrameSize"):
        send(letter, None)


@pytest.mark.real
@pytest.mark.timeout(600)
def test_dead_letter_above_the_limit_is_parked_and_others_are_still_sent(shipped_classic, tmp_path):
    """Its original passed the limit because a Java client compressed it."""
    queue, history, runs = f"imports.{tmp_path.name}", f"sqlite:{tmp_path / 'history.db'}", []
    subprocess.run([sys.executable, "-c", JAVA_SENDER, f"{shipped_classic.java_url}&set.useCompression=true", queue], check=True)
    worker = Worker(shipped_classic.url, history=history)

    @worker.trigger(queue, name="book", error_destination=f"{queue}.failed")
    def book(message: Message):
        if ";" in message.text:
            raise ValueError("not an order")
        runs.append(message.text)

    with worker, connect(shipped_classic.url) as connection:
        wait_until(lambda: runs, 4 * TIMEOUT)
        assert connection.create_session().create_consumer(f"{queue}.failed").receive(TIMEOUT).text == "small;export"
    with open_history(history, namespace=worker.name) as stored:
        assert ([parked.id for parked in stored.scan_parked("book")], runs) == (["0"], ["order"])
