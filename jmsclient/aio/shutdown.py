"""Orders a close after earlier calls, such as sends and commits, and limits the wait for them (RA-19, IF-44)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from jmsclient.aio.batches import Batches
from jmsclient.aio.calls import CallEnd, ProviderCalls, resolve
from jmsclient.clock import SYSTEM_CLOCK, earlier
from jmsclient.concurrency.waits import as_steps
from jmsclient.jms.core.closing import CloseLimit, Timeout

CLOSE_GRACE = 1.0
"""Seconds that a close waits for calls whose tasks were cancelled."""


class OrderlyClose:
    """One close. Raises ValueError for what is no `timeout`, and IllegalStateError on another loop."""

    def __init__(self, calls: ProviderCalls, timeout: Timeout) -> None:
        calls.check_loop()
        self._calls = calls
        self._limit = CloseLimit(SYSTEM_CLOCK, timeout)
        self._ends: list[CallEnd] = []
        self._awaited = False

    def after(self, end: CallEnd, *, awaited: bool) -> None:
        """Wait for a call first: within the close's timeout where a task awaits it, otherwise for CLOSE_GRACE."""
        if not end.done():
            self._ends.append(end)
            self._awaited |= awaited

    def after_batches(self, all_batches: Iterable[Batches[Any]]) -> None:
        """Have what is gathered go out, and wait for it first."""
        for batches in tuple(all_batches):
            batches.begin()
            self.after(batches.calls.last, awaited=bool(batches.awaited))

    def then(self, close: Callable[[Timeout], None]) -> asyncio.Future[None]:
        """Have `close` called with the time that is left, whether or not the future is cancelled meanwhile."""
        calls = self._calls
        closed: asyncio.Future[None] = calls.loop.create_future()
        begun = False

        def begin() -> None:
            nonlocal begun
            if not begun:
                begun = True
                calls.start(as_steps(close, self._limit.left), partial(resolve, closed))

        def look(_: object = None) -> None:
            if all(end.done() for end in self._ends):
                begin()

        deadline = earlier(self._limit.deadline, None if self._awaited else SYSTEM_CLOCK.deadline(CLOSE_GRACE))
        if self._ends and (left := SYSTEM_CLOCK.remaining(deadline)) is not None:
            calls.loop.call_later(left, begin)
        for end in self._ends:
            end.add_done_callback(look)
        look()
        return closed
