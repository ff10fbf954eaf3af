"""A lane counts as stalled while the broker keeps rolling its commits back."""

from types import SimpleNamespace

from jmsclient import TransactionRolledBackError
from jmsclient.testing import ManualClock
from jmsclient.trigger.state.recurring_rollbacks import CommitWatch


def test_standstill_spans_the_delays_and_ends_with_a_commit_or_without_a_rerun():
    clock = ManualClock()
    watch = CommitWatch(clock)

    def roll_back(count):
        item = SimpleNamespace(arrival=SimpleNamespace(delivery_count=count), attempt=1)
        watch.rolled_back(TransactionRolledBackError("the log is full"), item)

    roll_back(3)
    assert watch.standstill is None
    for count in (20, 21):
        roll_back(count)
        clock.advance(15)
    assert watch.standstill.seconds == 30
    clock.advance(6)
    assert watch.standstill is None
    roll_back(22)
    assert watch.standstill.seconds == 0
    watch.committed()
    assert watch.standstill is None
