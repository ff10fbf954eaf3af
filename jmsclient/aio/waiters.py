"""The tasks that wait for the messages of one consumer, first come first served, and the demand that is there for them.

A task is only ever woken to look: it takes its message itself, after its last `await`. So a cancellation finds the message still at
the head of the buffer, and there is nothing to undo but the demand. No thread waits for a message. This module must not know what
becomes of one that was handed over. Rules RA-13, IF-4, IF-17, IF-18, IF-42. For the loop's thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any

from jmsclient.aio.message import Message
from jmsclient.aio.polled import PolledReader
from jmsclient.aio.session_state import SessionState
from jmsclient.concurrency.waits import WaitSteps
from jmsclient.events import emit
from jmsclient.jms.receiving.consumer_core import ConsumerCore
from jmsclient.jms.receiving.consumer_demand import DRAIN_TIME
from jmsclient.jms.receiving.consumer_feed import SKIP_TIME

TURN_TIME = 0.005
"""Seconds for which a task takes messages from a full buffer before the loop's other tasks get a turn, as threads do."""
TURN = 64
"""Messages between two looks at the clock."""


class WaitingReceive:
    """One receive that waits; `deadline` is monotonic."""

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self.over = False
        """The provider was asked after the deadline, and had nothing."""
        self.error: Exception | None = None
        """What a call raised that was made for this receive."""
        self._woken: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def sleep(self, seconds: float = inf) -> None:
        """Wait until somebody wakes this receive, or for so long."""
        loop = asyncio.get_running_loop()
        self._woken = loop.create_future()
        timer = None if seconds == inf else loop.call_later(seconds, self.wake)
        try:
            await self._woken
        finally:
            if timer is not None:
                timer.cancel()


class Waiters:
    """See the module."""

    def __init__(self, consumer: ConsumerCore, reader: PolledReader, session: SessionState) -> None:
        self.turn = TURN
        """How many messages may be polled for without `wait`; 0 while others wait, or a call for the consumer is under way."""
        self._consumer = consumer
        self._reader = reader
        self._session = session
        self._waiters: dict[WaitingReceive, None] = {}
        self._calling = False
        self._release_due: bool | None = None  # a withdrawal waits for the call under way
        self._called_at = -inf
        self._turn_ends = -inf

    def extend_turn(self) -> int:
        """`turn` is used up: allow more, unless the task has had its time or has to wait; returns `turn`."""
        if not (self._waiters or self._calling) and monotonic() < self._turn_ends:
            self.turn = TURN
        return self.turn

    async def wait(self, poll: Callable[[], Message | None], timeout: float | None) -> Message | None:
        """Wait until `poll` gives a message; None after `timeout` seconds, or when the consumer is closed."""
        self._session.calls.check_loop()
        timeout = self._reader.feed.demand.wait_time(timeout)
        waiter = WaitingReceive(inf if timeout is None else monotonic() + timeout)
        had_its_turn = not self.turn
        self._enter(waiter)  # before the first look: what happens after that wakes somebody
        try:
            if had_its_turn:
                await asyncio.sleep(0)
            return await self._next(waiter, poll)
        except asyncio.CancelledError:
            self._session.calls.loop.call_soon(self.withdraw, not self._consumer.intake.buffer.window)
            raise
        finally:
            self._leave(waiter)

    async def _next(self, waiter: WaitingReceive, poll: Callable[[], Message | None]) -> Message | None:
        reader = self._reader
        while True:
            if waiter.error is not None:
                raise waiter.error
            if not reader.ready and (not reader.more_may_come() or waiter.over):
                return None
            if self._session.pauses:
                await self._session.resumed()
            elif self._calling:
                await waiter.sleep()
            elif not reader.ready:
                await self._ask(waiter)
            elif (message := poll()) is not None:
                return message
            elif (head := reader.feed.recorder.unannounced()) is not None:
                self._call(reader.feed.recorder.announce(head), [waiter])
            elif monotonic() > waiter.deadline + SKIP_TIME:  # all that comes has expired
                return None
            else:
                await asyncio.sleep(0)

    async def _ask(self, waiter: WaitingReceive) -> None:
        """Ask for messages and wait for a change; past the deadline, have the provider say whether it has any (IF-18)."""
        reader, now, started = self._reader, monotonic(), self._session.core.context.started
        unsure = started and self._consumer.intake.demand_unknown
        if unsure and now >= self._called_at + DRAIN_TIME:
            self._call(reader.withdraw(release=False), [waiter])
            return
        reader.request()
        if reader.ready:
            return
        if now < waiter.deadline:
            await waiter.sleep(min(waiter.deadline - now, DRAIN_TIME if unsure else inf))
        elif started:
            self._call(reader.drain(), [one for one in self._waiters if one.deadline <= now])
        else:
            waiter.over = True

    def withdraw(self, release: bool) -> None:
        """Take the demand back, and with `release` what is kept, unless a task waits (IF-4)."""
        if self._waiters or self._consumer.intake.ended:
            return
        if self._calling:
            self._release_due = release or bool(self._release_due)
        else:
            self._call(self._reader.withdraw(release=release), [])

    def _call(self, steps: WaitSteps[bool | None], for_whom: list[WaitingReceive]) -> None:
        """Begin a call during which nobody asks or polls. Where it returns True, the time of those it was made for is over."""
        self._calling, self.turn = True, 0
        self._session.calls.start(steps, partial(self._called, for_whom))

    def _called(self, for_whom: list[WaitingReceive], over: Any, error: Exception | None) -> None:
        self._calling, self._called_at = False, monotonic()
        for waiter in for_whom:
            waiter.over, waiter.error = bool(over), error
        if error is not None and not for_whom and not self._consumer.intake.ended:
            emit("consumer", "drain_failed", f"{self._consumer!r}: {error}", level=logging.WARNING)
        for waiter in self._waiters:  # each sets its timer again
            waiter.wake()
        release, self._release_due = self._release_due, None
        if release is not None:
            self.withdraw(release)

    def _enter(self, waiter: WaitingReceive) -> None:
        self._waiters[waiter] = None
        self._reader.awaited, self.turn = True, 0
        self._session.wakeup.listeners.add(self._wake_first)

    def _leave(self, waiter: WaitingReceive) -> None:
        del self._waiters[waiter]
        if self._waiters:
            self._wake_first()  # for the next message, to ask for one, or in the place of a task that was woken and cancelled
        else:
            self._reader.awaited, self.turn = False, 0 if self._calling else TURN
            self._turn_ends = monotonic() + TURN_TIME
            self._session.wakeup.listeners.discard(self._wake_first)

    def _wake_first(self) -> None:
        if not self._reader.expecting:
            next(iter(self._waiters)).wake()
