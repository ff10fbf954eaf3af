"""Idle release and purge of the intake (RA-11, RA-13, RA-26, IF-17, IF-18)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsclient.buffer.intake import Intake
from jmsclient.errors import RequestTimeoutError
from jmsclient.testing import ManualClock

IntakeFactory = Callable[..., Intake]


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


@pytest.mark.rule("RA-13")
def test_idle_release_withdraws_demand_until_next_request(receiver: Any, create_intake: IntakeFactory) -> None:
    wakes: list[int] = []
    intake = create_intake(window=4, on_arrival=lambda: wakes.append(1))
    intake.start()
    receiver.put()
    receiver.put()
    wakes.clear()
    assert intake.release_idle(None) == 2
    assert (receiver.demand, receiver.drains, intake.counters.granted, intake.buffered, len(wakes)) == (0, 1, 0, 0, 1)
    intake.top_up()
    assert receiver.demand == 0
    assert intake.release_idle(None) is None
    intake.request_window()
    assert (receiver.demand, intake.idle, balanced(intake)) == (4, False, True)


@pytest.mark.rule("RA-13")
def test_request_during_drain_is_granted_after_the_drain(receiver: Any, create_intake: IntakeFactory) -> None:
    """Nothing is requested while a drain runs, and no demand is forgotten (IF-17, IF-18)."""
    intake = create_intake(window=4)
    intake.start()
    receiver.put()
    drain = receiver.drain

    def request_during_drain(deadline: float | None) -> None:
        before = list(receiver.requests)
        intake.request_window()
        assert receiver.requests == before
        drain(deadline)

    receiver.drain = request_during_drain
    assert intake.release_idle(None) == 1
    counters = intake.counters
    assert (counters.granted + counters.buffered, receiver.demand, balanced(intake)) == (4, 4, True)


@pytest.mark.rule("RA-13")
def test_idle_release_releases_messages_even_if_drain_fails(receiver: Any, create_intake: IntakeFactory) -> None:
    intake = create_intake(window=4)
    intake.start()
    receiver.put()

    def fail(deadline: float | None) -> None:
        raise RequestTimeoutError("no answer")

    receiver.drain = fail
    with pytest.raises(RequestTimeoutError):
        intake.release_idle(None)
    assert (intake.buffered, intake.counters.released, intake.demand_unknown, balanced(intake)) == (0, 1, True, True)


@pytest.mark.rule("RA-11")
@pytest.mark.parametrize("releasable", [True, False])
def test_purge_discards_taken_and_releases_kept_messages_if_possible(
    receiver: Any, create_intake: IntakeFactory, releasable: bool
) -> None:
    """Taken messages are discarded. A kept message is released if the broker supports that, and otherwise stays buffered."""
    clock = ManualClock()
    intake = create_intake(window=4, take_on_arrival=True, clock=clock)
    intake.start()
    taken, kept = receiver.put(persistent=False), receiver.put()
    clock.advance(10)
    young = receiver.put(persistent=False)
    purged = [(taken, 10.0, False), (kept, 10.0, True)]
    assert intake.purge(5.0, releasable=releasable) == (purged if releasable else purged[:1])
    assert list(intake.queue) == ([young] if releasable else [kept, young])
    assert (intake.counters.purged, intake.counters.released, balanced(intake)) == (2 if releasable else 1, 0, True)
    assert intake.purge(11.0, releasable=releasable) == []
