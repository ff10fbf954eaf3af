"""What the tasks of one session have in common: the order of its calls, whose transaction is open, and who waits for messages.

The synchronous session serves one thread at a time. So its calls are made one after the other, and while one of them moves
messages (commit, rollback, recover), the loop hands over and acknowledges none. This module must not know consumers or producers.
Rules IF-41, IF-43, IF-44. For the loop's thread.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, TypeVar

from jmsclient.aio.batches import Batcher, SharedCall
from jmsclient.aio.calls import ProviderCalls, resolve
from jmsclient.aio.driver import LoopWakeup
from jmsclient.aio.sending import Sending
from jmsclient.aio.shutdown import OrderlyClose
from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.destination import Destination
from jmsclient.errors import IllegalStateError
from jmsclient.jms.core.context import Context
from jmsclient.jms.core.session_core import SessionCore
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.message import Message

T = TypeVar("T")


async def wait_for_connection(context: Context, calls: ProviderCalls) -> None:
    """Wait for the end of an outage before something is opened, for the opening takes a thread and the wait takes none."""
    await calls.run_steps(as_steps(context.transport.ready, context.clock.deadline(context.request_timeout)))


class ClosableConsumer(Protocol):
    """What has to be settled on the loop before a session is closed."""

    def close(self, *, failed: bool) -> None: ...


class SessionState:
    """See the module. `send_calls` have their own pool: where sends do take a thread, they may wait for room that others make."""

    def __init__(self, core: SessionCore, calls: ProviderCalls, send_calls: ProviderCalls) -> None:
        self.core = core
        self.calls = calls
        self.send_calls = send_calls
        self.ordered = calls.create_ordered()
        self.wakeup = core.resources.wakeup.listening = LoopWakeup(calls.loop)
        self.consumers: weakref.WeakSet[ClosableConsumer] = weakref.WeakSet()
        self.producers: weakref.WeakSet[ProducerCore] = weakref.WeakSet()
        self.send_batchers: set[Batcher[Sending]] = set()
        """The sends that are gathered or under way, by producer and destination."""
        self.pauses: set[asyncio.Future[None]] = set()
        """The calls that move messages and have not ended."""
        self.owner: asyncio.Task[Any] | None = None
        """TRANSACTED: the task that has sent or received in the open transaction."""
        self._unconfirmed: dict[Sending, asyncio.Future[Any]] = {}  # and where the application would find the error of each
        self._resumed = asyncio.Event()
        self._confirm_call = SharedCall(calls.create_ordered(), core.acknowledger.confirm)

    async def call(self, call: Callable[[], T]) -> T:
        """Make a call of the synchronous session that needs a link, after those that were begun before."""
        self.core.guard.check_open()
        await wait_for_connection(self.core.context, self.calls)
        return await self.ordered.run(call)

    def open_producer(self, destination: str | Destination | None, **settings: Any) -> ProducerCore:
        """Create a producer. This never blocks, because a producer contacts the broker only at its first send."""
        return ProducerCore(self.core, destination, **settings)

    def run_paused(self, steps: WaitSteps[None]) -> asyncio.Future[None]:
        """Begin a call that moves messages."""
        self.calls.check_loop()
        future = self.calls.loop.create_future()
        self.pauses.add(future)
        self._resumed.clear()
        self.ordered.start(steps, partial(self._resume, future))
        return future

    def _resume(self, future: asyncio.Future[None], _: None, error: Exception | None) -> None:
        self.pauses.remove(future)
        resolve(future, None, error)
        if not self.pauses:
            self._resumed.set()
            self.wakeup.wake()

    async def wait_until_resumed(self) -> None:
        """Wait until no call moves messages."""
        while self.pauses:
            await self._resumed.wait()

    async def acknowledge(self, message: Message | None) -> None:
        """What `message.acknowledge()` does, or (None) `session.acknowledge()`."""
        self.calls.check_loop()
        await self.wait_until_resumed()
        if self.core.acknowledger.accept(None if message is None else message.arrival):
            await self._confirm_call.run()

    def enlist(self, sending: Sending) -> None:
        """TRANSACTED: remember a send until it is confirmed, or the transaction ends."""
        self._unconfirmed[sending] = sending
        sending._on_task = self._follow_task
        sending.add_done_callback(lambda _: self._unconfirmed.pop(sending, None) if sending._error is None else None)

    def _follow_task(self, sending: Sending) -> None:
        """`create_task(producer.send(…))` retrieves the error of the send, but the application may never look at that task."""
        if sending in self._unconfirmed:
            self._unconfirmed[sending] = asyncio.current_task() or sending

    def begin_sends(self) -> list[Sending]:
        """The transaction ends: have what is gathered go out before the calls that are begun later. Returns the sends whose outcome
        the application does not know."""
        for batcher in tuple(self.send_batchers):
            batcher.start_batch()
        unconfirmed, self._unconfirmed = self._unconfirmed, {}
        return [sending for sending, outcome in unconfirmed.items() if _is_unobserved(outcome)]

    def check_owner(self, task: asyncio.Task[Any] | None, *, for_rollback: bool = False) -> None:
        """Raise IllegalStateError where the open transaction is another task's. That of a task which has ended well passes on; that
        of one which was cancelled or has raised may be half done, and is only for `for_rollback` (IF-43)."""
        owner = self.owner
        if owner is None or owner is task:
            return
        if not owner.done():
            raise IllegalStateError(
                f"this session's open transaction belongs to task {owner.get_name()!r}; create one TRANSACTED session per task"
            )
        if task_failed(owner) and not for_rollback:
            raise IllegalStateError(
                f"task {owner.get_name()!r} was cancelled or raised in the middle of this session's transaction; call rollback()"
            )

    def begin_close(self, closing: OrderlyClose, *, failed: bool) -> None:
        """Take and hand over no more, and have the close wait for what was begun. `failed`: an exception leaves an `async with`."""
        for consumer in tuple(self.consumers):
            consumer.close(failed=failed)
        for producer in self.producers:
            producer.closing = True
        closing.wait_for_batches([*self.send_batchers, self._confirm_call])
        closing.wait_for_call(self.ordered.last_completion, awaited=not all(future.done() for future in self.pauses))


def _is_unobserved(future: asyncio.Future[Any]) -> bool:
    """Whether a future is pending, or has an error that nobody has retrieved; asyncio has no public way to ask for that."""
    return not future.done() or future._log_traceback


def task_failed(task: asyncio.Task[Any]) -> bool:
    """Whether a task that is done was cancelled or has raised. Only one that raised has a stack; to ask for its `exception()` would
    keep asyncio from logging an error that nobody else retrieves."""
    return task.cancelled() or bool(task.get_stack(limit=1))
