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
from jmsclient.trigger.execution.handler_session import BY_TRIGGER, NOT_LENT, SessionLoan
from jmsclient.trigger.execution.transaction import HandlerTransaction
from jmsclient.trigger.state.work_item import WorkItem

T = TypeVar("T")


class LentSessionState(SessionState):
    """The open transaction belongs to the handler that runs, and to all the tasks that this handler has begun."""

    def __init__(self, loan: SessionLoan, calls: ProviderCalls) -> None:
        super().__init__(loan.core, calls, calls)
        self.loan = loan
        self.lent = False

    def open_producer(self, destination: str | Destination | None, **settings: Any) -> ProducerCore:
        return self.loan.open_producer(destination, **settings)

    def check_owner(self, task: asyncio.Task[Any] | None = None, *, for_rollback: bool = False) -> None:
        if not self.lent:
            raise IllegalStateError(NOT_LENT)
        self.core.guard.check_owner(get_ident())

    async def call(self, call: Callable[[], T]) -> T:
        self.check_owner()
        return await super().call(call)


class AsyncHandlerSession(Session):
    """What a handler is given by the annotation `aio.Session`; see `HandlerSession`."""

    def __init__(self, state: LentSessionState) -> None:
        super().__init__(state)
        self._lent = state

    async def commit(self) -> None:
        """Raises IllegalStateError: the trigger commits."""
        raise IllegalStateError(f"commit: {BY_TRIGGER}")

    async def rollback(self) -> None:
        """Have everything undone when the handler has returned, and its message delivered again."""
        self._lent.check_owner()
        self._lent.loan.request_rollback()

    async def _close(self, timeout: Timeout, *, failed: bool) -> None:
        raise IllegalStateError(f"close: {BY_TRIGGER}")


class AsyncHandlerTransaction(HandlerTransaction):
    """See the module. `lend` and `returned` are called on the handler's loop, `commit` and `failed` off it."""

    _state: LentSessionState | None = None
    _unanswered: Sequence[Sending] = ()

    def lend(self, *, to_one_thread: bool) -> AsyncHandlerSession:
        super().lend(to_one_thread=to_one_thread)
        if self._state is None:  # only now is the loop known
            calls = ProviderCalls(ThreadPool("jmsclient-aio-call"))
            self._state = LentSessionState(self.loan, calls)
        self._state.lent = True
        return AsyncHandlerSession(self._state)

    def returned(self) -> None:
        assert self._state is not None
        self._state.lent = False
        self._unanswered = self._state.begin_sends()

    def waits(self) -> bool:
        """Once the handler has ended, its call waits only for the sends that it left under way."""
        return self._state is not None and not self._state.lent

    def wait_for_sends(self) -> None:
        state = self._state  # each call has a time limit of its own, for as long as its loop runs
        while state is not None and not state.ordered.last_completion.done() and state.calls.loop.is_running():
            concurrent.futures.wait([state.ordered.last_completion], timeout=1.0)

    def commit(self, works: Sequence[WorkItem]) -> None:
        """A send that fails after the handler has returned counts as if the handler had raised its error."""
        self.wait_for_sends()
        for sending in self._unanswered:
            if sending.fate is not SendFate.CONFIRMED and not self.loan.rollback_requested:
                raise sending._error or IllegalStateError("a send of this transaction was not confirmed")
        super().commit(works)

    def failed(self, error: BaseException) -> None:
        self.wait_for_sends()
        super().failed(error)
