"""A line catches up at any rate of arrival, and takes only a share of the history."""

import threading
from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from jmsclient import Delivery, InDoubtError, Status, TransientNoEffectError
from jmsclient.buffer.intake import Intake
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import lines
from jmsclient.history.commands import BEHIND, Park
from jmsclient.history.contract import HistoryStore
from jmsclient.testing import ManualClock
from jmsclient.trigger import lane
from jmsclient.trigger.pipeline import line_limit, moving_lines, parked
from jmsclient.trigger.state.stop import Stop
from tests.support.recorded import named

BY_CUSTOMER = {"order_by": "customer", "concurrency": 4}
SERIAL = {"ordered": True}
KINDS = {
    "by key": BY_CUSTOMER,
    "read ahead": BY_CUSTOMER,
    "batch": BY_CUSTOMER | {"batch": 5},
    "outbox": BY_CUSTOMER | {"outbox": True},
    "async": BY_CUSTOMER,
    "serial": SERIAL,
    "transacted": SERIAL | {"transacted": True},
    "one per commit": SERIAL | {"transacted": True},
}
FOLLOWERS = 12


def parcels_of(customer, start, end):
    return [f"{customer}{number}" for number in range(start, end)]


@pytest.fixture(params=KINDS)
def worker(request, shipping, monkeypatch):
    """A function that creates a worker without a lookup, for each kind of trigger that has lines."""

    def in_batches(parcels: list[str], deliveries: list[Delivery]):
        for parcel, delivery in zip(parcels, deliveries, strict=True):
            try:
                ship(parcel, delivery)
            except InDoubtError as error:
                delivery.fail(error)

    async def book(parcel: str) -> str:
        return shipping.book(parcel)

    async def on_loop(parcel: str, delivery: Delivery):
        shipping.finished.append(await delivery.once("book", book, parcel))

    def plan_for_java_client(declaration, number, capabilities, *arguments, **keywords):
        return plan_lane(declaration, number, replace(capabilities, commit_takes_delivered=True), *arguments, **keywords)

    ship, plan_lane = shipping.handler(lookup=False), lane.plan_lane
    if request.param == "one per commit":
        monkeypatch.setattr(lane, "plan_lane", plan_for_java_client)
    if request.param == "read ahead":
        shipping.source += "?readAheadAllowed=YES"
        shipping.send = partial(shipping.send, persistent=False)
    return partial(shipping.worker, {"batch": in_batches, "async": on_loop}.get(request.param, ship), **KINDS[request.param])


@pytest.fixture
def joined(shipping, monkeypatch):
    """The messages that were parked as followers."""

    def exchange(commands):
        joined.extend(command.id for command in commands if isinstance(command, Park) and command.reason == BEHIND)
        return original(commands)

    joined, original = [], shipping.history.exchange
    monkeypatch.setattr(shipping.history, "exchange", exchange)
    return joined


@pytest.fixture
def no_timed_polls(shipping, monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 3600.0)


def form_line(shipping, customer="a", followers=FOLLOWERS):
    shipping.script[f"{customer}0"] = ["late"]
    shipping.send(*parcels_of(customer, 0, followers + 1))
    shipping.until(lambda: f"{customer}{followers}" in shipping.parked())


def finish_heads(shipping, *heads):
    for head in heads:
        shipping.history.decide("ship", head, Status.DUPLICATE, "on call")
    shipping.trigger.pipeline.poll_decided()


def hold_first_follower(shipping):
    """Let the line move until its first follower is in its call. Return the event that ends that call."""
    shipping.script["a1"] = [may_end := threading.Event()]
    finish_heads(shipping, "a0")
    shipping.until(lambda: "a1" in shipping.calls)
    return may_end


