"""How many messages a lane may hold, for each kind of trigger (RA-9)."""

from types import SimpleNamespace

import pytest

from jmsclient import DefaultReadAhead, Queue, Topic
from jmsclient.history import open_history
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.plan import plan_lane
from jmsclient.trigger.pipeline.sizing import SessionPlan, SessionWindow
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem
from jmsclient.trigger.subscription import receiver_spec

pytestmark = pytest.mark.rule("RA-9")
ALL, CURRENT = "DELIVER_ALL", "DELIVER_CURRENT"


def sizing(policy, is_stored=True, **settings):
    """Return the sizing of a trigger that reads ahead under `policy`, or not at all if that is None."""
    kind = Queue if is_stored else Topic
    source = kind("prices", read_ahead_allowed="YES" if policy else "NO", read_ahead_close_policy=policy or CURRENT)
    trigger = Declaration(name="t", destination=source, function=lambda body: None, non_persistent="read_ahead", **settings)
    spec = receiver_spec(trigger, DEFAULT_CAPABILITIES)
    return plan_lane(trigger, 0, DEFAULT_CAPABILITIES, spec, None, DefaultReadAhead.UNKNOWN).sizing


@pytest.mark.parametrize(
    ("policy", "settings", "window", "is_paced"),
    [
        (None, {}, 10, True),
        (None, {"concurrency": 8}, 16, True),
        (None, {"order_by": "key"}, 100, True),
        (None, {"prefetch": 50}, 50, False),
        (None, {"prefetch": 50, "rate_limit": "5/s"}, 50, True),
        (ALL, {}, 1000, True),
        (ALL, {"is_stored": False}, 1000, False),
        (CURRENT, {}, 1000, True),
        (CURRENT, {"is_stored": False}, 1000, False),
    ],
)
def test_window_follows_the_settings(policy, settings, window, is_paced):
    result = sizing(policy, **settings)
    assert (result.window, result.is_paced) == (window, is_paced)


@pytest.mark.parametrize(
    ("policy", "pace", "idle_slots", "rate", "remaining", "size"),
    [
        (None, 0, 0, None, 0, 1),
        (ALL, 0, 4, None, 0, 5),
        (ALL, 100, 0, None, 80, 80),
        (ALL, 100, 0, None, 75, 100),
        (ALL, 1000, 0, None, 900, 1000),
        (ALL, 100, 1, 0.5, 0, 1),
        (CURRENT, 2, 0, None, 0, 10),
        (CURRENT, 2, 0, None, 9, 10),
        (CURRENT, 40, 0, None, 0, 40),
        (CURRENT, 2, 0, 50, 0, 2),
    ],
)
def test_prefetch_follows_the_pace(policy, pace, idle_slots, rate, remaining, size):
    assert sizing(policy).paced(pace, idle_slots, rate, remaining) == size


@pytest.mark.parametrize(
    ("policy", "concurrency", "sizes", "count"),
    [(None, 4, [1] * 30, 20), (None, 4, [40] * 3, 2), (None, 1, [1], 0), (ALL, 4, [1], 0)],
)
def test_allowance_exempts_waiting_messages(tmp_path, policy, concurrency, sizes, count):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        assert sizing(policy, concurrency=concurrency, history=history).exempt(sizes, 100) == count


@pytest.mark.parametrize(
    ("policy", "keys", "durations", "rate", "size"),
    [
        (ALL, "a" * 19, [], None, 20),
        (ALL, "abc" * 6, [], None, 20),
        (ALL, "a" * 10, [0.5], None, 10),
        (ALL, "ab" * 8, [0.5], None, 18),
        (ALL, "abcde" * 8, [0.5], None, 40),
        (ALL, "ab" * 8, [0.5], 2, 10),
        (ALL, "a" * 500, [0.0], None, 625),
        (ALL, "a", [60], None, 0),
        (CURRENT, "a" * 500, [60], None, 625),
        (None, "a" * 50, [60], None, 52),
    ],
)
def test_search_for_a_free_key_is_limited_per_key_and_per_handler(policy, keys, durations, rate, size):
    assert sizing(policy, concurrency=4, order_by="key").searching(len(keys), keys, 2, durations, rate, pace=100) == size


@pytest.mark.parametrize(("pace", "size"), [(1, 20), (12, 60), (100, 80)])
def test_search_counts_on_full_batches_only_as_far_as_the_pace_confirms(pace, size):
    assert sizing(ALL, concurrency=2, batch=4, order_by="key").searching(90, range(90), 4, [0.5], None, pace=pace) == size


def item_with(**attributes):
    item = WorkItem(None, None, "1", "uuid", "token")
    vars(item).update(attributes)
    return item


@pytest.mark.parametrize(
    ("call", "window"),
    [
        (item_with(), 2),
        (item_with(retries=1), 8),
        (item_with(entry=object()), 8),
        (item_with(unrecorded=True), 8),
        (ResolverCall(item_with(), None, 0.0), 8),
    ],
)
def test_only_a_first_run_that_skips_the_history_shrinks_the_session_window(call, window):
    plan = SessionPlan(minimum=2, limit=8, concurrency=2, may_receive_ahead=True, may_share=True, may_group=False)
    sessions = SessionWindow(plan, batch=1)
    sessions.observe([item_with(claimed=True), call])
    assert sessions.fit(SimpleNamespace(is_bypassed=False, probe_at=None), waiting=0) == window
