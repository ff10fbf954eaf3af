"""How many messages a lane may hold, for each kind of trigger (RA-9)."""

import pytest

from jmsclient.destination import Queue
from jmsclient.history import open_history
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.sizing import size_buffer

pytestmark = pytest.mark.rule("RA-9")
ALL, CURRENT = "DELIVER_ALL", "DELIVER_CURRENT"


def sizing(policy, is_stored=True, **settings):
    """Return the sizing of a trigger that reads ahead under `policy`, or not at all if that is None."""
    queue = Queue("prices", read_ahead_close_policy=policy or CURRENT)
    trigger = Declaration(name="t", destination=queue, function=lambda body: None, **settings)
    limit, is_default = 1000 if policy else 0, "prefetch" not in settings
    return size_buffer(trigger, 0, DEFAULT_CAPABILITIES, None, read_ahead=limit, has_default_window=is_default, is_stored=is_stored)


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
        (CURRENT, {}, 1000, False),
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
