"""The table in which the SQL histories keep notices, such as heartbeats."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from jmsclient.history.notices import Notice
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Transaction

TABLE = "jmsclient_notices"
_PURGE = "DELETE FROM jmsclient_notices WHERE expires_at <= ?"
_READ = "SELECT name, text, posted_at FROM jmsclient_notices WHERE namespace = ? AND subject = ? AND expires_at > ?"


class SqlNoticeBoard:
    """A `NoticeBoard` in a table. `writing` and `reading` lend a connection, and `now(driver)` returns the store's time."""

    def __init__(self, namespace: str, *, writing: Transaction, reading: Transaction, now: Callable[[Any], float]) -> None:
        self._namespace = quote(namespace, errors="surrogatepass")
        self._borrow_write_connection = writing
        self._borrow_read_connection = reading
        self._now = now

    def post(self, subject: str, name: str, text: str, ttl: float) -> None:
        with self._borrow_write_connection() as driver:
            now = self._now(driver)
            driver.execute(_PURGE, (now,))
            driver.execute(dialect_of(driver).post_notice, (self._namespace, subject, name, text, now, now + ttl))

    def read(self, subject: str) -> list[Notice]:
        with self._borrow_read_connection() as driver:
            now = self._now(driver)
            rows = driver.execute(_READ, (self._namespace, subject, now)).rows
        return [Notice(name, text, max(0.0, now - posted_at)) for name, text, posted_at in rows]
