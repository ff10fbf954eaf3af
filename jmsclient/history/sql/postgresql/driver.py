"""The methods that the dialect needs from a PostgreSQL driver, in addition to the `Driver` interface."""

from __future__ import annotations

import itertools
import re
from abc import abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from jmsclient.history.sql.drivers import Driver, Result

IDLE, ACTIVE, IN_FAILED_TRANSACTION = 0, 1, 3
"""libpq's transaction states."""
NOT_PREPARED_SQLSTATE = "26000"
SHOW_ISOLATION = "SHOW transaction_isolation"


class PostgresqlDriver(Driver):
    """A connection to PostgreSQL. The history prepares no statements behind a pooler, which may switch the server's process."""

    database = "postgresql"
    begin_statement = "BEGIN ISOLATION LEVEL READ COMMITTED"
    _deferred: Sequence[str] = ()

    def execute(self, statement: str, values: Sequence[Any] = ()) -> Result:
        return self.script([statement], values)

    def defer(self, statements: Sequence[str]) -> None:
        self._deferred = statements

    def script(self, statements: Sequence[str], values: Sequence[Any] = ()) -> Result:
        """Run statements with `?` placeholders in as few round trips as possible, and return the last one's result.

        The values are quoted into the text, because the server can bind values only to a single statement.
        """
        statements, self._deferred = [*self._deferred, *statements], ()
        return self._script(statements, values)

    @abstractmethod
    def _script(self, statements: Sequence[str], values: Sequence[Any]) -> Result: ...

    def check_encoding(self) -> None:
        """Raise HistorySetupError if the driver cannot read text in the connection's encoding."""

    def begin_handler(self, statements: Sequence[str], values: Sequence[Any]) -> str:
        """Run the first statements of a handler's transaction, and return its isolation level."""
        return str(self.script([*statements, SHOW_ISOLATION], values).rows[0][0])

    def commit_alone(self, name: str, statement: str, values: Sequence[Any], preamble: Sequence[str] = ()) -> Sequence[Any] | None:
        """Run a frequent statement at READ COMMITTED and commit, in one round trip. Return its rows, or None if it has not run.

        The driver may prepare the statement as `name`. A `preamble` runs first in the same transaction, and must set its isolation.
        """
        return None

    def commit_with(self, statement: str, values: Sequence[Any]) -> bool:
        """Check the handler's savepoint, run a frequent statement and commit, in one round trip.

        Returns:
            False if the driver cannot do that, or the statement had an invalid cast. The transaction is then unchanged.
        """
        return False

    def has_label(self, label: str) -> bool:
        with suppress(*self.errors):  # another thread may close the connection
            return not self.is_closed and self.application_name.endswith(label)
        return False

    @property
    def application_name(self) -> str:
        return str(self.raw.info.parameter_status("application_name") or "")

    @property
    def in_transaction(self) -> bool:
        return bool(self.raw.info.transaction_status != IDLE)

    @property
    def is_closed(self) -> bool:
        return bool(self.raw.closed)

    @property
    def is_streaming(self) -> bool:
        return not self.is_closed and self.raw.info.transaction_status == ACTIVE


def numbered(statement: str) -> str:
    """Replace the `?` placeholders with the server's own."""
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", statement)
