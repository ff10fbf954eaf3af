"""Orders a close after earlier calls, such as sends and commits, and limits the wait for them (RA-19, IF-44)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from jmsclient.aio.batches import Batcher
from jmsclient.aio.calls import CallCompletion, ProviderCalls, resolve
from jmsclient.clock import SYSTEM_CLOCK, earlier
from jmsclient.concurrency.waits import as_steps
from jmsclient.jms.core.closing import CloseLimit, Timeout

CLOSE_GRACE = 1.0
"""Seconds that a close waits for calls whose tasks were cancelled."""


class OrderlyClose:
    """Runs one close after earlier calls have finished.

    The constructor raises ValueError for an invalid `timeout`, and IllegalStateError on another loop.
    """

    def __init__(self, calls: ProviderCalls, timeout: Timeout) -> None:
        calls.check_loop()
        self._calls = calls
        self._limit = CloseLimit(SYSTEM_CLOCK, timeout)
        self._completions: list[CallCompletion] = []
        self._awaited = False

    def wait_for_call(self, completion: CallCompletion, *, awaited: bool) -> None:
        """Make the close wait for a call.

        The wait lasts up to the close's timeout if a task awaits the call, and otherwise up to `CLOSE_GRACE`.
        """
        if not completion.done():
            self._completions.append(completion)
            self._awaited |= awaited

    def wait_for_batches(self, batchers: Iterable[Batcher[Any]]) -> None:
        """Start the queued batches, and make the close wait for them."""
        for batcher in tuple(batchers):
            batcher.start_batch()
            self.wait_for_call(batcher.calls.last_completion, awaited=bool(batcher.pending_futures))

    def run(self, close: Callable[[Timeout], None]) -> asyncio.Future[None]:
        """Call `close` with the remaining timeout, once the earlier calls have finished.

        Cancelling the returned future does not prevent the call.
        """
        calls = self._calls
        closed: asyncio.Future[None] = calls.loop.create_future()
        started = False

        def begin() -> None:
            nonlocal started
            if not started:
                started = True
                calls.start(as_steps(close, self._limit.remaining), partial(resolve, closed))

        def begin_if_ready(_: object = None) -> None:
            if all(completion.done() for completion in self._completions):
                begin()

        deadline = earlier(self._limit.deadline, None if self._awaited else SYSTEM_CLOCK.deadline(CLOSE_GRACE))
        if self._completions and (remaining := SYSTEM_CLOCK.remaining(deadline)) is not None:
            calls.loop.call_later(remaining, begin)
        for completion in self._completions:
            completion.add_done_callback(begin_if_ready)
        begin_if_ready()
        return closed
