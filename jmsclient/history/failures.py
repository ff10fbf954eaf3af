"""Classifies store failures for all histories, without importing their drivers.

- `HistoryDataError`: the store refuses one message's data. Only that message fails.
- `HistorySetupError`: an operator has to change the configuration. Messages wait.
- `HistoryUnavailableError`: an outage. Messages wait. Unknown errors count as outages, because waiting loses nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from jmsclient.errors import HistoryDataError, HistorySetupError, HistoryUnavailableError

# The prefixes are matched against PostgreSQL's SQLSTATE, SQLite's error name, and the text and class name of a Redis error.
_DATA_ERROR_PREFIXES = (
    "22",  # an invalid value, or a character that the database's encoding lacks
    "23",  # a violated constraint; a deferred constraint is reported at COMMIT
    "54000",  # a row or index entry that is too large
    "SQLITE_TOOBIG",
    "SQLITE_CONSTRAINT",
    "string exceeds maximum allowed size",
    "Protocol error: invalid bulk length",
)
_SETUP_ERROR_PREFIXES = (
    "28",  # the login is refused
    "3D",  # no such database
    "3F",  # no such schema
    "42",  # a missing table, column or privilege
    "SQLITE_NOTADB",
    "no such table",
    "no such column",
    "invalid username-password pair",
    "Authentication required",
    "NoPermissionError",
    "The user executing the script",
    "ACL failure in script",
    "DB index is out of range",
)
_WRITE_OUTAGE_PREFIXES = (
    "25006",  # the database is read-only, for example a standby
    "53100",  # a full disk
    "58030",  # an I/O error
    "canceling statement due to conflict with recovery",
    "SQLITE_FULL",
    "SQLITE_IOERR",
    "SQLITE_READONLY",
)
# These errors are matched by text, because psycopg has no SQLSTATE for a failed connection attempt. The last two patterns are the
# timeouts of psycopg's and SQLAlchemy's pools.
_CONNECTIONS_EXHAUSTED_PATTERN = re.compile(
    "too many (clients|connections)|connection slots are reserved|no more connections allowed"
    "|couldn't get a connection|QueuePool limit",
    re.IGNORECASE,
)
_WRAPAROUND_TEXT = "database is not accepting commands"
"""The error text of PostgreSQL's protection against transaction id wraparound.

This error is an outage, although it has the same SQLSTATE as an oversized row.
"""


class DatabaseDisconnectedError(HistoryUnavailableError):
    """The connection to the history's database was lost, or was closed because the server did not respond."""


class ConnectionsExhaustedError(HistoryUnavailableError):
    """The history's database, or a pool in front of it, has no free connection."""


def history_error(text: str, cause: BaseException) -> HistoryUnavailableError:
    """Return the history error that corresponds to a driver's error, with `text` as its message."""
    error = driver_error(cause)
    if isinstance(error, UnicodeEncodeError) or (_matches(error, _DATA_ERROR_PREFIXES) and _WRAPAROUND_TEXT not in str(error)):
        return HistoryDataError(text)
    return HistorySetupError(text) if _matches(error, _SETUP_ERROR_PREFIXES) else HistoryUnavailableError(text)


def is_write_outage(error: BaseException) -> bool:
    """Return whether a driver's error means that the database currently accepts no writes."""
    return _matches(error, _WRITE_OUTAGE_PREFIXES)


def is_exhausted(error: BaseException) -> bool:
    """Return whether a connection attempt has failed because all connections are in use."""
    return _CONNECTIONS_EXHAUSTED_PATTERN.search(str(error)) is not None


def causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and its chained causes, including the members of exception groups."""
    pending, seen = [error], set()
    while pending:
        if id(error := pending.pop()) not in seen:
            seen.add(id(error))
            yield error
            if (cause := error.__cause__ or error.__context__) is not None:
                pending.append(cause)
            if isinstance(error, BaseExceptionGroup):
                pending += error.exceptions


def driver_error(error: BaseException) -> BaseException:
    """Return the driver's error that SQLAlchemy has wrapped, or else the error itself."""
    return getattr(error, "orig", None) or error


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE code of a psycopg or psycopg2 error, or None."""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def _matches(error: BaseException, prefixes: tuple[str, ...]) -> bool:
    text = str(error)
    descriptions = (
        sqlstate(error),
        getattr(error, "sqlite_errorname", None),
        type(error).__name__,
        None if text[:1].isdigit() else text,
    )
    return any(description.startswith(prefixes) for description in descriptions if description)
