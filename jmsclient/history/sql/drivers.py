"""The interface between `SqlHistory` and a database driver, and the functions that run statements through it."""

from __future__ import annotations

import selectors
import socket
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial
from operator import itemgetter
from typing import Any

from jmsclient.clock import monotonic
from jmsclient.errors import ConfigurationError, HistoryDataError
from jmsclient.history.failures import (
    DatabaseDisconnectedError,
    causes,
    driver_error,
    history_error,
    is_constraint_refusal,
    is_write_outage,
    sqlstate,
)
from jmsclient.history.sql.databases import DIALECTS, DRIVERS, EXPECTED_SOURCE, load

TIMEOUT_MARGIN = 1.0
"""The seconds that client and server wait beyond a statement's time limit before they consider the other side dead."""
SET_SAVEPOINT = "SAVEPOINT jmsclient_handler"
RELEASE_SAVEPOINT = f"RELEASE {SET_SAVEPOINT}"
ROLL_BACK_TO_SAVEPOINT = f"ROLLBACK TO {SET_SAVEPOINT}"
USED_AFTER_RETURN_TEXT = "the handler has returned, so its transaction has ended; await all tasks that use the connection"
_MIGRATE = "create them in a new migration, with jmsclient.contrib.alembic.create_tables or the SQL of"
MISSING_OUTBOX_TEXT = f"the outbox tables do not exist: {_MIGRATE} jmsclient.outbox.schema"
MISSING_OUTBOX_ADVICE = f"; {MISSING_OUTBOX_TEXT}, or restart with create=True. If they were dropped, restore the unsent messages"
MISSING_TABLES_ADVICE = (
    f"; the history tables do not exist: {_MIGRATE} jmsclient.history.sql_tables.schema, or restart with create=True. "
    "If they were dropped, restore a backup, or processed messages may run again when redelivered"
)

inherited: list[object] = []
"""The connections that were inherited through a fork. The garbage collector would close them for the parent too."""
Transaction = Callable[[], AbstractContextManager["Driver"]]
"""A function that lends a connection in a new transaction."""


@dataclass(slots=True)
class Result:
    """The rows of a query, or the number of rows that a statement changed."""

    rows: Sequence[Any]
    count: int
    columns: Iterable[str] = field(default=(), compare=False)
    """The names of the rows' columns, if the driver supplies them. They can be read once."""


