"""The profile for clients that no vendor profile matches."""

from types import SimpleNamespace

import pytest

from jmsclient import Queue
from jmsclient.transport.brokers.replies import reply_destination
from jmsclient_jvm.profiles import base, generic
from jmsclient_jvm.profiles.base import FULL_PREFETCH, PrefetchSize


@pytest.mark.parametrize(("size", "expected"), [(FULL_PREFETCH, {"999", "1048575"}), (PrefetchSize(16, 8000), {"16", "8000"})])
def test_prefetch_is_never_a_default_that_the_broker_would_replace(monkeypatch, size, expected):
    values = set()
    monkeypatch.setattr(generic, "set_property", lambda factory, name, value: values.add(value))
    policy = SimpleNamespace(getQueuePrefetch=lambda: 0)
    factory = SimpleNamespace(getConsumerWindowSize=lambda: 0, getPrefetchPolicy=lambda: policy)
    generic.GenericProfile().enable_prefetch(factory, size)
    assert values == expected


def test_reply_that_an_amqp_worker_stored_sets_only_its_vendor_properties(monkeypatch):
    names = []
    monkeypatch.setattr(base, "set_property", lambda target, name, value: names.append(name))
    stored = reply_destination(Queue("replies", properties=(("CCSID", "37"),)), SimpleNamespace(marks_replies=True))
    generic.GenericProfile().java_destination(SimpleNamespace(createQueue=str), None, stored, takes=False)
    assert names == ["CCSID"]


def test_qpid_jms_confirms_each_send():
    values = []
    generic.GenericProfile().configure(SimpleNamespace(setForceSyncSend=values.append))
    assert values == [True]


@pytest.mark.parametrize(("provider", "waits"), [("QpidJMS", True), ("HornetQ", False), (None, False)])
def test_only_qpid_jms_gets_short_timed_receives(provider, waits):
    profile = generic.GenericProfile()
    profile.configure(SimpleNamespace())  # a pool's factory has none of the client's settings
    profile.connected(SimpleNamespace(getMetaData=lambda: SimpleNamespace(getJMSProviderName=lambda: provider)))
    assert profile.short_waits_keep_order == waits
    assert not generic.GenericProfile().short_waits_keep_order
