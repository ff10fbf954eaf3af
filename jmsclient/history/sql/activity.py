"""Shows a transaction's monitor whether a handler is waiting for the server, and pings the connection between its statements."""

from __future__ import annotations

import selectors
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Protocol

from jmsclient.history.sql.drivers import IN_FAILED_TRANSACTION, IN_TRANSACTION, driver_of, socket_of
from jmsclient.history.sql.postgresql import idle_timeout

_STREAMING_GENERATOR_NAMES = ("_stream_send_gen", "_start_copy_gen", "_executemany_gen_pipeline")
"""The names of psycopg's generators for `stream`, `copy` and `executemany`.

They occupy the connection while the handler consumes or produces rows. The server may then be idle for a long time, and the monitor
cannot send a ping.
"""

Steps = Generator[Any, Any, Any]


class Activity(Protocol):
    """A handler's use of a driver connection."""

    @property
    def waiting_since(self) -> float | None:
        """The time of the last socket activity while the handler waits for the server, or None if it is not waiting."""

    def tracking(self) -> AbstractContextManager[None]:
        """Return a context manager that keeps `waiting_since` up to date."""

    def ping(self, statement: str, time_limit: AbstractContextManager[None]) -> bool:
        """Run `statement` within `time_limit`, and ignore driver errors. Return False if the handler is using the connection."""


def activity_of(raw: Any) -> Activity:
    """Return the activity of a psycopg connection, or of a blocking view of an asyncpg connection."""
    return PsycopgActivity(raw) if driver_of(raw) == "psycopg" else raw


def has_unread_data(raw: Any) -> bool:
    """Return whether a response waits in the connection's socket, as it does while the handler's event loop is blocked."""
    with suppress(Exception), selectors.DefaultSelector() as selector:  # the connection may be closed at any time
        selector.register(socket_of(raw), selectors.EVENT_READ)
        return bool(selector.select(0))
    return False


class PsycopgActivity:
    """The `Activity` of a psycopg connection, including that of its async twin."""

    def __init__(self, raw: Any) -> None:
        self._raw = raw
        self._wait = raw.wait
        self.waiting_since: float | None = None

    @contextmanager
    def tracking(self) -> Iterator[None]:
        # Wrap `wait`, through which all of psycopg's I/O goes. The connection's status is the same whether the handler is waiting
        # for the server or is slow to read its rows.
        self._raw.wait = lambda steps, *args, **options: self._wait(self._tracked(steps), *args, **options)
        self._raw.track = self._tracked  # for the async twin
        try:
            yield
        finally:
            del self._raw.wait, self._raw.track

    def ping(self, statement: str, time_limit: AbstractContextManager[None]) -> bool:
        raw, pgconn = self._raw, self._raw.pgconn
        if not raw.lock.acquire(blocking=False):
            return False
        try:
            with suppress(OSError, sys.modules["psycopg"].Error):
                if pgconn.pipeline_status:
                    self._stop_timer_in_pipeline()
                elif (status := pgconn.transaction_status) in (IN_TRANSACTION, IN_FAILED_TRANSACTION):
                    with time_limit:
                        self._wait(self._execute("" if status == IN_FAILED_TRANSACTION else statement))
        finally:
            raw.lock.release()
        return True

    def _tracked(self, steps: Steps) -> Steps:
        """Run one of psycopg's I/O generators, and record in `waiting_since` when it began to wait for the server.

        psycopg resumes the generator with a true value whenever the socket is ready.
        """
        if getattr(steps, "__name__", "") in _STREAMING_GENERATOR_NAMES:
            steps = self._without_idle_timeout(steps)
        try:
            wait_event = next(steps)
            while True:
                self.waiting_since = self.waiting_since or time.monotonic()
                if ready := (yield wait_event):
                    self.waiting_since = None
                wait_event = steps.send(ready)
        except StopIteration as end:
            return end.value
        finally:
            self.waiting_since = None

    def _without_idle_timeout(self, steps: Steps) -> Steps:
        """Disable the idle timeout until the next ping, and then run `steps`."""
        if self._raw.pgconn.pipeline_status:
            self._stop_timer_in_pipeline()
        elif self._raw.pgconn.transaction_status == IN_TRANSACTION:
            yield from self._execute(idle_timeout(0))
        return (yield from steps)

    def _stop_timer_in_pipeline(self) -> None:
        """Send a flush request, which stops the server's idle timer until psycopg's pipeline next syncs.

        A query cannot be used for this, because it would consume the handler's results.
        """
        self._raw.pgconn.send_flush_request()
        self._raw.pgconn.flush()

    def _execute(self, statement: str) -> Steps:
        self._raw.pgconn.send_query(statement.encode())
        yield from sys.modules["psycopg.generators"].execute(self._raw.pgconn)
