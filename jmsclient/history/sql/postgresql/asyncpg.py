"""The driver asyncpg in an AsyncEngine."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import asyncpg  # type: ignore[import-untyped]

from jmsclient.history.failures import sqlstate
from jmsclient.history.sql.async_driver import AsyncDriver, await_only
from jmsclient.history.sql.drivers import Result
from jmsclient.history.sql.postgresql.driver import NOT_PREPARED_SQLSTATE, SHOW_ISOLATION, PostgresqlDriver, numbered

_RETURNS_ROWS = re.compile(r"\b(SELECT|SHOW|RETURNING)\b")
_MAY_PREPARE = "SELECT pg_backend_pid() = ? AND current_setting('default_transaction_isolation') = 'read committed'"


class AsyncpgDriver(AsyncDriver, PostgresqlDriver):
    """An asyncpg connection. SQLAlchemy begins a handler's transaction, and `script` begins the history's own."""

    package = "asyncpg"
    _has_begun = False
    """Whether `script` has begun a transaction, of which SQLAlchemy knows nothing."""

    @staticmethod
    def abort(raw: Any) -> None:
        raw.terminate()

    def _script(self, statements: Sequence[str], values: Sequence[Any]) -> Result:
        if not self.in_transaction:
            statements, self._has_begun = ["BEGIN", *statements], True
        return self.wait(lambda: self._send(statements, values))

    async def _send(self, statements: Sequence[str], values: Sequence[Any]) -> Result:
        # The values are quoted even for one statement, because asyncpg does not convert them to the types that the server infers.
        literals = map(_literal, values)
        *head, last = [re.sub(r"\?", lambda _: next(literals), statement) for statement in statements]
        rows: list[Any] = []
        if _RETURNS_ROWS.search(statements[-1]):  # asyncpg returns rows only for a single statement
            if head:
                await self.raw.execute("; ".join(head))
            query = await self.raw.prepare(last, name="")  # an unnamed statement works behind PgBouncer
            rows = await query.fetch()
            status = query.get_statusmsg()
        else:
            status = await self.raw.execute("; ".join([*head, last]))
        count = (status or "").rpartition(" ")[2]
        return Result(list(map(tuple, rows)), int(count) if count.isdigit() else -1)

    def begin_handler(self, statements: Sequence[str], values: Sequence[Any]) -> str:
        def begin() -> str:
            cursor = self._adapter.cursor()  # SQLAlchemy's cursor begins the transaction with the engine's settings
            cursor.execute(SHOW_ISOLATION)
            [level] = cursor.fetchone()
            if not self.in_transaction:  # the engine is set to autocommit
                self._engine.dialect.set_isolation_level(self._adapter, level.upper())
                cursor.execute(SHOW_ISOLATION)
            await_only(self._send(statements, values))
            return str(level)

        return self.as_owner(begin)

    def commit_alone(self, name: str, statement: str, values: Sequence[Any], preamble: Sequence[str] = ()) -> Sequence[Any] | None:
        if preamble or self.in_transaction:
            return None
        prepared = self.connection.info
        if statement not in prepared:
            # A pooler makes up the process id that it reports at login, because it may run each transaction in another process.
            [(may_prepare,)] = self.execute(_MAY_PREPARE, (self.raw.get_server_pid(),)).rows
            prepared[statement] = self.wait(lambda: self.raw.prepare(numbered(statement))) if may_prepare else None
            self._end("COMMIT")
        try:
            return None if prepared[statement] is None else self.wait(lambda: prepared[statement].fetch(*values))
        except asyncpg.PostgresError as error:
            del prepared[statement]
            if sqlstate(error) == NOT_PREPARED_SQLSTATE:
                return None
            raise

    def commit(self) -> None:
        self._end("COMMIT")
        super().commit()

    def roll_back(self) -> None:
        with suppress(*self.errors):
            self._end("ROLLBACK")
        super().roll_back()

    def _end(self, statement: str) -> None:
        if self._has_begun:
            self._has_begun = False
            self.wait(lambda: self.raw.execute(statement))

    @property
    def application_name(self) -> str:
        return str(getattr(self.raw.get_settings(), "application_name", ""))

    @property
    def in_transaction(self) -> bool:
        return bool(self.raw.is_in_transaction())

    @property
    def errors(self) -> tuple[type[BaseException], ...]:
        return (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, *super().errors)

    @property
    def is_closed(self) -> bool:
        return bool(self.raw.is_closed())

    @property
    def is_streaming(self) -> bool:
        return False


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
