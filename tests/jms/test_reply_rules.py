"""Reply correlation: `reply` can follow the webMethods rule, and `request` accepts each vendor's correlation id."""

import pytest

from jmsclient import ConfigurationError, Delivery, Message, Queue, connect
from jmsclient.message.envelope import decode, encode
from jmsclient.message.wire import WireDetails, wants_non_persistent_reply
from jmsclient.transport.brokers.replies import is_dynamic_reply_queue, reply_destination
from jmsclient.transport.capabilities import Capabilities


@pytest.mark.parametrize(
    ("rule", "properties", "correlation_id", "expected"),
    [
        ("webmethods", {"uuid": "u", "wm_tag": "t"}, None, "t"),
        ("webmethods", {"uuid": "u"}, None, "u"),
        ("webmethods", {"uuid": "u"}, "c", "c"),
        ("webmethods", {}, None, None),
        (None, {"uuid": "u"}, None, None),
    ],
)
def test_correlation_id_of_a_reply_depends_on_the_rule_argument(rule, properties, correlation_id, expected):
    delivery = Delivery.of("tea", properties=properties, correlation_id=correlation_id, reply_to="answers")
    delivery.reply("450", rule=rule)
    assert delivery.sent[0].message.correlation_id == (expected or delivery.message.message_id)


def test_stored_request_still_asks_for_a_non_persistent_reply():
    content = Message("tea", reply_to="AMQ.5F").content
    content.wire = WireDetails(non_persistent_reply_to=content.reply_to)
    assert wants_non_persistent_reply(decode(encode(content)).wire_details(), content.reply_to)


@pytest.mark.parametrize(("name", "is_dynamic"), [("AMQ.5F", True), ("CSQ.5F", True), ("SHOP.5F", False)])
def test_only_a_reply_to_a_dynamic_queue_of_ibm_mq_may_be_dropped(name, is_dynamic):
    assert is_dynamic_reply_queue(reply_destination(Queue(name), Capabilities(reply_rule="ibm_mq"))) is is_dynamic
    assert not is_dynamic_reply_queue(Queue(name))


def test_unknown_rule_is_refused():
    with pytest.raises(ConfigurationError, match="rule"):
        Delivery.of("tea", reply_to="answers").reply("450", rule="mq")


@pytest.mark.parametrize("correlation_id", ["order-17", "ID:" + b"key".ljust(24, b"\0").hex()])
def test_request_accepts_reply_correlated_by_tag_or_ibm_mq_id(correlation_id):
    with connect("embedded:") as connection:
        server = connection.create_session()
        server.create_consumer(
            "prices", listener=lambda request: server.create_producer(request.reply_to).send("450", correlation_id=correlation_id)
        )
        assert connection.request("prices", "tea", properties={"uuid": "order-17"}, correlation_id="key", timeout=30).body == "450"
