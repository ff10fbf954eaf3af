"""The refusals and warnings for a trigger whose subscription changes on a broker that cannot report a subscription's definition."""

from dataclasses import replace

import pytest

from jmsclient import ConfigurationError, Worker
from jmsclient.history import open_history
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.trigger.subscription import log_subscriptions
from jmsclient.worker.subscription_records import forget_broker_name, record_broker_names, record_subscriptions

CAPABILITIES = replace(
    DEFAULT_CAPABILITIES, topics=True, durable_subscriptions=True, shared_subscriptions=True, verifies_subscriptions=False
)


def start(history, client_id=None, topic="topic:///prices", name="prices", **settings):
    """Record and log a trigger's subscription, as its start on such a broker does."""
    worker = Worker("embedded:records?private=yes", history=None)
    worker.trigger(topic, name=name, subscription="billing", **settings)(lambda: None)
    with worker:
        declaration = replace(worker.triggers[name].declaration, history=history)
    record_subscriptions(declaration, CAPABILITIES, worker="default", has_default_name=False, client_id=client_id)
    record_broker_names(declaration, CAPABILITIES)
    log_subscriptions(declaration, CAPABILITIES)


@pytest.fixture
def history(tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        yield history


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [({"adopt": "shared"}, {}, "adopt was removed from"), ({}, {"selector": "a = 1"}, "the topic or selector has changed in")],
)
def test_change_that_would_strand_a_backlog_is_refused_until_the_subscription_is_deleted(history, before, after, cause):
    start(history, **before)
    for _ in range(2):
        with pytest.raises(ConfigurationError, match=f"{cause} subscription 'billing'") as refusal:
            start(history, **after)
        start(history, **before)
    assert forget_broker_name(history.notices, str(refusal.value).rpartition(" ")[2])
    start(history, **after)


def test_deletion_of_another_subscription_keeps_the_refusal(history):
    start(history)
    assert not forget_broker_name(history.notices, "audit-0123abcd")
    with pytest.raises(ConfigurationError, match="selector has changed"):
        start(history, selector="a = 1")


def test_added_adopt_is_a_warning(caplog, history):
    start(history)
    start(history, adopt="shared")
    (text,) = [record.getMessage() for record in caplog.records if record.event == "subscription_changed"]
    assert "adopt was added to subscription 'billing'" in text


def test_adoption_that_cannot_be_checked_is_a_warning_with_the_selector(caplog):
    start(None, adopt="shared", selector="region='EU'")
    (record,) = [record for record in caplog.records if (record.event, record.levelname) == ("subscribed", "WARNING")]
    assert "region='EU'" in record.getMessage()


@pytest.mark.parametrize(("client_id", "ending"), [(None, "unsubscribe billing"), ("one", "unsubscribe billing --client-id one")])
def test_suggested_command_names_the_client_id(history, client_id, ending):
    start(history, client_id, adopt="shared")
    with pytest.raises(ConfigurationError, match=f"{ending}$"):
        start(history, client_id)


def test_refusal_of_a_changed_topic_names_the_trigger_that_has_the_keys(history):
    start(history, topic="topic:///prices.tea", name="topic:///prices.tea")
    with pytest.raises(ConfigurationError, match=r"with name='topic:///prices\.tea'"):
        start(history, topic="topic:///prices.all", name="topic:///prices.all")
