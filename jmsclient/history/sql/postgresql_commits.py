# ruff: noqa: S608  statements are built from constants
"""Sends claims or completions together with their COMMIT, on the psycopg connections that a history opens itself.

These are the statements that a handler with a `HistoryTransaction` needs for every message, so they are also prepared, unless a
pooler stands between the connection and the server. Whatever they cannot do is left to `EntryBatch`.
"""

from __future__ import annotations

import itertools
import re
import sys
from collections.abc import Sequence
from typing import Any
from weakref import WeakKeyDictionary

from jmsclient.history.entries import Claim, Complete, Reply
from jmsclient.history.failures import sqlstate
from jmsclient.history.sql import postgresql
from jmsclient.history.sql.drivers import IN_FAILED_TRANSACTION, RELEASE_SAVEPOINT, SAVEPOINT_NAME, SET_SAVEPOINT
from jmsclient.history.sql.psycopg_scripts import execute

PREPARE_AFTER = 5
"""The number of uses after which a connection prepares the statements, so that a short-lived one does not pay for it."""
_NOT_PREPARED, _INVALID_TEXT = "26000", "22P02"
# The server skips the COMMIT only after an error, and SQL has no statement that raises one. The cast fails with a text that
# explains itself in the server's log.
_COMPLETE_ALL = f"""WITH written AS ({postgresql.UPSERT}) SELECT CASE WHEN count(*) = ? THEN 0 ELSE
    CAST('jmsclient: harmless; ' || count(*) || ' entries were unchanged claims, and the others are checked next' AS int) END
    FROM written"""
_NAMES = {postgresql.LOCK: "jmsclient_lock", postgresql.UPSERT: "jmsclient_upsert", _COMPLETE_ALL: "jmsclient_complete"}
_EXECUTE = {text: f"EXECUTE {name}({', '.join('?' * text.count('?'))})" for text, name in _NAMES.items()}


class PreparedStatements:
    """The state of the prepared statements on one connection."""

    def __init__(self) -> None:
        self._uses = 0
        self.available = False

    def prepare_if_due(self, raw: Any, preamble: Sequence[str]) -> None:
        """Prepare the statements once, if the connection leads directly to a server process.

        A pooler makes up the process id that it reports at login, because it may run each transaction in another process.
        """
        self._uses += 1
        if self._uses != PREPARE_AFTER:
            return
        query = "SELECT pg_backend_pid(), ARRAY(SELECT name FROM pg_prepared_statements)"
        [(process, existing)] = execute(raw, [*preamble, query])
        if process == raw.info.backend_pid:
            if missing := [f"PREPARE {name} AS {_numbered(text)}" for text, name in _NAMES.items() if name not in existing]:
                execute(raw, missing)
            self.available = True

    def use(self, *statements: str) -> list[str]:
        """Return the statements, in their prepared form if that is available."""
        return [_EXECUTE[text] if self.available else text for text in statements]


_prepared: WeakKeyDictionary[Any, PreparedStatements] = WeakKeyDictionary()


def claim(raw: Any, namespace: str, claims: Sequence[Claim], preamble: Sequence[str], clock_offset: float) -> list[Reply | None]:
    """Run the `preamble` statements, claim the ids that have no entry, and commit.

    Returns:
        The reply to each claim, or None for a claim that was not applied.
    """
    prepared = _statements_of(raw)
    prepared.prepare_if_due(raw, preamble)
    script = [*preamble, *prepared.use(postgresql.LOCK, postgresql.UPSERT), "COMMIT"]
    try:
        rows = execute(raw, script, postgresql.upsert_values(namespace, claims, clock_offset))
    except sys.modules["psycopg"].Error as error:
        if not _was_deallocated(raw, error):
            raise
        raw.rollback()
        rows = ()
    return postgresql.upsert_replies(claims, rows)


def complete(raw: Any, namespace: str, completions: Sequence[Complete], clock_offset: float) -> bool:
    """Check the handler's savepoint, complete the entries and commit.

    Return False, with the transaction as the handler left it, unless each entry is a claim with its completion's token.
    """
    prepared = _statements_of(raw)
    prepared.prepare_if_due(raw, [RELEASE_SAVEPOINT, SET_SAVEPOINT])
    script = [RELEASE_SAVEPOINT, SET_SAVEPOINT, *prepared.use(postgresql.LOCK, _COMPLETE_ALL), "COMMIT"]
    try:
        execute(raw, script, (*postgresql.upsert_values(namespace, completions, clock_offset), len(completions)))
    except sys.modules["psycopg"].Error as error:
        # After an error of the COMMIT itself, no transaction is open.
        is_open = raw.pgconn.transaction_status == IN_FAILED_TRANSACTION
        if not (is_open and (sqlstate(error) == _INVALID_TEXT or _was_deallocated(raw, error))):
            raise
        execute(raw, [f"ROLLBACK TO SAVEPOINT {SAVEPOINT_NAME}"])
        return False
    return True


def _statements_of(raw: Any) -> PreparedStatements:
    if (prepared := _prepared.get(raw)) is None:
        prepared = _prepared[raw] = PreparedStatements()
    return prepared


def _was_deallocated(raw: Any, error: BaseException) -> bool:
    """Return whether the prepared statements are missing, and stop using them if so.

    psycopg deallocates all statements when a handler rolls back to a savepoint or drops a table.
    """
    if missing := sqlstate(error) == _NOT_PREPARED:
        _statements_of(raw).available = False
    return missing


def _numbered(statement: str) -> str:
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", statement)