class Driver(ABC):
    """One connection of a driver, for the length of a call or a transaction. The defaults are those of PEP 249.

    `connection` is the driver's connection `raw`, or a SQLAlchemy Connection around it.
    """

    database: str
    """A key of `DIALECTS`."""
    package: str
    """The name of the driver's module."""
    has_server = True
    """Whether the connection has a socket. Otherwise, only the thread that opened it may use it."""
    private_names: tuple[str, ...] = ()
    """The undocumented attributes of `raw` that the class relies on."""
    begin_statement = "BEGIN"
    ended_advice = ""
    """The text to append to the error about a handler that has ended its transaction."""
    execute_async: Callable[[Any, str, Sequence[Any]], Awaitable[Result]] | None = None
    """Runs a statement on an application's async connection, if the package has those too."""
    refusals: tuple[type[Exception], ...] = ()
    """The errors with which the connection refuses statements once it `was_cancelled`."""
    rolls_back_on_outage = False
    """Whether the server may end a transaction by itself when a statement fails with one of the `outages`."""

    may_commit = True
    """Whether the history may send a COMMIT with its own statements. It then sets `is_committed`."""
    is_committed = False

    # What `tracking` has seen of the handler:
    waiting_since: float | None = None
    """The time since which it has waited for the server, or None."""
    paused_since: float | None = None
    """The time since which it has not used the connection, or None."""
    longest_pause = 0.0
    """The longest time in seconds for which it has not used the connection."""
    outages: tuple[BaseException, ...] = ()
    """The errors of its statements that mean that the database accepts no writes."""
    has_committed = False
    has_rolled_back = False
    was_cancelled = False
    """Whether the connection was closed because a statement was cancelled."""
    was_disconnected = False
    sees_all_waits = True
    """Whether the handler has no way to wait for the server without setting `waiting_since`."""

    def __init__(self, connection: Any, raw: Any) -> None:
        self.connection = connection
        self.raw = raw

    def check(self) -> None:
        """Raise ConfigurationError if this version of the driver lacks one of the `private_names`."""
        for name in self.private_names:
            require(self.package, name, hasattr(self.raw, name))

    # -- statements and transactions ----------------------------------------------------------------------------------

    @abstractmethod
    def execute(self, statement: str, values: Sequence[Any] = ()) -> Result:
        """Run one statement with `?` placeholders in the current transaction. Rows are tuples, whatever the settings."""

    def defer(self, statements: Sequence[str]) -> None:
        """Run statements before the dialect's next ones, in the same round trip if possible."""
        for statement in statements:
            self.execute(statement)

    @property
    @abstractmethod
    def in_transaction(self) -> bool: ...

    @property
    def autocommit(self) -> bool:
        return getattr(self.raw, "autocommit", None) is True

    def set_autocommit(self, value: bool) -> None:
        self.raw.autocommit = value

    @property
    def needs_begin(self) -> bool:
        """Whether the next statement would be committed by itself."""
        return self.autocommit and not self.in_transaction

    def begin(self, *, writes: bool, wait: float | None, flush: bool) -> None:  # noqa: B027
        """Begin a transaction, unless its first statement does. A database without a server takes its lock here."""

    def restore_settings(self) -> None:  # noqa: B027
        """Undo the settings of `begin`, because the connection returns to the application's pool."""

    @property
    def has_commit_listeners(self) -> bool:
        """Whether SQLAlchemy event listeners must run before a handler's COMMIT, which then needs its own round trip."""
        return self.connection is not self.raw and bool(self.connection.dispatch.commit)

    def commit(self) -> None:
        self.connection.commit()

    def roll_back(self) -> None:
        # Also roll back the driver's connection, because an AUTOCOMMIT engine may skip the rollback.
        for target in dict.fromkeys((self.connection, self.raw)):
            with suppress(*self.errors):
                target.rollback()

    def close(self) -> None:
        with suppress(*self.errors):
            self.connection.close()

    def _join_transaction(self) -> None:
        """Prepare for a statement that bypasses SQLAlchemy, whose `commit` would otherwise do nothing."""
        if self.connection is not self.raw and not self.connection.in_transaction():
            self.connection.begin()

    def _execute_with(self, connection: Any, statement: str, values: Sequence[Any], **settings: Any) -> Result:
        """Run a statement in the driver's own placeholder style, while `raw` has these attributes."""
        original = {name: getattr(self.raw, name) for name in settings}
        try:
            for name, value in settings.items():
                setattr(self.raw, name, value)
            if connection is not self.raw:
                result = connection.exec_driver_sql(statement, tuple(values))
                if not result.returns_rows:
                    return Result((), result.rowcount)
                return Result(result.fetchall(), result.rowcount, result.keys())
            cursor = connection.cursor()
            try:
                cursor.execute(statement, tuple(values))
                if (description := cursor.description) is None:
                    return Result((), cursor.rowcount)
                return Result(cursor.fetchall(), cursor.rowcount, map(itemgetter(0), description))
            finally:
                cursor.close()
        finally:
            for name, value in original.items():
                setattr(self.raw, name, value)

    # -- failures -----------------------------------------------------------------------------------------------------

    @property
    def errors(self) -> tuple[type[BaseException], ...]:
        """The exception classes that the connection can raise. The driver's base error comes first."""
        wrappers = () if self.connection is self.raw else (sys.modules["sqlalchemy.exc"].SQLAlchemyError,)
        return (sys.modules[self.package].Error, OSError, *wrappers)

    @property
    def is_closed(self) -> bool:
        """Whether the connection to a server was closed or lost."""
        return False

    @property
    def is_lost(self) -> bool:
        """Whether the connection has failed, as opposed to being open or closed by its user."""
        return bool(getattr(self.connection, "invalidated", False))

    @property
    def is_current(self) -> bool:
        """Whether a connection that has committed may be used again."""
        return True

    @property
    def is_streaming(self) -> bool:
        """Whether the connection is in the middle of a stream of rows, so that it cannot run a statement."""
        return False

    def disconnect(self) -> None:
        """Make every call on the connection fail. Any thread may call this. Does nothing if it is closed or has no socket."""
        self.was_disconnected = True
        with suppress(Exception):
            shut_down(self._fileno())

    def has_unread_data(self) -> bool:
        """Return whether a response has arrived that the handler has not read yet, for example because its loop is blocked."""
        with suppress(Exception), selectors.DefaultSelector() as selector:  # the connection may be closed at any time
            selector.register(self._fileno(), selectors.EVENT_READ)
            return bool(selector.select(0))
        return False

    def _fileno(self) -> int:
        return int(self.raw.fileno())

    # -- the handler --------------------------------------------------------------------------------------------------

    @property
    def handler_connection(self) -> Any:
        """The connection of the `HistoryTransaction`."""
        return self.connection

    def has_label(self, label: str) -> bool:
        """Return whether other connections can still find the transaction by the label of `Dialect.begin_handler`."""
        return True

    def lend_async(self) -> AbstractContextManager[Any]:
        """Return a context manager for the connection through which an async handler uses a blocking connection's transaction."""
        raise ConfigurationError("an `async def` handler's transaction needs psycopg or an AsyncEngine")

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Record what the handler in the block does with the connection."""
        wrappers = self._wrappers()
        for name, wrapper in wrappers.items():
            setattr(self.raw, name, wrapper)
        try:
            yield
        finally:
            for name in wrappers:
                with suppress(AttributeError):
                    delattr(self.raw, name)

    def _wrappers(self) -> dict[str, Callable[..., Any]]:
        """Return the methods that stand in for those of `raw` during `tracking`."""
        return {
            "commit": partial(self._call, "commit", self.raw.commit),
            "rollback": partial(self._call, "rollback", self.raw.rollback),
        }

    def _call(self, name: str, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Make and record a call of the handler that waits for the server."""
        self.record_call(name)
        self.end_pause()
        self.waiting_since = monotonic()
        try:
            return method(*arguments, **options)
        except Exception as error:
            self.record_error(error)
            raise
        finally:
            self.waiting_since = None
            self.begin_pause()

    def begin_pause(self) -> None:
        self.paused_since = monotonic()

    def end_pause(self) -> None:
        since, self.paused_since = self.paused_since, None
        if since is not None:
            self.longest_pause = max(self.longest_pause, monotonic() - since)

    def record_call(self, name: str) -> None:
        self.has_committed |= name == "commit"
        self.has_rolled_back |= name == "rollback"

    def record_error(self, error: BaseException) -> None:
        if is_write_outage(error.__cause__ or error) or is_write_outage(error):
            self.outages += (error,)

    def outage_in(self, error: BaseException) -> BaseException | None:
        """Return the outage of this connection that has caused a handler's error, or None."""
        return next((cause for cause in causes(error) if cause in self.outages), None)

    def ended_with_commit(self) -> bool:
        """Return whether the transaction, which has ended during the handler, may have been committed."""
        return not (self.has_rolled_back or self.outages)


