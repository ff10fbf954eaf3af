"""Tracks the tasks that receive from one consumer, and settles their messages when a task ends or the consumer closes.

A thread that stops receiving can be detected only after `idle_timeout`, but asyncio reports when and how a task ends. The task and
timer callbacks hold weak references, so they do not keep the consumer alive (RA-25). Use this module only on the loop's thread.
Rules IF-39, IF-42.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from jmsclient.aio.message import Message
from jmsclient.aio.polled import LoopSlot, PolledReader
from jmsclient.aio.session_state import SessionState, task_failed
from jmsclient.aio.waiters import Waiters
from jmsclient.errors import JmsClientError
from jmsclient.jms.receiving.loop_settlement import LoopAcknowledger, closing_after_failure, warn_if_generator_closes

RELEASE_DELAY = 0.5
"""Seconds that a consumer keeps its buffered messages for another task after a task ends or a receive is cancelled."""


def _weak_callback(method: Callable[[Any], None]) -> Callable[[Any], None]:
    """Return a callback that calls `method` through a weak reference, and does nothing once its object is collected."""
    reference = weakref.WeakMethod(method)

    def callback(argument: Any) -> None:
        if (bound_method := reference()) is not None:
            bound_method(argument)

    return callback


class ReceivingTasks:
    """The tasks that receive from one consumer.

    If `release_when_idle` is False, the consumer keeps its buffered messages even while no task receives.
    """

    def __init__(self, reader: PolledReader, session: SessionState, waiters: Waiters, *, release_when_idle: bool) -> None:
        self._reader = reader
        self._session = session
        self._waiters = waiters
        self._release_when_idle = release_when_idle
        self._task_done_callback = _weak_callback(self._on_task_done)
        self._timer_callback = _weak_callback(self._release_if_idle)
        self._timer: asyncio.TimerHandle | None = None
        reader.acknowledge_in_loop = LoopAcknowledger(self._acknowledge_current)

    def current(self) -> asyncio.Task[Any]:
        """Return the calling task, and arrange to settle its message when it ends."""
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("receiving needs an asyncio task: call this inside an `async def` function")
        if task not in self._reader.slots:
            self._session.calls.check_loop()
            self._reader.slots[task] = LoopSlot()
            task.add_done_callback(self._task_done_callback)
        return task

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        slot = self._reader.slots.pop(task, None)
        if slot is not None:
            slot.looping = False
            self._reader.settle_slot(slot, failed=task_failed(task))
            self.schedule_release()

    async def _acknowledge_current(self, message: Message) -> None:
        """Implement `message.acknowledge()` in an AUTO or DUPS_OK loop."""
        reader = self._reader
        arrival = message.arrival
        self._session.calls.check_loop()
        await self._session.wait_until_resumed()
        slot = next((slot for slot in reader.slots.values() if slot.arrival is arrival), None)
        if slot is None or self._session.core.guard.closed:
            return
        needs_confirmation = not arrival.settled
        slot.interrupted = False
        reader.settle_slot(slot)
        reader.feed.flush_acknowledgements()
        if needs_confirmation:
            with suppress(JmsClientError):  # as for every acknowledgement in these modes, a failure only leads to a redelivery
                await self._session.confirm_acknowledgements()

    def loop_interrupted(self, slot: LoopSlot) -> None:
        """Have the slot's message redelivered, because its `async for` loop was interrupted. The task may still be running."""
        if slot.interrupted:
            self._reader.settle_slot(slot)
            self.schedule_release()

    def schedule_release(self) -> None:
        """Release the buffered messages to other consumers after `RELEASE_DELAY`, unless a task receives before then."""
        if self._timer is not None:
            self._timer.cancel()
        if self._release_when_idle:
            delivered = self._reader.feed.intake.buffer.delivered
            self._timer = self._session.calls.loop.call_later(RELEASE_DELAY, self._timer_callback, delivered)

    def _release_if_idle(self, delivered: int) -> None:
        intake = self._reader.feed.intake
        if intake.buffer.delivered == delivered and intake.holds_messages:
            # Release only if the broker does not count that as a delivery. Otherwise, an application that starts one task per
            # message would soon get the buffered messages dead-lettered without ever seeing them.
            self._waiters.withdraw(release=self._session.core.context.capabilities.release_without_count)

    def close(self, *, failed: bool) -> None:
        """Begin closing the consumer, and settle each task's current message.

        A message that another task's loop is still processing is left to the session. The settled messages are redelivered if an
        exception caused the close: it is leaving an `async with` block (`failed`), or it led to a `finally` or `except` block.
        """
        reader = self._reader
        closing_task = asyncio.current_task()
        reader.feed.mark_closing()
        for task, slot in tuple(reader.slots.items()):
            if slot.arrival is not None and slot.looping and task is not closing_task and not task.done():
                reader.leave_to_session(slot)
                continue
            raised = task_failed(task) if task.done() else closing_after_failure(slot.handled)
            if (failed or raised) and slot.arrival is not None and not slot.arrival.settled:
                warn_if_generator_closes()
            reader.settle_slot(slot, failed=failed or raised)
            task.remove_done_callback(self._task_done_callback)
            del reader.slots[task]
