"""A method decorated with `waits` can run as a blocking call or as a generator of wait steps."""

from __future__ import annotations

from functools import wraps

import pytest

from jmsclient.clock import SystemWakeup
from jmsclient.concurrency.waits import WaitForWakeup, WaitSteps, as_steps, run_blocking, waits


class Waiter:
    def __init__(self) -> None:
        self.wakeup = SystemWakeup()
        self.interrupted_by: BaseException | None = None

    @waits
    def woken(self, timeout: float) -> WaitSteps[bool]:
        try:
            return (yield WaitForWakeup(self, timeout))
        except BaseException as error:
            self.interrupted_by = error
            raise


def test_waiting_method_can_block_or_run_as_a_generator() -> None:
    waiter = Waiter()
    waiter.wakeup.wake()
    assert next(as_steps(waiter.woken, 7.0)).timeout == 7.0
    assert (waiter.woken(0), waiter.woken(0)) == (True, False)


@pytest.mark.rule("IF-40")
def test_interrupt_during_wait_is_raised_inside_the_generator(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(_: WaitForWakeup) -> bool:
        raise KeyboardInterrupt

    monkeypatch.setattr(WaitForWakeup, "__call__", interrupt)
    waiter = Waiter()
    with pytest.raises(KeyboardInterrupt) as raised:
        waiter.woken(1.0)
    assert waiter.interrupted_by is raised.value


def test_as_steps_does_not_bypass_an_overriding_wrapper() -> None:
    class Wrapped(Waiter):
        @wraps(Waiter.woken)
        def woken(self, timeout: float) -> str:
            return "wrapped"

    assert run_blocking(as_steps(Wrapped().woken, 0)) == "wrapped"
