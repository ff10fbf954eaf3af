"""The intake with an in-memory receiver: demand, read ahead and settlement (RA-5, RA-10 to RA-16, RA-26, IF-11, IF-17, IF-18)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from jmsclient.buffer.close_report import CloseReport
from jmsclient.buffer.intake import Intake
from jmsclient.errors import ConnectionLostError, RequestTimeoutError
from jmsclient.testing.manual_clock import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Arrival

IntakeFactory = Callable[..., Intake]


def bodies(arrivals: list[Arrival]) -> list[Any]:
    return [arrival.content.body() for arrival in arrivals]


def time_out(*_: Any) -> None:
    raise RequestTimeoutError("no answer")


def balanced(intake: Intake) -> bool:
    """Return whether the counters account for every fetched message (RA-26)."""
    counters = intake.counters
    return (
        counters.fetched
        == counters.delivered
        + counters.buffered
        + counters.held
        + counters.released
        + counters.purged
        + counters.expired
        + counters.discarded
    )


@pytest.mark.rule("RA-12")
def test_intake_has_no_demand_before_start_or_after_stop(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=4)
    receiver.put()
    assert receiver.requests == []
    intake.start()
    assert receiver.requests == [4]
    intake.stop()
    intake.settle(intake.check_out(1), ACCEPT)
    assert receiver.requests == [4]


@pytest.mark.rule("RA-10")
def test_one_request_is_sent_per_refill_threshold(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=8)
    intake.start()
    for _ in range(16):
        receiver.put()
    taken = [intake.check_out(1)[0] for _ in range(8)]
    assert receiver.requests == [8, 2, 2, 2, 2]
    intake.settle(taken, ACCEPT)
    assert intake.counters.requests_sent == 5


@pytest.mark.rule("RA-9")
def test_demand_is_withdrawn_when_messages_become_large(receiver: Any, create_intake: IntakeFactory) -> None:
    """The first demand is sized for small messages. After a large message arrives, the intake requests by the new size."""
    intake = create_intake(window=1000, window_bytes=100_000)
    intake.start()
    receiver.put(size=50)
    intake.check_out(1)
    assert (receiver.requests, receiver.withdrawn) == ([1, 1000], []), "by the size of what came"
    receiver.put(size=60_000)
    assert receiver.withdrawn == [999]
    assert receiver.demand == 0
    for _ in range(5):
        receiver.put(size=60_000)
    assert intake.buffered == 1, "one more of these would be too many bytes"
    seen: list[Any] = []
    while (taken := intake.check_out(1)) and len(seen) < 10:
        seen += bodies(taken)
        assert intake.counters.buffered_bytes <= 100_000
    assert seen == ["2", "3", "4", "5", "6", "7"], "nothing hangs"
    assert receiver.withdrawn == [999], "once"


@pytest.mark.rule("RA-9")
def test_excess_messages_stay_buffered_if_open_receiver_cannot_refuse_them(receiver: Any, create_intake: IntakeFactory) -> None:
    wakes: list[int] = []
    intake = create_intake(window=1000, window_bytes=100_000, on_arrival=lambda: wakes.append(1))
    receiver.demand = 10
    receiver.put(size=50)
    receiver.put(size=60_000)
    refused: list[list[Arrival]] = []
    receiver.refuse = refused.append  # returns None, which means that the receiver cannot refuse them
    wakes.clear()
    third = receiver.put(size=60_000)
    assert (refused, intake.buffered, balanced(intake)) == ([[third]], 3, True)
    assert wakes, "whoever looked meanwhile waits"

    def ended(surplus: list[Arrival]) -> None:
        intake.closed(None)

    receiver.refuse = ended
    receiver.put(size=60_000)
    assert (intake.buffered, receiver.settled[-1], balanced(intake)) == (0, (["4"], "release"), True)


@pytest.mark.rule("RA-5")
def test_only_non_persistent_messages_are_acknowledged_on_arrival_as_one_batch(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=10, take_on_arrival=True)
    for persistent in (False, False, True, False):
        receiver.put(persistent=persistent)
    intake.start()
    assert receiver.settled == [(["1", "2", "4"], "accept")]
    assert bodies(intake.check_out(4)) == ["1", "2", "3", "4"]
    assert intake.counters.taken == 3


@pytest.mark.rule("IF-17")
def test_unsettled_messages_count_toward_trigger_window(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=4, counts_unsettled=True)
    intake.start()
    for _ in range(8):
        receiver.put()
    taken = intake.check_out(4)
    assert (receiver.requests, intake.buffered) == ([4], 0)
    intake.settle(taken, ACCEPT)
    assert (receiver.requests, intake.buffered) == ([4, 4], 4)


def test_settling_twice_counts_once(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake()
    intake.start()
    receiver.put()
    taken = intake.check_out(1)
    intake.settle(taken, RELEASE)
    intake.settle(taken, RELEASE)
    assert intake.counters.released == 1
    assert balanced(intake)


def test_trigger_counters_track_delivered_released_and_held(receiver: Any, create_intake: IntakeFactory) -> None:
    """A message counts as delivered once it reaches the handler, whatever its outcome.

    So does an acknowledged duplicate (RA-26).
    """
    intake = create_intake(counts_unsettled=True)
    intake.start()
    for _ in range(5):
        receiver.put()
    first, second, third, fourth = intake.check_out(4)
    intake.handing_over([first])
    intake.settle([first], RETRY)
    intake.settle([second], ACCEPT)
    intake.settle([third], RELEASE)
    counters = intake.counters
    assert (counters.delivered, counters.released, counters.held, counters.buffered) == (2, 1, 1, 1)
    assert balanced(intake)
    intake.put_back([fourth])
    assert bodies(intake.check_out(5)) == ["4", "5"]
    assert balanced(intake)


def test_put_back_undoes_the_delivered_count(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake()
    intake.start()
    receiver.put()
    taken = intake.check_out(1)
    intake.handing_over(taken)
    intake.put_back(taken)
    assert (intake.counters.delivered, taken[0].handed_over) == (0, False)
    assert balanced(intake)


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize("records", [True, False])
def test_hand_over_of_persistent_messages_is_reported_only_to_backends_that_record_it(
    receiver: Any, create_intake: IntakeFactory, records: bool
) -> None:
    intake = create_intake(records_hand_over=records)
    intake.start()
    receiver.put()
    receiver.put(persistent=False)
    taken = intake.check_out(2)
    intake.handing_over(taken)
    assert receiver.handed_over == (["1"] if records else [])
    assert all(arrival.handed_over for arrival in taken)


@pytest.mark.rule("RA-11")
def test_expired_messages_are_settled_and_counted_but_not_delivered(receiver: Any, create_intake: IntakeFactory) -> None:
    clock = ManualClock()
    intake = create_intake(clock=clock)
    intake.start()
    receiver.put(expires_at=clock.wall() + 5)
    receiver.put()
    clock.advance(6)
    assert bodies(intake.check_out(2)) == ["2"]
    assert receiver.settled == [(["1"], "expire")]
    assert balanced(intake)


@pytest.mark.rule("RA-14")
def test_release_buffered_releases_kept_but_not_taken_messages(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(take_on_arrival=True)
    intake.start()
    for persistent in (False, True, False, True):
        receiver.put(persistent=persistent)
    assert intake.release_buffered() == 2
    assert receiver.settled[-1] == (["2", "4"], "release")
    assert bodies(intake.check_out(5)) == ["1", "3"]


@pytest.mark.rule("RA-16")
@pytest.mark.parametrize(("discard", "remaining", "report"), [(True, 0, CloseReport(0, 1, 2)), (False, 2, CloseReport(0, 1, 0))])
def test_close_releases_kept_and_optionally_discards_taken_messages(
    receiver: Any, create_intake: IntakeFactory, discard: bool, remaining: int, report: CloseReport
) -> None:
    intake = create_intake(take_on_arrival=True)
    intake.start()
    for persistent in (False, True, False):
        receiver.put(persistent=persistent)
    assert intake.close(None, discard_taken=discard) == report
    assert (intake.buffered, receiver.closed, receiver.demand) == (remaining, True, 0)
    assert balanced(intake)
    assert intake.close(None, discard_taken=discard) == CloseReport()


@pytest.mark.rule("IF-27")
def test_close_can_keep_receiver_open_for_unsettled_messages(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake()
    intake.start()
    receiver.put()
    taken = intake.check_out(1)
    intake.close(None, keep_receiver=True)
    assert not receiver.closed
    intake.settle(taken, ACCEPT)
    intake.close_receiver(None)
    assert receiver.closed


def test_close_completes_when_broker_does_not_respond(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake()
    intake.start()
    receiver.put()
    receiver.drain = time_out
    assert intake.close(0.0) == CloseReport(released=1)
    assert receiver.closed


@pytest.mark.rule("IF-9")
def test_message_arriving_after_close_is_released(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake()
    intake.start()
    intake.close(None)
    receiver.demand = 1
    receiver.put()
    assert receiver.settled == [(["1"], "release")]
    assert intake.counters.fetched == 0


@pytest.mark.rule("IF-18")
def test_drain_withdraws_demand_and_requests_window_again(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=5)
    intake.start()
    assert intake.drain(None)
    assert receiver.requests == [5, 5]
    assert receiver.demand == 5


@pytest.mark.rule("IF-18")
def test_timed_out_drain_requests_window_on_new_connection(receiver: Any) -> None:
    """Otherwise the new connection would have no demand until the next receive, which a listener never calls."""
    kind = type(receiver)
    old, new = kind(), kind()

    class Reconnecting(kind):  # type: ignore[misc, valid-type]
        present: Any = old

    reconnecting = Reconnecting()
    intake = Intake(window=5, clock=ManualClock(), on_arrival=lambda: None)
    intake.attach(reconnecting)
    intake.start()

    def reconnect_and_time_out(deadline: float | None) -> None:
        reconnecting.present = new
        intake.renewed()
        assert new.requests == []
        time_out()

    old.drain = reconnect_and_time_out
    with pytest.raises(RequestTimeoutError):
        intake.drain(None)
    assert (old.requests, new.requests, intake.counters.granted, intake.demand_unknown) == ([5], [5], 5, False)


@pytest.mark.rule("IF-18")
def test_timed_out_drain_renews_demand_for_messages_consumed_during_drain(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=4)
    intake.start()
    for _ in range(4):
        receiver.put()

    def slow(deadline: float | None) -> None:
        intake.check_out(4)
        assert receiver.requests == [4]
        time_out()

    receiver.drain = slow
    with pytest.raises(RequestTimeoutError):
        intake.drain(None)
    assert (receiver.requests, intake.demand_unknown) == ([4, 4], True)


@pytest.mark.rule("IF-16")
def test_zero_window_has_demand_only_after_request_one(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=0)
    intake.start()
    assert receiver.requests == []
    intake.request_one()
    intake.request_one()
    assert receiver.demand == 1
    assert intake.drain(None)
    assert (receiver.demand, intake.counters.granted) == (0, 0)


@pytest.mark.rule("RA-13")
def test_request_one_restores_demand_after_idle_release(receiver: Any, create_intake: IntakeFactory) -> None:
    """Otherwise a listener would never get a message that arrives after the idle release."""
    intake = create_intake(window=0)
    intake.start()
    intake.request_one()
    receiver.put()
    assert intake.release_idle(None) == 1
    intake.request_one()
    receiver.put()
    assert bodies(intake.check_out(5)) == ["2"]


def test_provider_that_cannot_drain_keeps_its_demand(receiver: Any, create_intake: IntakeFactory) -> None:
    receiver.can_drain = False
    intake = create_intake(window=3)
    intake.start()
    assert not intake.drain(None)
    assert intake.counters.granted == 3


@pytest.mark.rule("IF-40")
def test_interrupted_request_leaves_demand_unknown_until_drain(receiver: Any, create_intake: IntakeFactory) -> None:
    """After the interrupt, the outstanding demand is unknown. A drain resets it, and the intake requests the window once."""
    intake = create_intake(window=3)
    request = receiver.request

    def interrupted_request(count: int) -> None:
        receiver.request = request
        raise KeyboardInterrupt

    receiver.request = interrupted_request
    with pytest.raises(KeyboardInterrupt):
        intake.start()
    assert intake.demand_unknown
    intake.drain(None)
    assert (receiver.demand, intake.counters.granted, intake.demand_unknown) == (3, 3, False)


def test_on_arrival_is_called_only_when_buffer_was_empty(receiver: Any, create_intake: IntakeFactory) -> None:
    wakes: list[int] = []
    intake = create_intake(on_arrival=lambda: wakes.append(1))
    receiver.supply = []
    intake.start()
    for _ in range(3):
        receiver.put()
    assert len(wakes) == 1
    intake.check_out(3)
    receiver.put()
    assert len(wakes) == 2


def test_close_by_broker_drops_kept_messages_and_calls_on_closed(receiver: Any, create_intake: IntakeFactory) -> None:
    errors: list[Exception | None] = []
    intake = create_intake(take_on_arrival=True, on_closed=errors.append)
    intake.start()
    receiver.put()
    receiver.put(persistent=False)
    error = ConnectionLostError("gone")
    intake.closed(error)
    assert (errors, intake.closed_error, intake.ended) == ([error], error, True)
    assert bodies(intake.check_out(3)) == ["2"]
    assert balanced(intake)


@pytest.mark.rule("RA-16")
def test_presettled_message_arriving_after_close_is_reported_discarded(receiver: Any, create_intake: IntakeFactory) -> None:
    """A broker that settles messages as it sends them cannot take them back."""
    discarded: list[tuple[str, Sequence[str | None]]] = []
    intake = create_intake(on_discard=lambda name, ids: discarded.append((name, ids)))
    intake.closed(None)
    late = [receiver.put(), receiver.put()]
    late[0].settled = True
    intake.delivered(late)
    assert discarded == [("unread", ["ID:1"])]
    assert receiver.settled == [(["2"], "release")]


@pytest.mark.rule("RA-9")
def test_withdrawn_demand_is_replaced_by_what_fits(receiver: Any, create_intake: IntakeFactory) -> None:
    """The consumer may have emptied the buffer during the withdrawal, and then nothing else would request a message."""
    intake = create_intake(window=1000, window_bytes=100_000)
    intake.start()
    receiver.put(size=50)
    intake.check_out(1)
    for _ in range(6):
        receiver.put(size=25_000)
    assert bodies(intake.check_out(10)) == ["2", "3", "4", "5"]


@pytest.mark.rule("RA-26")
def test_expired_message_for_the_owner_to_dead_letter_is_counted_once(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake()
    intake.dead_letters_expired = True
    receiver.expire = list  # the broker takes none back
    intake.start()
    receiver.put(expires_at=1.0)
    assert bodies(intake.check_out(1)) == ["1"]
    assert balanced(intake)


def test_late_message_of_lost_connection_is_not_buffered_beside_its_redelivery(receiver: Any) -> None:
    kind = type(receiver)
    old, new = kind(), kind()

    class Reconnecting(kind):  # type: ignore[misc, valid-type]
        present: Any = old

    reconnecting = Reconnecting()
    intake = old.sink = new.sink = Intake(window=5, clock=ManualClock(), on_arrival=lambda: None)
    intake.attach(reconnecting)
    intake.start()
    reconnecting.present = new
    intake.renewed()
    old.put()
    redelivered = new.put()
    assert intake.check_out(5) == [redelivered]


@pytest.mark.parametrize("is_suspended", [False, True])
def test_new_connection_is_suspended_only_if_the_old_one_was(receiver: Any, is_suspended: bool) -> None:
    kind = type(receiver)

    class Reconnecting(kind):  # type: ignore[misc, valid-type]
        present: Any = kind()

    reconnecting = Reconnecting()
    intake = Intake(window=5, clock=ManualClock(), on_arrival=lambda: None)
    intake.attach(reconnecting)
    intake.set_suspended(is_suspended)
    changes: list[bool] = []
    receiver.set_suspended = changes.append
    reconnecting.present = receiver
    intake.renewed()
    assert any(changes) == is_suspended


@pytest.mark.rule("RA-13")
def test_ended_demand_fetches_nothing_from_provider_that_cannot_drain(receiver: Any, create_intake: IntakeFactory) -> None:
    receiver.can_drain = False
    intake = create_intake()
    intake.start()
    intake.end_demand(None)
    receiver.put()
    assert (intake.buffered, intake.counters.granted) == (0, 0)
