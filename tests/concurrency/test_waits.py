"""A call that waits, written once: on a thread, and as steps."""

from __future__ import annotations

from functools import wraps

import pytest

from jmsclient.clock import SystemBell
from jmsclient.concurrency.waits import Rung, WaitSteps, later, wait_here, waits


class Door:
    def __init__(self) -> None:
        self.bell = SystemBell()
        self.struck_by: BaseException | None = None

    @waits
    def rung(self, timeout: float) -> WaitSteps[bool]:
        try:
            return (yield Rung(self, timeout))
        except BaseException as error:
            self.struck_by = error
            raise


def test_called_it_waits_here_and_later_it_gives_its_steps() -> None:
    door = Door()
    door.bell.ring()
    assert next(later(door.rung, 7.0)).timeout == 7.0
    assert (door.rung(0), door.rung(0)) == (True, False)


@pytest.mark.rule("IF-40")
def test_what_strikes_a_wait_is_raised_in_the_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    def strike(_: Rung) -> bool:
        raise KeyboardInterrupt

    monkeypatch.setattr(Rung, "__call__", strike)
    door = Door()
    with pytest.raises(KeyboardInterrupt) as raised:
        door.rung(1.0)
    assert door.struck_by is raised.value


def test_a_method_that_wraps_one_with_steps_is_not_passed_over() -> None:
    class Wrapped(Door):
        @wraps(Door.rung)
        def rung(self, timeout: float) -> str:
            return "wrapped"

    assert wait_here(later(Wrapped().rung, 0)) == "wrapped"
