"""The driver aiomysql in an AsyncEngine."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import aiomysql  # type: ignore[import-untyped]

from jmsclient.history.sql.async_driver import AsyncDriver
from jmsclient.history.sql.mysql.driver import MysqlDriver


class AiomysqlDriver(AsyncDriver, MysqlDriver):
    """An aiomysql connection."""

    package = "aiomysql"

    @staticmethod
    def abort(raw: Any) -> None:
        with suppress(RuntimeError):  # the loop is closed
            raw.close()

    def set_autocommit(self, value: bool) -> None:
        self.wait(lambda: self.raw.autocommit(value))

    def _query(self, statement: str) -> tuple[Sequence[Any] | None, Sequence[Any], int]:
        async def query() -> tuple[Sequence[Any] | None, Sequence[Any], int]:
            if not statement.startswith(
                ("SELECT", "SHOW", "EXPLAIN")
            ):  # a cursor would turn the server's notes into Python warnings
                return None, (), await self.raw.query(statement)
            # MySQL warns that this table is deprecated, but its successor can be turned off. An unbuffered cursor ignores warnings.
            is_deprecated = statement.startswith("SELECT 1 FROM information_schema.processlist")
            async with (aiomysql.SSCursor if is_deprecated else aiomysql.Cursor)(self.raw) as cursor:
                await cursor.execute(statement)
                rows = await cursor.fetchall()
                return cursor.description, rows, len(rows)

        return self.wait(query)

    @property
    def in_transaction(self) -> bool:
        return bool(self.raw.get_transaction_status())

    @property
    def is_closed(self) -> bool:
        return bool(self.raw.closed)
