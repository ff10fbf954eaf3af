"""Through OpenWire, replicas close their consumers only on Classic, because a queue of Artemis may purge itself."""

from unittest.mock import Mock

import pytest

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
