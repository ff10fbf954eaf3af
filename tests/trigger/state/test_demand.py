"""A lane fetches only while no reason to pause is left."""

from __future__ import annotations

from itertools import permutations
from unittest.mock import Mock

from jmsclient.buffer.intake import Intake
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.trigger.state.demand import Demand, Pause


def create_demand() -> tuple[Demand, Intake, Mock]:
    receiver = Mock()
    receiver.present = receiver
    intake = Intake(window=4, clock=SYSTEM_CLOCK, on_arrival=lambda: None)
    intake.attach(receiver)
    return Demand("orders", SYSTEM_CLOCK, intake), intake, receiver


def test_fetching_resumes_with_the_last_reason() -> None:
    for first, last in permutations(Pause, 2):
        demand, intake, receiver = create_demand()
        for reason in (first, last, last):
            demand.pause(reason)
        intake.start()
        demand.resume(first)
        demand.resume(first)
        receiver.request.assert_not_called()
        demand.resume(last)
        receiver.request.assert_called_once_with(4)


def test_resume_does_not_start_a_lane() -> None:
    demand, _, receiver = create_demand()
    demand.resume(Pause.TRANSACTION)
    receiver.request.assert_not_called()
    assert not demand.is_active
