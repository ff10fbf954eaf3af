"""A lane's window, read ahead and pool role follow from its settings and the broker's capabilities."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from jmsclient.destination import Queue, Topic
from jmsclient.errors import ConfigurationError, UnsupportedFeatureError
from jmsclient.options import DefaultReadAhead
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.capabilities import Capabilities
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.plan import LanePlan, plan_lane
from jmsclient.trigger.running import lane_declarations
from jmsclient.trigger.subscription import receiver_spec

JMS = replace(DEFAULT_CAPABILITIES, transactions=True, commit_takes_delivered=True, prefetch_by_default=False, max_unsettled=8)


def plans(capabilities: Capabilities, **settings: Any) -> list[LanePlan]:
    trigger = Declaration(name="book", destination=Queue("orders"), function=lambda body: None, **settings)
    return [
        plan_lane(lane, number, capabilities, receiver_spec(lane, capabilities), None, DefaultReadAhead.UNKNOWN)
        for number, lane in enumerate(lane_declarations(trigger))
    ]


@pytest.mark.parametrize(("concurrency", "roles"), [(1, [None]), (3, ["first", "spare", "spare"])])
def test_transacted_lanes_on_a_java_client_hold_one_message(concurrency: int, roles: list[str | None]) -> None:
    lanes = plans(JMS, transacted=True, concurrency=concurrency)
    assert [(plan.pool_role, plan.declaration.window, plan.one_per_commit) for plan in lanes] == [(role, 1, True) for role in roles]


def test_transacted_lanes_on_other_brokers_are_permanent() -> None:
    lanes = plans(DEFAULT_CAPABILITIES, transacted=True, concurrency=2)
    assert [(plan.pool_role, plan.sessions, plan.one_per_commit) for plan in lanes] == [(None, None, False)] * 2


def test_java_client_without_a_history_holds_a_message_per_handler() -> None:
    (plan,) = plans(JMS, concurrency=4)
    assert plan.sessions is not None
    assert (plan.declaration.window, plan.sessions.concurrency, plan.sessions.may_receive_ahead) == (4, 4, False)


def test_window_fits_the_receivers_limit() -> None:
    limited = replace(DEFAULT_CAPABILITIES, max_unsettled=8)
    assert plans(limited, concurrency=8)[0].declaration.window == 8
    with pytest.raises(ConfigurationError, match="needs 9 unacknowledged messages"):
        plans(limited, concurrency=9)


def test_trigger_never_drops_its_selector():
    trigger = Declaration(name="book", destination=Queue("orders"), function=lambda body: None, selector="urgent")
    assert receiver_spec(trigger, replace(JMS, selectors=False, ignores_selectors=True)).selector == "urgent"


def test_trigger_refuses_a_broker_that_acknowledges_before_it_delivers():
    trigger = Declaration(name="book", destination=Queue("orders"), function=lambda body: None)
    with pytest.raises(ConfigurationError, match=r"set\.preAcknowledge=false"):
        receiver_spec(trigger, replace(JMS, pre_acknowledges=True))


@pytest.mark.parametrize(("flag", "concurrency"), [("no", 4), ("yes", 1)])
def test_keyed_trigger_that_reads_ahead_receives_its_groups_in_order(flag, concurrency):
    source, capabilities = Queue("orders", read_ahead_allowed=flag), replace(JMS, order_property="JMSXGroupID")
    lane = Declaration(name="book", destination=source, function=lambda body: None, concurrency=4, order_by="JMSXGroupID")
    plan = plan_lane(lane, 0, capabilities, receiver_spec(lane, capabilities), None, DefaultReadAhead.UNKNOWN)
    assert plan.sessions.concurrency == concurrency


@pytest.mark.parametrize(
    ("missing", "settings", "text"),
    [
        ("selectors", {"selector": "urgent"}, "does not support selectors"),
        ("shared_subscriptions", {"adopt": "shared"}, "has no shared subscriptions"),
        ("shared_subscriptions", {"transacted": True, "parallel_lanes": 2}, "an unshared subscription allows only one"),
    ],
)
def test_subscription_that_the_broker_cannot_provide_is_refused(missing, settings, text):
    trigger = Declaration(name="book", destination=Topic("orders"), function=lambda body: None, subscription="billing", **settings)
    with pytest.raises(UnsupportedFeatureError, match=text):
        receiver_spec(trigger, replace(JMS, durable_subscriptions=True, ignores_selectors=True, **{missing: False}))


def test_java_client_without_a_session_limit_holds_a_message_per_handler():
    assert plans(replace(JMS, max_unsettled=None), concurrency=50)[0].declaration.window == 50
