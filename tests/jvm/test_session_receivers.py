"""A session chooses the receiver that suits the consumer and the provider."""

from types import SimpleNamespace

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import UnsupportedFeatureError
from jmsclient.transport.contract import ReceiverSpec
from jmsclient_jvm import session


def create_receiver(transaction=None, prefetches=False, has_transactions=True, drains_to_listener=False, **spec):
    profile = SimpleNamespace(drains_to_listener=drains_to_listener)
    context = SimpleNamespace(profile=profile, prefetches=prefetches, has_transactions=has_transactions)
    owner = SimpleNamespace(_context=context, _transaction=transaction)
    return session.JvmSession._create_receiver(owner, ReceiverSpec(destination=Queue("orders"), **spec), None)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, session.PooledReceiver),
        ({"drains_to_listener": True}, session.PooledReceiver),
        ({"concurrency": 2}, session.ConcurrentReceiver),
        ({"concurrency": 2, "prefetches": True}, session.PooledReceiver),
        ({"group_size": lambda: 2}, session.ConcurrentReceiver),
        ({"group_size": lambda: 2, "has_transactions": False}, session.PooledReceiver),
        ({"settled_together": True}, session.SharedSessionReceiver),
        ({"kind": "durable", "concurrency": 2}, session.SharedSessionReceiver),
        ({"read_ahead": True, "takes_all": True}, session.OrderedReadAheadReceiver),
        ({"read_ahead": True, "concurrency": 2}, session.ConcurrentReadAheadReceiver),
        ({"read_ahead": True, "kind": "topic"}, session.TopicReceiver),
        ({"pre_settled": True}, session.CommittingReceiver),
        ({"pre_settled": True, "drains_to_listener": True}, session.CommittingReceiver),
        ({"pre_settled": True, "has_transactions": False}, session.AutoAcknowledgeReceiver),
        ({"pre_settled": True, "kind": "topic"}, session.AutoAcknowledgeReceiver),
        ({"read_ahead": True, "pre_settled": True}, session.AutoAcknowledgeReceiver),
        ({"read_ahead": True, "takes_all": True, "drains_to_listener": True}, session.ListeningReceiver),
        ({"read_ahead": True, "pre_settled": True, "drains_to_listener": True}, session.AutoAcknowledgeReceiver),
        ({"kind": "topic", "takes_all": True, "drains_to_listener": True}, session.AutoAcknowledgeReceiver),
        ({"transaction": object(), "read_ahead": True}, session.TransactedReceiver),
        ({"transaction": object(), "pool_role": "spare"}, session.SpareReceiver),
        ({"transaction": object(), "kind": "browse"}, session.BrowsingReceiver),
    ],
)
def test_session_chooses_receiver(options, expected, monkeypatch):
    monkeypatch.setattr(expected, "__init__", lambda *arguments: None)
    assert type(create_receiver(**options)) is expected


def test_pre_settled_receiver_refuses_another_default_outcome():
    with pytest.raises(UnsupportedFeatureError, match="only default_outcome='accepted'"):
        create_receiver(pre_settled=True, default_outcome="released")