@pytest.mark.rule("TR-88.10")
@pytest.mark.usefixtures("no_timed_polls")
class TestPace:
    def test_moving_line_takes_one_new_message_for_two_that_finish(self, shipping, worker, joined):
        with worker():
            form_line(shipping)
            may_end = hold_first_follower(shipping)
            shipping.send(*parcels_of("a", FOLLOWERS + 1, 50))
            may_end.set()
            shipping.until_finished(49)
        assert shipping.finished == parcels_of("a", 1, 50)
        assert len(joined) <= 2 * FOLLOWERS

    def test_other_key_gets_through_the_buffer_while_a_line_moves(self, shipping):
        with shipping.worker(lookup=False, prefetch=2, **BY_CUSTOMER):
            form_line(shipping, followers=40)
            may_end = hold_first_follower(shipping)
            shipping.script["a40"] = [has_passed := threading.Event()]
            shipping.send(*parcels_of("a", 41, 45), "b1")
            may_end.set()
            shipping.until(lambda: "b1" in shipping.finished)
            assert "a40" not in shipping.finished
            has_passed.set()
            shipping.until_finished(45)

    def test_line_that_stands_again_takes_every_new_message(self, shipping, worker):
        with worker():
            form_line(shipping, followers=3)
            shipping.script["a2"] = ["late"]
            finish_heads(shipping, "a0")
            shipping.send(*parcels_of("a", 4, 20))
            shipping.until(lambda: shipping.parked() == {"a2": "step"} | dict.fromkeys(parcels_of("a", 3, 20), BEHIND))
        assert shipping.finished == ["a1"]

    def test_line_whose_follower_is_unreadable_holds_no_message_in_the_buffer(self, shipping):
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            form_line(shipping, followers=0)
            shipping.history.claim("ship", "a1", source="uuid", token="other")
            lines.run_together(shipping.history, [lines.join("ship", lines.unread_line("a").id, ("a1", "uuid"))])
            shipping.history.park("ship", "a1", source="uuid", token="other", envelope=b"damaged", reason=BEHIND)
            finish_heads(shipping, "a0")
            shipping.send("a2", "a3", "a4")
            shipping.until(lambda: "a4" in shipping.parked())

    def test_more_lines_than_one_poll_lists_keep_their_orders(self, shipping, joined, monkeypatch):
        monkeypatch.setattr(parked, "POLL_LIMIT", 2)
        with shipping.worker(lookup=False, order_by="customer", concurrency=2):
            for customer in "abcde":
                form_line(shipping, customer, followers=4)
            finish_heads(shipping, *(f"{customer}0" for customer in "abcde"))
            shipping.until_finished(20)
        assert sorted(shipping.finished, key=lambda parcel: parcel[0]) == joined

    @pytest.mark.parametrize(("has_unlisted", "seconds", "is_closed"), [(False, 0, False), (True, 59, True), (True, 61, False)])
    def test_line_that_a_poll_may_have_left_out_moves_for_a_minute(self, has_unlisted, seconds, is_closed):
        clock, arrival = ManualClock(), Mock(member=("a1", "uuid"))
        moving = moving_lines.MovingLines(Mock(clock=clock, stop=Stop()), Mock(own_key_of=lambda _: "a"))
        moving.note_admitted(arrival)
        clock.advance(seconds)
        moving.keep_only(lambda member: False, has_unlisted=has_unlisted)
        assert moving.is_closed_to(arrival) == is_closed


@pytest.mark.rule("TR-88.11")
class TestPages:
    @pytest.mark.usefixtures("no_timed_polls")
    def test_one_page_serves_all_its_followers(self, shipping, worker):
        shipping.history.list_parked_among = reads = Mock(wraps=shipping.history.list_parked_among)
        with worker():
            form_line(shipping)
            finish_heads(shipping, "a0")
            shipping.until_finished(FOLLOWERS)
        assert reads.call_count == 1

    @pytest.mark.usefixtures("no_timed_polls")
    @pytest.mark.parametrize("lacks", ["index", "memory"])
    def test_line_drains_without(self, shipping, monkeypatch, lacks):
        if lacks == "index":  # as in an application's own store
            shipping.history.list_parked_among = partial(HistoryStore.list_parked_among, shipping.history)
        else:
            monkeypatch.setattr(moving_lines, "MAX_PAGE_BYTES", 0)
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            form_line(shipping)
            may_end = hold_first_follower(shipping)
            shipping.send(*parcels_of("a", FOLLOWERS + 1, 30))
            may_end.set()
            shipping.until_finished(29)
        assert shipping.finished == parcels_of("a", 1, 30)

    def test_follower_that_is_decided_after_its_page_was_read_keeps_that_decision(self, shipping):
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            form_line(shipping, followers=4)
            may_end = hold_first_follower(shipping)
            shipping.history.decide("ship", "a2", Status.DUPLICATE, "on call")
            may_end.set()
            shipping.until_finished(3)
        assert shipping.finished == ["a1", "a3", "a4"]

    @pytest.mark.usefixtures("no_timed_polls")
    def test_lane_that_has_become_a_standby_runs_no_further_follower(self, shipping, monkeypatch):
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            form_line(shipping, followers=3)
            may_end = hold_first_follower(shipping)
            decided = shipping.trigger.pipeline._parts.decided
            monkeypatch.setattr(decided, "can_run", lambda: False)
            may_end.set()
            shipping.until(lambda: "a2" in shipping.calls or [copy.id for copy in shipping.history.decided("ship")] == ["a2"])
            shipping.until(lambda: not decided.lines)
        assert shipping.finished == ["a1"]

    def test_follower_that_suspends_its_trigger_keeps_its_turn(self, shipping):
        shipping.script["a2"] = [TransientNoEffectError("busy")]
        with shipping.worker(lookup=False, on_retry_failure="suspend", **BY_CUSTOMER):
            form_line(shipping, followers=4)
            finish_heads(shipping, "a0")
            shipping.until(lambda: shipping.trigger.state == "suspended")
            shipping.send("a5")
            shipping.trigger.resume()
            shipping.until_finished(5)
        assert shipping.finished == parcels_of("a", 1, 6)

    def test_two_replicas_run_each_follower_once_and_in_order(self, shipping):
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            form_line(shipping, followers=60)
            with shipping.worker(lookup=False, **BY_CUSTOMER):
                finish_heads(shipping, "a0")
                shipping.until_finished(60)
        assert shipping.calls == parcels_of("a", 0, 61)


