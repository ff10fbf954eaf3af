"""The driver psycopg2. Its connections are C objects, so a handler's calls cannot be tracked."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from jmsclient.history.failures import causes, is_write_outage
from jmsclient.history.sql.drivers import Result
from jmsclient.history.sql.postgresql.driver import PostgresqlDriver

_BROKEN = 2


class Psycopg2Driver(PostgresqlDriver):
    """A psycopg2 connection."""

    package = "psycopg2"
    sees_all_waits = False

    def _script(self, statements: Sequence[str], values: Sequence[Any]) -> Result:
        self._join_transaction()
        result = self._execute_with(self.raw, "; ".join(statements).replace("?", "%s"), values, cursor_factory=None)
        # psycopg2 returns binary data as a memoryview of characters, which never equals bytes.
        result.rows = [tuple(bytes(value) if isinstance(value, memoryview) else value for value in row) for row in result.rows]
        return result

    @property
    def is_lost(self) -> bool:
        return super().is_lost or self.raw.closed == _BROKEN

    def _wrappers(self) -> dict[str, Callable[..., Any]]:
        return {}

    def outage_in(self, error: BaseException) -> BaseException | None:
        own = (cause for cause in causes(error) if getattr(getattr(cause, "cursor", None), "connection", None) is self.raw)
        return next(filter(is_write_outage, own), None)
