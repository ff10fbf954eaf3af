"""Wraps handler calls in a tracing span and a logging context, if either is enabled.

Both use context variables, so they follow the handler into its tasks and into `asyncio.to_thread`.

Rules: TR-74.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

from jmsclient.errors import MessageFormatError, printable
from jmsclient.events import MAX_ID_LENGTH, MAX_IDS_PER_EVENT
from jmsclient.instrumentation import instruments
from jmsclient.transport.contract import Peer
from jmsclient.trigger.execution.batch import Job
from jmsclient.trigger.execution.middleware_chain import WorkCall
from jmsclient.trigger.middleware import HandlerCall, Middleware
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem

FIELDS = ("jms_trigger", "jms_message_id", "jms_attempt", "jms_key")
_CURRENT_JOB: ContextVar[tuple[str, Job] | None] = ContextVar("jmsclient_call", default=None)


def calling_trigger() -> str | None:
    """Return the trigger whose handler or resolver runs in this context, or None. Needs `instruments.log_context`."""
    call = _CURRENT_JOB.get()
    return None if call is None else call[0]


class HandlerLogFilter(logging.Filter):
    """Adds `jms_trigger`, `jms_message_id`, `jms_key` and `jms_attempt` to the log records of handlers and resolvers.

    Add it to a `logging.Handler`, or to the `QueueHandler` if you use one. It is thread-safe and drops no record. The key is the
    message's id in the history, which `jmsclient trace` finds. A batch shows its first 50 ids and keys, comma-separated, and its
    highest attempt.

    Args:
        default: The value for other records, so that one format fits all. None leaves them unchanged.
    """

    def __init__(self, default: str | None = "-") -> None:
        super().__init__()
        self._defaults = () if default is None else (default,) * len(FIELDS)
        instruments.log_context = True

    def filter(self, record: logging.LogRecord) -> bool:
        call = _CURRENT_JOB.get()
        for name, value in zip(FIELDS, self._defaults if call is None else _fields(*call), strict=False):
            vars(record).setdefault(name, value)
        return True


class LogContext:
    """Stores the current handler or resolver call in a context variable, for `HandlerLogFilter`.

    This class wraps the middleware chain instead of being part of it, because `jmsclient run` always enables it and the chain would
    slow down every message. The variable needs no reset, because each call has its own context.
    """

    def __init__(self, trigger: str, execute: Callable[[Job], None], execute_async: Callable[[Job], Awaitable[None]]) -> None:
        self._trigger = trigger
        self._execute = execute
        self._execute_async = execute_async

    def execute(self, job: Job) -> None:
        _CURRENT_JOB.set((self._trigger, job))
        self._execute(job)

    async def execute_async(self, job: Job) -> None:
        _CURRENT_JOB.set((self._trigger, job))
        await self._execute_async(job)


class TracingMiddleware(Middleware):
    """Opens a `process` span around each handler call."""

    def __init__(self, peer: Callable[[], Peer]) -> None:
        self._peer = peer

    @contextmanager
    def around_handler(self, call: HandlerCall) -> Iterator[None]:
        assert isinstance(call, WorkCall)
        if (tracer := instruments.tracer) is None:
            yield
            return
        span = tracer.processing(self._peer(), call.destination, [item.arrival for item in call.items], call.trigger, call.attempt)
        try:
            yield
        except BaseException as error:
            span.end(error)
            raise
        span.end(next(iter(call.items[0].call.message_errors.values()), None))


def _items_of(job: Job) -> Sequence[WorkItem]:
    return (job.item,) if isinstance(job, ResolverCall) else job.items


def _fields(trigger: str, job: Job) -> tuple[str, str, int, str]:
    items = _items_of(job)
    shown = items[:MAX_IDS_PER_EVENT]
    return trigger, ",".join(map(_message_id, shown)), max(item.attempt for item in items), ",".join(map(_key, shown))


def _key(item: WorkItem) -> str:
    """Return the escaped id in the history, or else the message id. The former is never cut, because the history limits it."""
    return _message_id(item) if item.id is None else printable(item.id)


def _message_id(item: WorkItem) -> str:
    """Return the message id, escaped so that a sender cannot forge log lines."""
    try:
        return printable(item.message.message_id or "(no id)", MAX_ID_LENGTH)
    except MessageFormatError:
        return "(unreadable id)"
