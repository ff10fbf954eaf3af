"""Waits for a condition that another thread or process makes true."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from jmsclient.testing import ManualClock

T = TypeVar("T")

TIMEOUT = 30.0
"""Seconds to allow for one step of a test, such as a receive, on a busy machine."""


def wait_until(condition: Callable[[], T], timeout: float = 2 * TIMEOUT, *, message: str | Callable[[], object] = "") -> T:
    """Return the first true result of `condition`, or fail the test with `message` after `timeout` seconds."""
    delays = _poll_delays(timeout, message)
    while not (result := condition()):
        time.sleep(next(delays))
    return result


async def async_wait_until(
    condition: Callable[[], T], timeout: float = 2 * TIMEOUT, *, message: str | Callable[[], object] = ""
) -> T:
    """Like `wait_until`, without blocking the event loop."""
    delays = _poll_delays(timeout, message)
    while not (result := condition()):
        await asyncio.sleep(next(delays))
    return result


def run_while_ticking(clock: ManualClock, call: Callable[[], T]) -> T:
    """Return the result of a call that waits briefly on `clock`, or raise its error.

    The clock advances by a millisecond per poll, so the test fails if the call waits for more than about three seconds on it.
    """
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(call())
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    wait_until(lambda: result.done() or clock.advance(0.001), message="The call still waits.")
    return result.result()


def _poll_delays(timeout: float, message: str | Callable[[], object]) -> Iterator[float]:
    """Yield delays that grow from 2 to 20 ms, so that a long wait takes little CPU time."""
    started = time.monotonic()
    while (elapsed := time.monotonic() - started) < timeout:
        yield min(0.002 + elapsed / 50, 0.02)
    raise AssertionError(f"the condition is still false after {timeout:g} s. {message() if callable(message) else message}")
