"""Reply correlation: `reply` can follow the webMethods rule, and `request` accepts each vendor's correlation id."""

import pytest

from jmsclient import ConfigurationError, Delivery, connect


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
