"""The transaction of an `async def` handler that takes an `aio.Session`.

`transaction.py` decides when to commit. This module also waits for sends that are still pending when the handler returns,
because they belong to its transaction.

Rules: TR-62, TR-72.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from _thread import get_ident
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from jmsclient.aio import SendFate, Sending, Session
from jmsclient.aio.calls import ProviderCalls
from jmsclient.aio.session_state import SessionState
from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.destination import Destination
from jmsclient.errors import IllegalStateError
from jmsclient.jms.core.closing import Timeout
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.trigger.execution.handler_session import TRIGGER_COMMITS_HINT, USED_OUTSIDE_HANDLER_TEXT, LaneSession
from jmsclient.trigger.execution.transaction import HandlerTransaction
from jmsclient.trigger.state.work_item import WorkItem

T = TypeVar("T")


class HandlerSessionState(SessionState):
    """The state of a handler's `aio.Session`. The running handler and all tasks that it starts may use the open transaction."""

    def __init__(self, lane_session: LaneSession, calls: ProviderCalls) -> None:
        super().__init__(lane_session.core, calls, calls)
        self.lane_session = lane_session
        self.in_use = False

    def open_producer(self, destination: str | Destination | None, **settings: Any) -> ProducerCore:
        return self.lane_session.open_producer(destination, **settings)

    def check_owner(self, task: asyncio.Task[Any] | None = None, *, for_rollback: bool = False) -> None:
        if not self.in_use:
            raise IllegalStateError(USED_OUTSIDE_HANDLER_TEXT)
        self.core.guard.check_owner(get_ident())

    async def call(self, call: Callable[[], T]) -> T:
        self.check_owner()
        return await super().call(call)


class AsyncHandlerSession(Session):
    """The argument of a handler's `aio.Session` parameter, and the async counterpart of `HandlerSession`."""

    def __init__(self, state: HandlerSessionState) -> None:
        super().__init__(state)
        self._handler_state = state

    async def commit(self) -> None:
        """Raise IllegalStateError, because the trigger commits."""
        raise IllegalStateError(f"commit: {TRIGGER_COMMITS_HINT}")

    async def rollback(self) -> None:
        """Request a rollback and a redelivery of the message, which happen after the handler returns."""
        self._handler_state.check_owner()
        self._handler_state.lane_session.request_rollback()

    async def _close(self, timeout: Timeout, *, failed: bool) -> None:
        raise IllegalStateError(f"close: {TRIGGER_COMMITS_HINT}")


class AsyncHandlerTransaction(HandlerTransaction):
    """A `HandlerTransaction` that also waits for the handler's pending async sends.

    Call `grant_access` and `on_handler_return` on the handler's event loop. Call `commit` and `failed` on another thread, because
    they block.
    """

    _state: HandlerSessionState | None = None
    _pending_sends: Sequence[Sending] = ()

    def grant_access(self, *, current_thread_only: bool) -> AsyncHandlerSession:
        super().grant_access(current_thread_only=current_thread_only)
        if self._state is None:  # create the state on first use, because it needs the running event loop
            calls = ProviderCalls(ThreadPool("jmsclient-aio-call"))
            self._state = HandlerSessionState(self.lane_session, calls)
        self._state.in_use = True
        return AsyncHandlerSession(self._state)

    def on_handler_return(self) -> None:
        assert self._state is not None
        self._state.in_use = False
        self._pending_sends = self._state.begin_sends()

    def is_in_session_call(self) -> bool:
        """Return whether the handler has ended.

        After that, the call only waits for the session's pending sends, which counts as being in a session call.
        """
        return self._state is not None and not self._state.in_use

    def wait_for_sends(self) -> None:
        state = self._state  # no deadline is needed, because each send has its own timeout as long as its event loop runs
        while state is not None and not state.ordered.last_completion.done() and state.calls.loop.is_running():
            concurrent.futures.wait([state.ordered.last_completion], timeout=1.0)

    def commit(self, items: Sequence[WorkItem]) -> None:
        """Wait for pending sends, then commit. Raises the error of a failed send, as if the handler had raised it."""
        self.wait_for_sends()
        for sending in self._pending_sends:
            if sending.fate is not SendFate.CONFIRMED and not self.lane_session.rollback_requested:
                raise sending._error or IllegalStateError("a send of this transaction was not confirmed")
        super().commit(items)

    def failed(self, error: BaseException) -> None:
        self.wait_for_sends()
        super().failed(error)
