"""Tests that every part of a message that a sender can enlarge counts towards a byte quota."""

import pytest

import jmsclient
from jmsclient import Message, MessageKind, ResourceAllocationError

LARGE = {
    "property value": ("", {"properties": {"p": "v" * 200}}),
    "property name": ("", {"properties": {"é" * 100: "v"}}),
    "correlation id": ("", {"correlation_id": "c" * 200}),
    "type": ("", {"type": "t" * 200}),
    "reply to": ("", {"reply_to": "r" * 200}),
    "map key": ({"é" * 100: None}, {"kind": MessageKind.MAP}),
    "empty elements": ([None, ""] * 100, {"kind": MessageKind.STREAM}),
}
SENDS = {
    "keywords": lambda producer, body, options: producer.send(body, **options),
    "message": lambda producer, body, options: producer.send(Message(body, **options)),
}


@pytest.mark.parametrize("send", SENDS.values(), ids=SENDS)
@pytest.mark.parametrize(("body", "options"), LARGE.values(), ids=LARGE)
def test_headers_properties_and_elements_count_towards_byte_quota(send, body, options):
    with jmsclient.connect("embedded:?private=yes&bytes_maximum=500") as connection:
        producer = connection.create_session().create_producer("orders", send_timeout=0)
        send(producer, body, options)
        send(producer, body, options)
        with pytest.raises(ResourceAllocationError):
            send(producer, body, options)


def test_message_size_is_unchanged_after_restart(tmp_path):
    url = f"embedded:?store={tmp_path}/store.db"
    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer("orders").send("body", properties={"p": "v"}, correlation_id="abc", type="t")
        assert connection.administration.statistics("orders").bytes_current == 10
    with jmsclient.connect(url) as connection:
        assert connection.administration.statistics("orders").bytes_current == 10
