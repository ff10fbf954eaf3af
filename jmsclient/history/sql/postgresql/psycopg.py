"""The driver psycopg. Scripts use its libpq layer, because a cursor takes longer than the server does for these statements."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from selectors import EVENT_READ, EVENT_WRITE
from types import SimpleNamespace
from typing import Any, cast
from weakref import WeakKeyDictionary

import psycopg
from psycopg import pq, sql

from jmsclient.clock import monotonic
from jmsclient.errors import ConfigurationError, HistorySetupError, IllegalStateError
from jmsclient.history.failures import is_constraint_refusal, sqlstate
from jmsclient.history.sql.drivers import (
    RELEASE_SAVEPOINT,
    ROLL_BACK_TO_SAVEPOINT,
    SET_SAVEPOINT,
    USED_AFTER_RETURN_TEXT,
    Result,
    history_errors,
    require,
)
from jmsclient.history.sql.postgresql.driver import IDLE, IN_FAILED_TRANSACTION, NOT_PREPARED_SQLSTATE, PostgresqlDriver, numbered
from jmsclient.history.sql.watchdog import TICK

PREPARE_AFTER = 5
"""The number of uses after which a connection prepares a statement, so that a short-lived one does not pay for it."""
_USES_BEFORE_PREPARING_AGAIN = 1000
_INVALID_TEXT_SQLSTATE = "22P02"
_READ_COMMITTED = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
_CHECK_SAVEPOINT = (RELEASE_SAVEPOINT, SET_SAVEPOINT)
_TAKES_PGCONN = "pgconn" in inspect.signature(psycopg.AsyncConnection.__init__).parameters
_uses: WeakKeyDictionary[Any, dict[str, int | str]] = WeakKeyDictionary()
"""How often each connection has run a frequent statement, or the EXECUTE statement once it is prepared."""

Steps = Generator[Any, Any, Any]


class PsycopgDriver(PostgresqlDriver):
    """A psycopg connection."""

    package = "psycopg"
    private_names = ("wait",)  # all I/O runs in `wait` as a generator that yields socket events

    def check(self) -> None:
        super().check()
        if psycopg.__version__.startswith("3.0."):
            raise ConfigurationError(f"SqlHistory needs psycopg 3.1 or later, not {psycopg.__version__}")

    def check_encoding(self) -> None:
        if self.raw.info.encoding == "ascii":
            raise HistorySetupError(
                "the history's database: the connection's encoding is SQL_ASCII, in which psycopg cannot read text; "
                "add client_encoding='UTF8' to the connection's settings"
            )

    def execute(self, statement: str, values: Sequence[Any] = ()) -> Result:
        settings = {"row_factory": psycopg.rows.tuple_row, "cursor_factory": psycopg.Cursor, "prepare_threshold": None}
        return self._execute_with(self.connection, statement.replace("?", "%s"), values, **settings)

    @staticmethod
    async def execute_async(connection: Any, statement: str, values: Sequence[Any]) -> Result:
        async with psycopg.AsyncCursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
            await cursor.execute(statement.replace("?", "%s"), values, prepare=False)
            return Result(await cursor.fetchall() if cursor.description else (), cursor.rowcount)

    def _script(self, statements: Sequence[str], values: Sequence[Any]) -> Result:
        self._join_transaction()
        if not self.raw.autocommit and self.raw.pgconn.transaction_status == IDLE:  # psycopg would send BEGIN separately
            statements = [_begin_statement(self.raw), *statements]
        return self._send(statements, values)

    def commit_alone(self, name: str, statement: str, values: Sequence[Any], preamble: Sequence[str] = ()) -> Sequence[Any] | None:
        if self.raw.pgconn.transaction_status != IDLE:
            return None
        try:  # the server runs the statements of one message in one transaction
            return self._send([*(preamble or [_READ_COMMITTED]), self._prepared(name, statement, ())], values).rows
        except psycopg.Error as error:
            if self._was_deallocated(error):
                return None
            raise

    def commit_with(self, statement: str, values: Sequence[Any]) -> bool:
        try:
            self._send([*_CHECK_SAVEPOINT, self._prepared("jmsclient_complete", statement, _CHECK_SAVEPOINT), "COMMIT"], values)
        except psycopg.Error as error:
            # After an error of the COMMIT itself, no transaction is open.
            is_open = self.raw.pgconn.transaction_status == IN_FAILED_TRANSACTION
            if not is_open and is_constraint_refusal(error):
                with history_errors(self, at_handlers_commit=True):
                    raise
            if not (is_open and (sqlstate(error) == _INVALID_TEXT_SQLSTATE or self._was_deallocated(error))):
                raise
            self._send([ROLL_BACK_TO_SAVEPOINT])
            return False
        return True

    def _prepared(self, name: str, statement: str, preamble: Sequence[str]) -> str:
        """Return a frequent statement, in its prepared form if the connection leads directly to a server process.

        A pooler makes up the process id that it reports at login, because it may run each transaction in another process.
        """
        uses = _uses.setdefault(self.raw, {})
        if isinstance(count := uses.get(name, 0), str):
            return count
        uses[name] = count + 1
        if count + 1 == PREPARE_AFTER:
            query = "SELECT pg_backend_pid(), ? IN (SELECT name FROM pg_prepared_statements)"
            [(process, exists)] = self._send([*preamble, query], (name,)).rows
            if process == self.raw.info.backend_pid:
                if not exists:
                    self._send([f"PREPARE {name} AS {numbered(statement)}"])
                uses[name] = f"EXECUTE {name}({', '.join('?' * statement.count('?'))})"
        return statement

    def _was_deallocated(self, error: BaseException) -> bool:
        """Return whether the prepared statements are missing, and stop using them for a while if so.

        psycopg deallocates all statements when a handler rolls back to a savepoint or drops a table.
        """
        if missing := sqlstate(error) == NOT_PREPARED_SQLSTATE:
            _uses[self.raw] = dict.fromkeys(_uses[self.raw], -_USES_BEFORE_PREPARING_AGAIN)
        return missing

    def _send(self, statements: Sequence[str], values: Sequence[Any] = ()) -> Result:
        transformer = psycopg.adapt.Transformer(self.raw)
        encoding = self.raw.info.encoding
        first, *pieces = "; ".join(statements).encode(encoding).split(b"?")
        script = [first]
        for value, piece in zip(values, pieces, strict=True):
            script += (b"NULL" if value is None else sql.Literal(value).as_bytes(transformer), piece)
        result = self._run_steps(_query(self.raw.pgconn, b"".join(script)))
        if result.status == pq.ExecStatus.FATAL_ERROR:
            raise _error_of(result, encoding)
        if not result.nfields:
            return Result((), result.command_tuples or 0)
        columns = [_load_column(result, column, transformer) for column in range(result.nfields)]
        return Result(list(zip(*columns, strict=True)), result.ntuples)

    def _run_steps(self, steps: Steps) -> Any:
        return self.raw.wait(steps)

    @property
    def is_lost(self) -> bool:
        return super().is_lost or bool(self.raw.broken)

    @contextmanager
    def lend_async(self) -> Iterator[_Twin]:
        require("psycopg", "AsyncConnection(pgconn)", _TAKES_PGCONN)
        twin = _Twin(self)
        try:
            yield twin
        finally:
            twin.is_revoked = True
            while not twin.is_idle.wait(TICK) and not (twin.loop and twin.loop.is_closed()):
                pass  # a task of the handler is still in a statement

    def _wrappers(self) -> dict[str, Callable[..., Any]]:
        # The connection's status is the same whether the handler is waiting for the server or is slow to read its rows.
        wait = self.raw.wait
        return super()._wrappers() | {
            "wait": lambda steps, *arguments, **options: wait(self._tracked(steps), *arguments, **options)
        }

    def _tracked(self, steps: Steps) -> Steps:
        """Run one of psycopg's I/O generators, which is resumed with the socket's events."""
        self.end_pause()
        try:
            wait_event = next(steps)
            while True:
                self.waiting_since = self.waiting_since or monotonic()
                if (ready := (yield wait_event)) and ready & wait_event & EVENT_WRITE:  # the server cannot tell that data is coming
                    self.waiting_since = None
                wait_event = steps.send(ready)
        except StopIteration as end:
            return end.value
        except psycopg.Error as error:
            self.record_error(error)
            raise
        finally:
            self.waiting_since = None
            self.begin_pause()


class _Twin(psycopg.AsyncConnection[Any]):
    """An async handler's view of a blocking connection's libpq connection. It refuses statements once it is revoked.

    A `postgresql://` history works without SQLAlchemy and greenlet, so it begins and ends the transaction on a thread.
    """

    def __init__(self, driver: PsycopgDriver) -> None:
        # The constructor would redirect the notices of the connection that it is given, which belong to the blocking twin.
        super().__init__(cast("Any", SimpleNamespace()))
        self.pgconn = driver.raw.pgconn
        self.prepare_threshold = None  # the names would collide with those of an earlier twin
        self.is_revoked = False
        self.is_idle = threading.Event()
        self.is_idle.set()
        self.loop: asyncio.AbstractEventLoop | None = None
        self._driver = driver

    def __del__(self) -> None:  # type: ignore[override]
        """Do not warn that the connection is still open."""

    async def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        self.loop = asyncio.get_running_loop()
        self.is_idle.clear()  # clear before checking, because another thread revokes and then waits
        try:
            if self.is_revoked:
                raise IllegalStateError(USED_AFTER_RETURN_TEXT)
            return await super().wait(self._driver._tracked(gen), *arguments, **options)
        finally:
            self.is_idle.set()

    async def commit(self) -> None:
        self._driver.record_call("commit")
        await super().commit()

    async def rollback(self) -> None:
        self._driver.record_call("rollback")
        await super().rollback()

    async def close(self) -> None:
        if not self.is_revoked:
            self._driver.raw.close()  # does not block, and keeps the connection from counting as lost


def _query(pgconn: Any, script: bytes) -> Steps:
    """Send a script, and return its last result, which is the error if a statement has failed."""
    pgconn.send_query(script)
    while pgconn.flush():
        if (yield EVENT_READ | EVENT_WRITE):
            pgconn.consume_input()
    last = None
    while True:
        try:
            while pgconn.is_busy():
                if (yield EVENT_READ):
                    pgconn.consume_input()
        except psycopg.OperationalError:
            if last is None or last.status != pq.ExecStatus.FATAL_ERROR:
                raise
            return last  # the server has said why it closes the connection
        if (result := pgconn.get_result()) is None:
            return last
        if last is None or last.status != pq.ExecStatus.FATAL_ERROR:
            last = result


def _load_column(result: Any, column: int, transformer: psycopg.abc.Transformer) -> list[Any]:
    load = transformer.get_loader(result.ftype(column), pq.Format.TEXT).load
    return [None if (value := result.get_value(row, column)) is None else load(value) for row in range(result.ntuples)]


def _error_of(result: Any, encoding: str) -> psycopg.Error:
    code = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"").decode()
    try:
        error_class = psycopg.errors.lookup(code)
    except KeyError:
        error_class = psycopg.OperationalError
    error = error_class(pq.error_message(result, encoding))
    error.sqlstate = code or None
    return error


def _begin_statement(raw: Any) -> str:
    """Return the statement that begins a transaction with the connection's settings."""
    words = ["BEGIN"]
    if raw.isolation_level is not None:
        words.append(f"ISOLATION LEVEL {raw.isolation_level.name.replace('_', ' ')}")
    if raw.read_only is not None:
        words.append("READ ONLY" if raw.read_only else "READ WRITE")
    if raw.deferrable is not None:
        words.append("DEFERRABLE" if raw.deferrable else "NOT DEFERRABLE")
    return " ".join(words)
