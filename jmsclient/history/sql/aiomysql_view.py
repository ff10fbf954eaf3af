"""The blocking view of an aiomysql connection."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any

from jmsclient.history.sql.blocking_views import BlockingView, DriverTraffic, StatementResult
from jmsclient.history.sql.loop_pool import LentConnection, LoopPool


class AiomysqlView(BlockingView):
    """A `BlockingView` of an aiomysql connection, with the attributes of a PyMySQL connection that the history reads."""

    view_of = "pymysql"

    def __init__(self, connection: LentConnection, pool: LoopPool) -> None:
        super().__init__(connection, pool)
        self.errors = (sys.modules["pymysql"].Error, OSError)

    @property
    def closed(self) -> bool:
        reader, writer = self._driver._reader, self._driver._writer
        return reader is None or writer is None or bool(reader.at_eof() or writer.is_closing())

    @property
    def open(self) -> bool:
        return not self.closed

    @property
    def _closed(self) -> bool:
        return self._traffic.was_cancelled

    @property
    def _result(self) -> Any:
        return self._driver._result

    def insert_id(self) -> int:
        return int(self._driver.insert_id())

    def begin(self) -> None:
        if self._driver.get_autocommit():
            self._wait(self._driver.autocommit(False))

    def _instrument(self) -> DriverTraffic:
        driver = self._driver
        traffic = DriverTraffic(driver._writer.get_extra_info("socket"))
        driver._read_packet = traffic.tracked(driver._read_packet)
        say_goodbye = driver.ensure_closed

        async def ensure_closed() -> None:
            with closing(driver), suppress(OSError, RuntimeError):  # aiomysql leaves a connection open if the goodbye fails
                await say_goodbye()

        driver.ensure_closed = ensure_closed
        return traffic

    async def _execute(self, script: str, values: Sequence[Any]) -> StatementResult:
        assert not values, "`mysql_driver.render` has written the values into the statement"
        await self._driver.query(script)  # a cursor would turn the server's notes into Python warnings
        result = self._driver._result
        while self._driver._result.has_next:
            await self._driver.next_result()
        return StatementResult(result.description, result.rows or (), result.affected_rows)
