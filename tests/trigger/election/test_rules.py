"""The decisions of an election."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from jmsclient.history.replica_leases import Lease, StoredLease
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.election import rules
from jmsclient.trigger.election.rules import Activity, GroupStreak, Watch
from jmsclient.trigger.election.source import fingerprint

pytestmark = pytest.mark.rule("TR-71")

LEASE = Lease(owner="host:1", holder="a", state="consuming", is_sole_consumer=True)
RELEASED = replace(LEASE, state="released")
AMONG_OTHERS = replace(LEASE, is_sole_consumer=False)


@pytest.mark.parametrize(
    ("lease", "consumers", "has_exited", "wait"),
    [
        (LEASE, 0, False, 3),
        (LEASE, 1, False, 150),
        (LEASE, None, False, 30),
        (LEASE, 0, True, 0),
        (LEASE, 1, True, 150),
        (LEASE, None, True, 3),
        (AMONG_OTHERS, 1, True, 3),
        (AMONG_OTHERS, 1, False, 150),
        (replace(AMONG_OTHERS, other_consumers=1), 1, False, 3),
        (replace(AMONG_OTHERS, other_consumers=1), 2, False, 150),
        (RELEASED, 0, False, 0),
        (RELEASED, None, False, 0),
        (RELEASED, 1, False, 1),
        (replace(LEASE, has_groups=True), 2, False, 3),
        (None, 5, False, 0),
    ],
)
def test_standby_takes_over_after_a_silence_that_depends_on_the_count(lease, consumers, has_exited, wait):
    def may_take_over(silence):
        return rules.may_take_over(Watch(lease=lease, silence=silence), consumers, has_exited=has_exited)

    assert may_take_over(wait)
    assert wait == 0 or not may_take_over(wait - 0.1)


@pytest.mark.parametrize(
    ("state", "consumers", "expected"),
    [("consuming", 0, True), ("consuming", 1, False), ("consuming", None, False), ("paused", 0, False)],
)
def test_starting_replica_replaces_a_holder_that_has_lost_its_consumer(state, consumers, expected):
    watch = Watch(lease=replace(LEASE, state=state), silence=0.5)
    assert rules.may_start_active(watch, consumers, has_exited=False) is expected


@pytest.mark.parametrize(("consumers", "others"), [(9, 2), (3, 2), (2, 1), (1, 0), (0, 0), (None, 2)])
def test_holder_forgets_the_other_consumers_that_have_left(consumers, others):
    lease = rules.after_own_count(replace(LEASE, other_consumers=2, is_sole_consumer=False), consumers)
    assert (lease.other_consumers, lease.is_sole_consumer) == (others, others == 0)


def test_silence_leaves_out_the_outages_of_the_history_and_the_stalls_of_the_standby():
    watch = rules.after_read(Watch(), StoredLease(LEASE, "v", age=2), now=0)
    assert watch.silence == 2
    watch = rules.after_read(rules.after_outage(watch), StoredLease(LEASE, "v", age=60), now=58)
    assert watch.silence == 0
    assert rules.after_read(watch, StoredLease(LEASE, "v", age=61), now=59).silence == 1
    assert rules.after_read(watch, StoredLease(LEASE, "v", age=560), now=558).silence == rules.MAX_OBSERVED_GAP


def test_lease_that_the_history_has_lost_still_counts_until_its_holder_stays_silent():
    watch = rules.after_read(Watch(), StoredLease(LEASE, "v"), now=0)
    assert not rules.may_take_over(rules.after_read(watch, None, now=1), 0, has_exited=False)
    assert rules.may_take_over(rules.after_read(watch, None, now=3), 0, has_exited=False)


@pytest.mark.parametrize(("counts", "expected"), [([0] * 5, True), ([0] * 4, False), ([0, 0, 1, 0, 0, 0], False)])
def test_queue_without_consumers_belongs_to_another_broker(counts, expected):
    vacancy = None
    for now, count in enumerate(counts):
        vacancy = rules.after_count(vacancy, count, now)
    assert rules.is_on_other_broker(vacancy, now) is expected


@pytest.mark.parametrize("awaits_messages", [False, True])
def test_count_of_zero_begins_a_new_vacancy_after_browsing(awaits_messages):
    vacancy = rules.after_browse(None, 7, replace(LEASE, awaits_messages=awaits_messages), 100, 0)
    vacancy = rules.after_count(vacancy, 0, 3)
    assert [rules.is_on_other_broker(vacancy, now) for now in (6, 7)] == [False, True]


@pytest.mark.parametrize(
    ("heads", "report", "expected"),
    [
        ([7] * 6, lambda _: {"awaits_messages": True}, True),
        ([7] * 8, lambda second: {"finished": 600 * second}, True),
        ([7] * 8, lambda second: {"finished": 10 * second}, False),
        ([7] * 8, lambda second: {"awaits_messages": second % 3 > 0}, False),
        ([7] * 6, lambda _: {"awaits_messages": True, "running": [7]}, False),
        (range(6), lambda _: {"awaits_messages": True}, False),
        ([None] * 6, lambda _: {"awaits_messages": True}, False),
    ],
    ids=["hungry", "far ahead", "busy", "often busy", "running it", "moving", "empty"],
)
def test_head_that_the_holder_would_have_taken_belongs_to_another_broker(heads, report, expected):
    vacancy = None
    for now, head in enumerate(heads):
        vacancy = rules.after_browse(vacancy, head, replace(LEASE, **report(now)), 100, now)
    assert rules.is_on_other_broker(vacancy, now) is expected


SUSPENDED = Activity(is_suspended=True)
FAILING = Activity(is_suspended=True, is_failing=True, is_idle=False)


@pytest.mark.parametrize(
    ("activity", "seconds_since_failures", "has_groups", "state"),
    [
        (Activity(), 0, False, "consuming"),
        (SUSPENDED, 0, False, "offered"),
        (SUSPENDED, 0, True, "paused"),
        (SUSPENDED._replace(is_idle=False), 600, False, "paused"),
        (FAILING, 600, False, "offered"),
        (FAILING, 599, False, "paused"),
        (FAILING._replace(has_calls=True), 600, False, "paused"),
        (FAILING._replace(holds_doubtful_messages=True), 600, False, "paused"),
    ],
)
def test_suspended_holder_offers_its_queue_unless_that_harms_messages(activity, seconds_since_failures, has_groups, state):
    assert rules.state_to_report(activity, seconds_since_failures, has_groups=has_groups) == state


@pytest.mark.parametrize(
    ("messages", "expected"),
    [
        ("g" * 10, True),
        ("g" * 9, False),
        ("g" * 9 + "-" + "g" * 9, False),
        ("g" * 10 + "-" * 9, True),
        ("g" * 10 + "-" * 10, False),
    ],
)
def test_ten_messages_in_a_row_show_whether_the_sender_sets_groups(messages, expected):
    assert rules.after_messages(GroupStreak(), [each == "g" for each in messages]).has_groups is expected


def test_messages_without_an_id_differ_by_their_time():
    def arrival(**headers):
        content = SimpleNamespace(message_id=None, header=headers.get)
        return Arrival(None, None, content, delivery_count=1, persistent=True, size=10)

    assert fingerprint(arrival(timestamp=1.0)) == fingerprint(arrival(timestamp=1.0)) != fingerprint(arrival(timestamp=2.0))
