"""The blocking view of an asyncpg connection."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from types import SimpleNamespace
from typing import Any

from jmsclient.history.sql.blocking_views import BlockingView, DriverTraffic, StatementResult
from jmsclient.history.sql.loop_pool import LentConnection, LoopPool

_RETURNS_ROWS = re.compile(r"\b(SELECT|SHOW|RETURNING)\b")


class AsyncpgView(BlockingView):
    """A `BlockingView` of an asyncpg connection. Its statements are unnamed, so they work behind PgBouncer."""

    view_of = "asyncpg"

    def __init__(self, connection: LentConnection, pool: LoopPool) -> None:
        super().__init__(connection, pool)
        asyncpg = sys.modules["asyncpg"]
        client_errors = (asyncpg.InterfaceError, asyncpg.InternalClientError, self._adapter.dbapi.Error, OSError)
        self.errors = (asyncpg.PostgresError, *client_errors)
        settings = self._driver.get_settings()
        self.info = SimpleNamespace(transaction_status=None, parameter_status=lambda name: getattr(settings, name, None))

    @property
    def closed(self) -> bool:
        return bool(self._driver.is_closed())

    def begin(self) -> None:
        if self._adapter.autocommit:
            self._adapter.isolation_level = None
        if not self._driver.is_in_transaction():
            self._wait(self._adapter._start_transaction())

    def ping(self, statement: str, time_limit: AbstractContextManager[None]) -> bool:
        """Implement `Activity.ping`."""

        async def ping() -> bool:
            if self._traffic.lock.locked():
                return False
            with time_limit:
                await self._driver.execute(statement)
            return True

        with suppress(*self.errors):
            return self._wait(ping())
        return True

    def _instrument(self) -> DriverTraffic:
        driver = self._driver
        traffic = DriverTraffic(driver._transport.get_extra_info("socket"))
        driver._protocol = _WatchedProtocol(driver._protocol, traffic)
        driver._transport.set_protocol(driver._protocol)
        return traffic

    async def _execute(self, script: str, values: Sequence[Any]) -> StatementResult:
        # asyncpg returns rows only for a single statement, and does not convert values to the types that the server infers.
        head, _, last = script.rpartition(";")
        returns_rows = _RETURNS_ROWS.search(last)
        if values:
            head, _, last = (f"{head}\0{last}" % tuple(map(_literal, values))).partition("\0")
        rows: list[Any] = []
        if returns_rows:
            if head:
                await self._driver.execute(head)
            statement = await self._driver.prepare(last, name="")
            rows, status = await statement.fetch(), statement.get_statusmsg()
        else:
            status = await self._driver.execute(f"{head};{last}")
        count = (status or "").rpartition(" ")[2]
        return StatementResult((), list(map(tuple, rows)), int(count) if count.isdigit() else -1)


class _WatchedProtocol:
    """Stands in for asyncpg's protocol object, through which all of a connection's I/O goes."""

    def __init__(self, protocol: Any, traffic: DriverTraffic) -> None:
        self._protocol, self._traffic = protocol, traffic
        for name in ("query", "prepare", "bind", "execute", "bind_execute", "bind_execute_many", "close_portal", "close_statement"):
            setattr(self, name, traffic.exclusive(traffic.tracked(getattr(protocol, name))))
        for name in ("copy_in", "copy_out"):  # these may wait for the handler instead of the server
            setattr(self, name, traffic.exclusive(getattr(protocol, name)))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._protocol, name)

    def data_received(self, data: bytes) -> None:
        if self._traffic.waiting_since is not None:
            self._traffic.waiting_since = time.monotonic()
        self._protocol.data_received(data)


def _literal(value: object) -> str:
    """Return the SQL for a value. Strings are quoted in the form that is safe under every server setting."""
    match value:
        case None:
            return "NULL"
        case bool() | int():
            return f"({value})"
        case float():
            return f"'{value!r}'::float8"
        case bytes() | bytearray() | memoryview():
            return f"decode('{value.hex()}', 'hex')"
        case str():
            value.encode()  # refuse a lone surrogate here, because asyncpg would close the connection
            return "E'" + value.replace("\\", "\\\\").replace("'", "''").replace("\0", "\\x00") + "'"
        case list():
            return f"ARRAY[{', '.join(map(_literal, value))}]::text[]"
    raise TypeError(f"a history statement cannot take a {type(value).__name__}")
