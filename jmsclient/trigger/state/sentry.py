"""Gives each handler call its own Sentry scope, and reports a failed message in that scope.

Sentry is never imported here. It is used only if the application has imported and initialized it.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import copy_context
from typing import Any, Generic, Protocol, TypeVar

from jmsclient.errors import MessageFormatError
from jmsclient.trigger.state.call_record import CallRecord
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem


class _HandlerJob(Protocol):
    call: CallRecord

    @property
    def items(self) -> Sequence[WorkItem]: ...


J = TypeVar("J", bound=_HandlerJob | ResolverCall)


def active_sentry() -> Any:
    """Return the module `sentry_sdk` if the application has initialized it, otherwise None."""
    if "sentry_sdk" not in sys.modules:
        return None
    sentry = sys.modules["sentry_sdk"]
    # The function is missing before version 2, and while another thread is importing the module.
    return sentry if hasattr(sentry, "is_initialized") and sentry.is_initialized() else None


class SentryScope(Generic[J]):
    """Runs each handler or resolver call in a new isolation scope. It wraps the middleware, whose tags belong to the call too."""

    def __init__(
        self, sentry: Any, trigger: str, execute: Callable[[J], None], execute_async: Callable[[J], Awaitable[None]]
    ) -> None:
        self._sentry = sentry
        self._trigger = trigger
        self._execute = execute
        self._execute_async = execute_async

    def execute(self, job: J) -> None:
        with self._scope(job):
            self._execute(job)

    async def execute_async(self, job: J) -> None:
        with self._scope(job):
            await self._execute_async(job)

    @contextmanager
    def _scope(self, job: _HandlerJob | ResolverCall) -> Iterator[None]:
        with self._sentry.isolation_scope() as scope:
            _begin(scope, self._trigger)
            items = (job.item,) if isinstance(job, ResolverCall) else job.items
            if len(items) == 1:
                _tag_message(scope, items[0])
            _keep_context(job)  # now, because a call that times out is reported while it is still running
            yield


class ContextKeeper(Generic[J]):
    """Keeps the context in which a handler has ended. It runs inside the middleware, which may have opened further scopes."""

    def __init__(self, execute: Callable[[J], None], execute_async: Callable[[J], Awaitable[None]]) -> None:
        self._execute = execute
        self._execute_async = execute_async

    def execute(self, job: J) -> None:
        self._execute(job)
        _keep_context(job)

    async def execute_async(self, job: J) -> None:
        await self._execute_async(job)
        _keep_context(job)


def report_failure(trigger: str, item: WorkItem, error: BaseException, log: Callable[[], None] = lambda: None) -> None:
    """Call `log`, and send the error to Sentry if it is active. Both happen in the scope of the message's latest call.

    Sentry's logging integration may turn the log record into an event too. Sentry then drops the second event for the same
    exception, as it does if the handler has captured it, or if it is the error of a whole batch.
    """
    if (sentry := active_sentry()) is None:
        log()
        return
    context = item.call.context

    def report() -> None:
        with sentry.isolation_scope() as scope:
            if context is None:  # no handler has run
                _begin(scope, trigger)
            _tag_message(scope, item)
            log()
            sentry.capture_exception(error)

    (copy_context() if context is None else context).run(report)


def _begin(scope: Any, trigger: str) -> None:
    """Start a message's own breadcrumbs and trace. The tags that the application set at its start remain."""
    scope.clear_breadcrumbs()
    scope.set_new_propagation_context()
    scope.set_tag("jmsclient.trigger", trigger)


def _tag_message(scope: Any, item: WorkItem) -> None:
    scope.set_tag("jmsclient.attempt", str(item.attempt))
    with suppress(MessageFormatError):
        scope.set_tag("jmsclient.message_id", item.message.message_id or "(no id)")


def _keep_context(job: _HandlerJob | ResolverCall) -> None:
    if not isinstance(job, ResolverCall):
        job.call.context = copy_context()
