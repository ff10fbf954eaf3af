"""The warnings for a trigger whose subscription changes on a broker that cannot report a subscription's definition."""

from dataclasses import replace

import pytest

from jmsclient import Worker
from jmsclient.history import open_history
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.trigger.subscription import log_subscriptions
from jmsclient.worker.subscription_records import record_subscriptions

CAPABILITIES = replace(
    DEFAULT_CAPABILITIES, topics=True, durable_subscriptions=True, shared_subscriptions=True, verifies_subscriptions=False
)


def start(history, client_id=None, **settings):
    """Record and log a trigger's subscription, as its start on such a broker does."""
    worker = Worker("embedded:records?private=yes", history=None)
    worker.trigger("topic:///prices", name="prices", subscription="billing", **settings)(lambda: None)
    with worker:
        declaration = replace(worker.triggers["prices"].declaration, history=history)
    record_subscriptions(declaration, CAPABILITIES, worker="default", has_default_name=False, client_id=client_id)
    log_subscriptions(declaration, CAPABILITIES)


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        ({}, {"adopt": "shared"}, "adopt was added to"),
        ({"adopt": "shared"}, {}, "adopt was removed from"),
        ({}, {"selector": "a = 1"}, "the topic or selector of"),
    ],
)
def test_warning_names_what_has_changed(caplog, tmp_path, before, after, cause):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        start(history, **before)
        start(history, **after)
    (text,) = [record.getMessage() for record in caplog.records if record.event == "subscription_changed"]
    assert f"{cause} subscription 'billing'" in text


def test_adoption_that_cannot_be_checked_is_a_warning_with_the_selector(caplog):
    start(None, adopt="shared", selector="region='EU'")
    (record,) = [record for record in caplog.records if (record.event, record.levelname) == ("subscribed", "WARNING")]
    assert "region='EU'" in record.getMessage()


@pytest.mark.parametrize(("client_id", "ending"), [(None, "unsubscribe billing"), ("one", "unsubscribe billing --client-id one")])
def test_suggested_command_names_the_client_id(caplog, tmp_path, client_id, ending):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        start(history, client_id, adopt="shared")
        start(history, client_id)
    (text,) = [record.getMessage() for record in caplog.records if record.event == "subscription_changed"]
    assert text.endswith(ending)
