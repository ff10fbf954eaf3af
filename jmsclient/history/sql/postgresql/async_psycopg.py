"""The driver psycopg in an AsyncEngine."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import psycopg

from jmsclient.history.sql.async_driver import AsyncDriver
from jmsclient.history.sql.drivers import shut_down
from jmsclient.history.sql.postgresql.driver import PostgresqlDriver
from jmsclient.history.sql.postgresql.psycopg import PsycopgDriver, Steps


class AsyncPsycopgDriver(AsyncDriver, PsycopgDriver):
    """A psycopg `AsyncConnection`."""

    execute = PostgresqlDriver.execute

    @staticmethod
    def abort(raw: Any) -> None:
        with suppress(OSError, psycopg.Error):
            shut_down(raw.fileno())

    def set_autocommit(self, value: bool) -> None:
        self.wait(lambda: self.raw.set_autocommit(value))

    def _run_steps(self, steps: Steps) -> Any:
        return self.wait(lambda: self.raw.wait(steps))
