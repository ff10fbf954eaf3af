"""When the Java client's prefetch starts, grows and ends."""

from types import SimpleNamespace

import pytest

from jmsclient_jvm.receivers.prefetch_policy import PrefetchPolicy


class Traffic:
    def __init__(self, round_trip=0.001, window=1000, break_even=0):
        self.policy, self.now = PrefetchPolicy(), 0.0
        self.policy.round_trip, self.policy.break_even = round_trip, break_even
        self.buffer = SimpleNamespace(window=window, window_bytes=8 << 20, finished=0)

    def flow(self, count, pace, *, size=500, persistent=False, limit=1, finishes=True):
        """Receive messages, and return the number that the prefetch may then hold."""
        for _ in range(count):
            self.now += 1 / pace
            self.buffer.finished += finishes
            self.policy.received([SimpleNamespace(size=size, persistent=persistent)], limit, self.now)
            before = self.policy.size
            self.policy.update(self.buffer, self.now)
            if self.policy.size != before:
                self.policy.restart(self.buffer, self.now)
        return self.policy.size.messages if self.policy.size else 0


@pytest.mark.parametrize(
    ("settings", "flow", "held"),
    [
        ({}, {"pace": 40}, 0),
        ({}, {"pace": 60}, 56),
        ({}, {"pace": 500}, 448),
        ({}, {"pace": 9000}, 1000),
        ({}, {"pace": 9000, "finishes": False}, 0),
        ({}, {"pace": 9000, "persistent": True}, 0),
        ({}, {"pace": 500, "size": 1_000_000}, 8),
        ({"window": 5}, {"pace": 500}, 5),
        ({"round_trip": 0.05}, {"pace": 9}, 16),
        ({"round_trip": 0.05}, {"pace": 4}, 0),
    ],
)
def test_size_follows_the_pace_within_the_buffers_limits(settings, flow, held):
    assert Traffic(**settings).flow(200, **flow) == held


def test_size_in_bytes_follows_the_messages():
    traffic = Traffic()
    traffic.flow(50, 100)
    assert 80_000 < traffic.policy.size.bytes <= 100_000
    traffic.flow(500, 100, size=100_000)
    assert traffic.policy.size.bytes > 300_000
    assert traffic.flow(500, 100, size=1_000_000) <= 16
    traffic.flow(3000, 100)
    assert traffic.policy.size.bytes < 300_000


@pytest.mark.parametrize(("pace", "least", "most"), [(300, 96, 96), (9000, 1000, 1000), (20, 0, 0)])
def test_prefetch_grows_only_if_it_limits_the_pace(pace, least, most):
    traffic = Traffic()
    traffic.flow(17, 100)
    assert least <= traffic.flow(2 * pace, pace) <= most


def test_prefetch_shrinks_with_the_pace():
    traffic = Traffic()
    traffic.flow(2000, 2000)
    assert traffic.flow(150, 100) == 96


def after_light_traffic():
    traffic = Traffic()
    traffic.flow(100, 2000)
    assert traffic.flow(60, 1, limit=500) == 1000
    return traffic


@pytest.mark.parametrize(("seconds", "is_on"), [(14, True), (16, False)])
def test_prefetch_outlasts_light_traffic_but_not_silence(seconds, is_on):
    traffic = after_light_traffic()
    traffic.policy.received([], 500, traffic.now + seconds)
    traffic.policy.update(traffic.buffer, traffic.now + seconds)
    assert bool(traffic.policy.size) == is_on


@pytest.mark.parametrize(("pace", "held"), [(2000, 1000), (10, 0)])
def test_burst_after_light_traffic_ends_the_prefetch_only_if_the_handlers_are_slow(pace, held):
    assert after_light_traffic().flow(pace + 1, pace) == held


def test_time_without_messages_does_not_lower_the_pace():
    traffic = Traffic()
    traffic.flow(20, 2)
    traffic.now += 0.5
    traffic.policy.received([], 1, traffic.now)
    assert traffic.flow(20, 500) == 448


@pytest.mark.parametrize("between", [1, 2])
def test_run_after_a_short_one_must_be_long_enough_to_pay(between):
    traffic = Traffic(break_even=200)
    for run, starts in [(50, True), (250, False), (250, False), (400, True), (110, True), (250, False)]:
        assert (bool(traffic.flow(run, 1000)), traffic.flow(between, 1000, persistent=True)) == (starts, 0)


def test_few_quick_messages_do_not_start_the_prefetch():
    traffic = Traffic()
    traffic.flow(20, 2000, finishes=False)
    assert traffic.flow(15, 2000) == 0 < traffic.flow(1, 2000)


def test_pace_just_below_the_threshold_does_not_end_the_prefetch():
    traffic = Traffic()
    assert (traffic.flow(60, 60), traffic.flow(200, 40)) == (56, 56)


def test_failure_does_not_shorten_the_wait_after_a_persistent_message():
    traffic = Traffic()
    traffic.flow(1, 1000, persistent=True)
    traffic.policy.interrupt()
    assert traffic.flow(99, 1000) == 0 < traffic.flow(1, 1000)


@pytest.mark.parametrize(("seconds", "is_on"), [(10, True), (20, False)])
def test_prefetch_that_keeps_its_consumer_ends_only_when_idle(seconds, is_on):
    traffic = Traffic()
    traffic.flow(50, 100)
    traffic.policy.update(traffic.buffer, traffic.now + seconds, keeps_consumer=True)
    assert bool(traffic.policy.size) == is_on
