"""Through OpenWire, replicas close their consumers only on Classic, because a queue of Artemis may purge itself."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from jmsclient import Queue, UnsupportedFeatureError, Worker
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient_jvm.profiles.activemq import OpenWireProfile

pytestmark = pytest.mark.rule("TR-71")


@pytest.mark.parametrize(
    ("broker_id", "is_artemis"), [("ID:host-40123-1799168000000-0:1", False), ("0c5e2f0a-ea4b-11f0-9d1c-0242ac110002", True)]
)
def test_only_classic_rules_out_purging_and_forgets_groups(monkeypatch, broker_id, is_artemis):
    monkeypatch.setattr("jpype.JObject", lambda instance, name: instance)
    connection = Mock(**{"getBrokerInfo.return_value.getBrokerId.return_value": broker_id})
    status = OpenWireProfile().source_status(None, None, None, connection, None)
    assert (status.needs_consumers, status.keeps_groups) == (is_artemis, is_artemis)


@pytest.mark.parametrize(
    ("broker_id", "is_refused"),
    [("ID:host-40123-1799168000000-0:1", False), ("chosen-id", False), ("0c5e2f0a-ea4b-11f0-9d1c-0242ac110002", True)],
)
def test_order_by_is_refused_only_on_artemis(monkeypatch, broker_id, is_refused):
    monkeypatch.setattr("jpype.JObject", lambda instance, name: instance)
    connection = Mock(**{"getBrokerInfo.return_value.getBrokerId.return_value": broker_id})
    with pytest.raises(UnsupportedFeatureError, match="use an artemis:// URL") if is_refused else nullcontext():
        OpenWireProfile().check_order_keys(Queue("orders"), connection)


@pytest.mark.parametrize(("order_by", "expected"), [("customer", True), (True, True), (False, False), (None, False)])
def test_backend_learns_whether_its_trigger_has_order_by(monkeypatch, order_by, expected):
    specs, open_receiver = [], ScriptedSession.open_receiver
    monkeypatch.setattr(ScriptedSession, "open_receiver", lambda self, *args: specs.append(args[0]) or open_receiver(self, *args))
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=None)
        worker.trigger("orders", concurrency=2, order_by=order_by)(lambda: None)
        with worker:
            assert [spec.has_order_keys for spec in specs] == [expected]