def require(package: str, name: str, is_present: bool) -> None:
    """Raise ConfigurationError if a library lacks an undocumented name that the history relies on."""
    if not is_present:
        advice = f"upgrade jmsclient, or install an earlier {package}"
        raise ConfigurationError(f"SqlHistory: this version of {package} is unsupported, because it has no {name!r}; {advice}")


def shut_down(descriptor: int) -> None:
    """Shut a socket down without closing it, which wakes all who wait for it."""
    with socket.socket(fileno=socket.dup(descriptor)) as duplicate:
        duplicate.shutdown(socket.SHUT_RDWR)


def driver_of(connection: Any) -> Driver:
    """Return the `Driver` for a DB-API or SQLAlchemy connection, or for a `Driver`. Raises ConfigurationError for any other."""
    if Driver in type(connection).__mro__:  # `isinstance` is slow for an abstract class
        return connection  # type: ignore[no-any-return]
    raw = connection.connection.driver_connection if hasattr(connection, "exec_driver_sql") else connection
    if (driver := driver_class(raw.__class__)) is None:
        raise ConfigurationError(f"an SQL history on {type(raw).__module__}.{type(raw).__name__}: expected {EXPECTED_SOURCE}")
    return driver(connection, raw)


@lru_cache(maxsize=32)
def driver_class(connection_class: type) -> type[Driver] | None:
    """Return the `Driver` for a class of connections, or None."""
    packages = (base.__module__.partition(".")[0] for base in connection_class.__mro__)
    return next((load(DRIVERS[name]) for name in packages if name in DRIVERS), None)


def run(connection: Any, statement: str, values: Sequence[Any] = ()) -> Result:
    """Run one statement with `?` placeholders in the connection's current transaction, on any supported driver."""
    return driver_of(connection).execute(statement, values)


@contextmanager
def atomic(driver: Driver) -> Iterator[None]:
    """Run the block in the connection's transaction, or in a new one if the connection would commit each statement."""
    if not driver.needs_begin:
        yield
        return
    driver.execute(driver.begin_statement)
    try:
        yield
    except BaseException:
        with suppress(*driver.errors):
            driver.execute("ROLLBACK")
        raise
    driver.execute("COMMIT")


@contextmanager
def history_errors(driver: Driver, *, at_handlers_commit: bool = False) -> Iterator[None]:
    """Translate the driver's errors in the block into history errors."""
    try:
        yield
    except Exception as error:
        if not isinstance(error, (*driver.errors, UnicodeEncodeError)):
            raise
        if is_missing_table(cause := driver_error(error), "jmsclient_"):
            advice = MISSING_OUTBOX_ADVICE if is_missing_table(cause, "jmsclient_outbox") else MISSING_TABLES_ADVICE
        else:
            advice = load(DIALECTS[driver.database]).advice_for(cause)
        text = f"the history's database: {type(error).__name__}: {error}{advice}"
        if at_handlers_commit and not driver.is_lost and is_constraint_refusal(cause):
            raise HistoryDataError(text) from error
        raise (DatabaseDisconnectedError(text) if driver.is_lost else history_error(text, error)) from error


def is_missing_table(error: BaseException, prefix: str) -> bool:
    """Return whether a driver's error means that a table whose name starts with `prefix` does not exist."""
    return prefix in str(error) and sqlstate(error) == "42P01"
