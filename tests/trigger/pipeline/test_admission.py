"""Tests when `AdmissionControl` takes decided messages. The lane's other parts are mocks, because these states are brief."""

from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from jmsclient.trigger.pipeline.admission import AdmissionControl
from jmsclient.trigger.pipeline.moving_lines import MovingLines
from jmsclient.trigger.state.stop import Stop
from jmsclient.trigger.state.trial import Trial

pytestmark = pytest.mark.rule("TR-34")
PARTS = ("claim_batcher", "executor", "sends", "decided", "deferred", "flow_control", "suspension", "shutdown", "groups")


class Lane:
    """An idle lane with three slots, and an endless backlog of decided messages in pages of three."""

    def __init__(self, *, serial=False, one_per_commit=False):
        self.parts = parts = MagicMock()
        self.buffer = []
        self.submitted = []
        parts.context.declaration = Mock(serial=serial, concurrency=3, capacity=3, batch=1, rate_limit=None, batch_wait=0)
        parts.context.rate_limiter = None
        parts.context.record = None
        parts.context.reruns = None
        parts.context.stop = Stop()
        parts.context.intake = Mock(buffered=0, buffer=Mock(checked_out={}), check_out=lambda limit: self.buffer[:limit])
        parts.in_flight = Mock(order_key=None, replacing=False, running={}, trial=Trial())
        parts.settlements.is_releasing.return_value = False
        parts.claim_batcher = Mock(waiting=self.submitted, submit=self.submitted.extend, submit_parked=self.submitted.extend)
        parts.executor.busy = 0
        parts.decided = Mock(
            page_size=3, has_fetched_enough=False, continues_batch=False, sends_in_order=False, take=lambda limit, _: ["d"] * limit
        )
        parts.decided.lines = MovingLines(parts.context, parts.in_flight)
        parts.context.demand.is_paused_for.return_value = False
        parts.deferred.take = lambda now, limit: []
        parts.flow_control.set_hold_deadlines = list
        parts.suspension.blocks_buffer = False
        parts.groups.awaited_properties = []
        self.admission = AdmissionControl(
            parts.context,
            parts.in_flight,
            parts.settlements,
            **{name: getattr(parts, name) for name in PARTS},
            ready=[],
            batch_order=None,
            crash_guard=None,
            one_per_commit=one_per_commit,
        )
        self.admission.failure_limit = Mock(is_waiting=False)

    def take(self, *, buffered=0):
        """Fill the three slots once. Return "d" for each decided message and "r" for each received one, in order."""
        self.buffer = ["r"] * buffered
        self.submitted.clear()
        self.admission.take(0.0)
        return "".join(self.submitted)


def request_stop(parts):
    parts.context.stop.requested = True


def hold_received(parts):
    parts.context.intake.buffer.checked_out = {1: "r"}


def release_decided(parts):
    parts.settlements.is_releasing = lambda receiver: receiver is parts.decided


def defer_decided(parts):
    parts.deferred.arrivals = [SimpleNamespace(receiver=parts.decided)]


def defer_received(parts):
    parts.deferred.arrivals = [SimpleNamespace(receiver=object())]


@pytest.mark.parametrize("turn", ["decided", "received"])
@pytest.mark.parametrize(
    ("settings", "change", "expected"),
    [
        ({}, request_stop, ""),
        ({"one_per_commit": True}, hold_received, ""),
        ({}, hold_received, "ddd"),
        ({}, release_decided, ""),
        ({"serial": True}, defer_decided, ""),
        ({"serial": True}, defer_received, "ddd"),
        ({}, defer_decided, "ddd"),
    ],
)
def test_decided_messages_wait_only_for_a_stop_a_commit_or_an_earlier_one(turn, settings, change, expected):
    lane = Lane(**settings)
    if turn == "received":
        assert lane.take() == "ddd"
    change(lane.parts)
    assert lane.take() == expected


def test_received_messages_use_the_turn_of_decided_ones_that_have_to_wait():
    lane = Lane()
    release_decided(lane.parts)
    assert lane.take(buffered=5) == "rrr"


def test_decided_messages_fill_the_slots_that_received_ones_leave_in_their_turn():
    lane = Lane()
    assert [lane.take(buffered=count) for count in (5, 1, 2, 5, 5)] == ["ddd", "rdd", "rrd", "ddd", "rrr"]


def test_parked_batch_continues_in_the_turn_of_received_messages():
    lane = Lane()
    assert lane.take() == "ddd"
    lane.parts.decided.continues_batch = True
    assert lane.take(buffered=5) == "ddd"
