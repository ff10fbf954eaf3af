"""Forwarding a received message leaves it unchanged, and the send arguments apply to the copy (Jakarta Messaging 3.4, TR-32)."""

from __future__ import annotations

import pytest

from jmsclient import AcknowledgeMode, Connection, Delivery, Message
from jmsclient.testing import Jms


@pytest.mark.rule("TR-32")
def test_forwarded_message_is_redelivered_with_its_own_id(connection: Connection) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    original_id = session.create_producer("Q").send("tea", priority=7)
    consumer = session.create_consumer("Q")
    session.create_producer("elsewhere").send(consumer.receive(30), time_to_live=600)
    session.recover()
    again = consumer.receive(30)
    assert (again.message_id, again.priority, again.expiration) == (original_id, 7, None)


def test_send_arguments_are_merged_into_forwarded_message(jms: Jms) -> None:
    delivery = Delivery.of(Message("tea", properties={"a": 1}), properties={"b": 2})
    delivery.send("Q", delivery.message, properties={"c": 3}, correlation_id="cart")
    jms.send("Q", delivery.sent[0].message, properties={"d": 4})
    copy = jms.receive("Q")
    assert ([copy.properties[name] for name in "abcd"], copy.correlation_id) == ([1, 2, 3, 4], "cart")
    assert "c" not in delivery.message.properties
