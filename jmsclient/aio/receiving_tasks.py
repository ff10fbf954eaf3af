"""The tasks that receive from one consumer, and what becomes of their messages when they end or the consumer does.

A thread that stops receiving is noticed after `idle_timeout`; a task says when it ends, and how. Neither a task nor a timer keeps
the consumer alive through this module (RA-25). Rules IF-39, IF-42. For the loop's thread.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from typing import Any

from jmsclient.aio.polled import LoopSlot, PolledReader
from jmsclient.aio.session_state import SessionState, task_failed
from jmsclient.aio.waiters import Waiters

RELEASE_DELAY = 0.5
"""Seconds that a consumer keeps its buffer for the next task, after one has ended or its receive was cancelled."""


def _weak_callback(method: Callable[[Any], None]) -> Callable[[Any], None]:
    """A callback that does nothing once the object of `method` is forgotten."""
    reference = weakref.WeakMethod(method)

    def callback(argument: Any) -> None:
        if (bound_method := reference()) is not None:
            bound_method(argument)

    return callback


class ReceivingTasks:
    """See the module. Without `release_when_idle`, the application wants its buffer kept however long nobody receives."""

    def __init__(self, reader: PolledReader, session: SessionState, waiters: Waiters, *, release_when_idle: bool) -> None:
        self._reader = reader
        self._session = session
        self._waiters = waiters
        self._release_when_idle = release_when_idle
        self._task_done_callback = _weak_callback(self._on_task_done)
        self._timer_callback = _weak_callback(self._release_if_idle)
        self._timer: asyncio.TimerHandle | None = None

    def current(self) -> asyncio.Task[Any]:
        """The task that calls, which is watched from now on."""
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

    def loop_interrupted(self, slot: LoopSlot) -> None:
        """A cancellation has left a loop, whose task may live on: its message comes again."""
        if slot.interrupted:
            self._reader.settle_slot(slot)
            self.schedule_release()

    def schedule_release(self) -> None:
        """A task receives no more: unless another one does soon, others are to have what the consumer holds."""
        if self._timer is not None:
            self._timer.cancel()
        if self._release_when_idle:
            delivered = self._reader.feed.intake.buffer.delivered
            self._timer = self._session.calls.loop.call_later(RELEASE_DELAY, self._timer_callback, delivered)

    def _release_if_idle(self, delivered: int) -> None:
        intake = self._reader.feed.intake
        if intake.buffer.delivered == delivered and intake.holds_messages:
            # Where a release counts as a delivery, a task for each message would soon have the others dead-lettered unseen.
            self._waiters.withdraw(release=self._session.core.context.capabilities.release_without_count)

    def close(self, *, failed: bool) -> None:
        """The consumer begins to close, where `failed` because of an exception: settle what is in hand, but for the messages that
        the loops of other tasks still work on."""
        reader, closing_task = self._reader, asyncio.current_task()
        reader.feed.mark_closing()
        for task, slot in tuple(reader.slots.items()):
            if slot.arrival is not None and slot.looping and task is not closing_task and not task.done():
                reader.leave_to_session(slot)
                continue
            reader.settle_slot(slot, failed=failed or (task.done() and task_failed(task)))
            task.remove_done_callback(self._task_done_callback)
            del reader.slots[task]
