"""Tells three kinds of store failure apart, for all histories and without importing their drivers.

- `HistoryDataError`: the store refuses one message's data. That message fails alone.
- `HistorySetupError`: an operator has to change the set-up. Messages wait.
- `HistoryUnavailableError`: an outage. Messages wait. Unknown errors count as outages, because waiting loses nothing.
"""

from __future__ import annotations

from jmsclient.errors import HistoryDataError, HistorySetupError, HistoryUnavailableError

# Prefixes of PostgreSQL's SQLSTATE, SQLite's error name, or the text of a Redis error.
_DATA = (
    "22",  # an invalid value, or a character that the database's encoding lacks
    "23",  # a violated constraint, which a deferred one reports at COMMIT
    "54000",  # a row or index entry that is too large
    "SQLITE_TOOBIG",
    "SQLITE_CONSTRAINT",
    "string exceeds maximum allowed size",
    "Protocol error: invalid bulk length",
)
_SETUP = (
    "28",  # the login is refused
    "3D",  # no such database
    "3F",  # no such schema
    "42",  # a missing table, column or privilege
    "SQLITE_NOTADB",
    "no such table",
    "no such column",
    "invalid username-password pair",
    "Authentication required",
    "this user has no permissions",
)
_WRAPAROUND = "database is not accepting commands"
"""PostgreSQL's protection against transaction id wraparound is an outage, but has the code of an oversized row."""


def history_error(text: str, cause: BaseException) -> HistoryUnavailableError:
    """Return an error with this text, of the kind that a driver's error stands for."""
    error = driver_error(cause)
    signs = [sqlstate(error) or "", getattr(error, "sqlite_errorname", None) or ""]
    if not str(error)[:1].isdigit():
        signs.append(str(error))
    if isinstance(error, UnicodeEncodeError) or (any(sign.startswith(_DATA) for sign in signs) and _WRAPAROUND not in str(error)):
        return HistoryDataError(text)
    if any(sign.startswith(_SETUP) for sign in signs):
        return HistorySetupError(text)
    return HistoryUnavailableError(text)


def driver_error(error: BaseException) -> BaseException:
    """Return the driver's error that SQLAlchemy has wrapped, or else the error itself."""
    return getattr(error, "orig", None) or error


def sqlstate(error: BaseException) -> str | None:
    """Return PostgreSQL's code of a psycopg or psycopg2 error."""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
