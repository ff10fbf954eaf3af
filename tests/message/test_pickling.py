"""Tests that messages can be copied and pickled."""

from __future__ import annotations

import copy
import pickle

import pytest

from jmsclient import Delivery, Message, Worker
from jmsclient.errors import IllegalStateError, MessageFormatError, MessageNotWriteableError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.conversion import Short
from jmsclient.message.envelope import decode, encode
from jmsclient.testing import Jms

PARTS = "body properties message_id timestamp correlation_id reply_to destination priority persistent delivery_count content_type"


def pickled(message):
    return pickle.loads(pickle.dumps(message))  # the test's own data


def parts(message):
    return {name: getattr(message, name) for name in PARTS.split()}


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy, pickled])
@pytest.mark.parametrize("body", [{"id": 17}, "tea", b"\x00", None])
@pytest.mark.slow_except(3)
def test_copy_of_a_received_message_is_equal_and_can_be_forwarded(duplicate, body):
    worker, pairs = Worker(), []

    @worker.trigger("orders")
    def book(message: Message, delivery: Delivery):
        pairs.append((duplicate(message), message))
        delivery.send("archive", duplicate(message))

    with Jms() as jms:
        jms.run(worker)
        jms.send("orders", body, properties={"size": Short(3)}, correlation_id="c", reply_to="answers")
        assert jms.receive("archive").body == body
    ((twin, original),) = pairs
    assert parts(twin) == parts(original)
    assert type(twin.properties["size"]) is Short
    with pytest.raises(MessageNotWriteableError):
        twin.body = "other"
    original.correlation_id = "changed"
    twin = duplicate(original)
    assert parts(twin) == parts(original)
    twin.correlation_id = "again"
    assert original.correlation_id == "changed"


def test_stored_message_keeps_its_content_headers():
    content = Message(b"tea", content_type="application/x-tea", content_encoding="gzip").content
    twin = pickled(Message.received(decode(encode(content)), 1))
    assert (twin.body, twin.content_type, twin.content_encoding) == (b"tea", "application/x-tea", "gzip")


def test_only_a_shallow_copy_acknowledges():
    acknowledged = []
    message = Message.received(Message("tea").content, 1, acknowledged.append)
    copy.copy(message).acknowledge()
    with pytest.raises(IllegalStateError, match="acknowledge the original"):
        pickled(message).acknowledge()
    assert len(acknowledged) == 1


def test_unreadable_body_stays_unreadable():
    class Garbled(PlainContent):
        def body(self):
            raise MessageFormatError("not UTF-8")

    twin = pickled(Message.received(Garbled(kind=MessageKind.TEXT, body="", correlation_id="c"), 1))
    assert twin.correlation_id == "c"
    with pytest.raises(MessageFormatError, match="not UTF-8"):
        _ = twin.body