@pytest.mark.rule("TR-88.6")
class TestBound:
    @pytest.fixture
    def room_for_five(self, monkeypatch):
        monkeypatch.setattr(line_limit, "MAX_LINE_BYTES", 5 * lines.PLACE_BYTES)

    def fill(self, shipping, events, count=30, **arguments):
        shipping.script["a0"] = ["late"]
        shipping.send(*parcels_of("a", 0, count), **arguments)
        shipping.until(lambda: named(events, "lines_full"))
        shipping.polls_pass()

    @pytest.mark.usefixtures("room_for_five")
    def test_trigger_stops_at_the_bound_and_recovers_by_itself(self, shipping, worker, events):
        with worker():
            self.fill(shipping, events)
            assert len(shipping.parked()) in (6, 7)  # a lane that holds one message per commit also parks the one in transit
            assert "wait behind parked ones" in shipping.trigger.standstills["retry"].cause
            finish_heads(shipping, "a0")
            shipping.until_finished(29)
            assert shipping.trigger.standstills["retry"] is None
        assert shipping.finished == parcels_of("a", 1, 30)

    def test_followers_take_a_quarter_of_a_limited_history_until_it_gains_room(self, shipping, events):
        def free_bytes(trigger):
            return limit - sum(len(copy.envelope) + lines.PLACE_BYTES for copy in shipping.history.in_doubt(trigger)[1:])

        limit, shipping.history.free_bytes = 440_000, free_bytes
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            self.fill(shipping, events, count=15, properties={"pad": "x" * 18_000})
            assert len(shipping.parked()) == 1 + 6
            limit *= 10
            shipping.until(lambda: len(shipping.parked()) == 15)

    def test_followers_run_although_other_data_leaves_them_no_share(self, shipping, events):
        shipping.history.free_bytes = lambda trigger: -1_000_000
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            self.fill(shipping, events, count=5)
            finish_heads(shipping, "a0")
            shipping.until_finished(4)

    @pytest.mark.usefixtures("room_for_five")
    def test_bound_holds_if_the_free_space_cannot_be_read(self, shipping, events):
        def fail(trigger):
            raise HistoryUnavailableError("no answer")

        shipping.history.free_bytes = fail
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            self.fill(shipping, events)
            assert len(shipping.parked()) == 6

    @pytest.mark.usefixtures("room_for_five")
    def test_restart_at_the_bound_parks_at_most_one_more_follower(self, shipping, events):
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            self.fill(shipping, events)
        count = len(shipping.parked())
        with shipping.worker(lookup=False, **BY_CUSTOMER):
            shipping.until(lambda: len(named(events, "lines_full")) == 2)
            shipping.until(lambda: shipping.attempts["a0"] == 2 and "a0" in shipping.parked())  # the rerun at a start
            assert len(shipping.parked()) <= count + 1
            finish_heads(shipping, "a0")
            shipping.until_finished(29)
        assert shipping.finished == parcels_of("a", 1, 30)

    @pytest.mark.usefixtures("room_for_five")
    def test_stop_at_the_bound_parks_the_buffer_if_a_release_costs_a_delivery(self, shipping, events, monkeypatch):
        monkeypatch.setattr(Intake, "release_counts", lambda *_: True)
        with shipping.worker(lookup=False, prefetch=10, **BY_CUSTOMER):
            self.fill(shipping, events, count=8)
            assert len(shipping.parked()) == 6
        assert (len(shipping.parked()), named(events, "release_counted")) == (8, [])
