"""A session chooses the receiver that the source, the default outcome or the broker needs."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from jmsclient.destination import Queue
from jmsclient.transport.contract import ReceiverSpec
from jmsclient.transport.receiver import ConsumerPlan
from jmsclient_amqp import session
from jmsclient_amqp.engine.states import OPEN
from jmsclient_amqp.products import profiles

NO_QUIRKS = {"returns_uncounted": False, "keeps_returned": False, "peek_lock": False, "provider": None}


@pytest.mark.parametrize(
    ("quirks", "queue_type", "spec", "expected"),
    [
        ({}, "quorum", {"kind": "topic"}, session.QuorumReceiver),
        ({}, "stream", {}, session.StreamReceiver),
        ({}, None, {"pre_settled": True, "default_outcome": "released"}, session.ReleasingReceiver),
        ({"returns_uncounted": True}, "quorum", {}, session.CountingQuorumReceiver),
        ({"returns_uncounted": True}, "classic", {}, session.AmqpReceiver),
        ({"keeps_returned": True}, None, {"kind": "topic"}, session.RedeliveringReceiver),
        ({"keeps_returned": True}, None, {"kind": "durable"}, session.RedeliveringReceiver),
        ({"keeps_returned": True}, None, {}, session.AmqpReceiver),
        ({"peek_lock": True}, None, {}, session.LockedReceiver),
    ],
)
def test_session_chooses_receiver(quirks, queue_type, spec, expected, monkeypatch):
    amqp_session = session.AmqpSession(Mock(product=SimpleNamespace(**NO_QUIRKS | quirks)), None, transacted=False)
    amqp_session.handle = SimpleNamespace(local_state=OPEN)
    monkeypatch.setattr(amqp_session, "_source_queue", lambda *arguments: queue_type and SimpleNamespace(type=queue_type))
    monkeypatch.setattr(expected, "__init__", lambda *arguments: None)
    monkeypatch.setattr(expected, "open", lambda *arguments: None)
    assert type(amqp_session.open_receiver(ReceiverSpec(destination=Queue("orders"), **spec), None, None)) is expected


@pytest.mark.parametrize(("product", "defers"), [(profiles.ARTEMIS, True), (profiles.BROKER_J, False), (profiles.GENERIC, False)])
def test_only_artemis_leaves_releases_to_the_detach(product, defers):
    receiver = session.AmqpReceiver(Mock(product=product), Mock(), ReceiverSpec(destination=Queue("orders")), None)
    assert receiver.defer_releases() is defers


@pytest.mark.parametrize("is_last_value", [False, True])
def test_trigger_without_order_defers_releases_only_on_a_last_value_queue(is_last_value):
    spec = ReceiverSpec(destination=Queue("orders"), consumers=ConsumerPlan(handlers=4))
    receiver = session.AmqpReceiver(Mock(product=profiles.ARTEMIS), Mock(), spec, None)
    receiver.deletes_released = lambda: is_last_value
    assert receiver.defer_releases() is is_last_value
    assert not session.QuorumReceiver(Mock(product=profiles.RABBITMQ_4), Mock(), spec, None).defer_releases()
