"""The history in a Django database, and its URL scheme `django:ALIAS`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from jmsclient import ConfigurationError
from jmsclient.contrib.django.conf import history_alias
from jmsclient.contrib.django.database import DjangoDatabase
from jmsclient.contrib.django.routing import watching_other_databases
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.contract import Completions
from jmsclient.history.local_urls import local_address


class DjangoHistory(SqlHistory):
    """A history whose `HistoryTransaction` is Django's `atomic()` block. Thread-safe.

    Args:
        using: The alias of a migrated PostgreSQL, MySQL, MariaDB or SQLite database.
        **options: `namespace`, `may_forget` and `operation_timeout`, as for `SqlHistory`.

    Raises:
        ConfigurationError: The alias is unknown, or the database is unsupported.
    """

    def __init__(self, using: str = "default", **options: Any) -> None:
        self._using = using
        self._django = DjangoDatabase(using)
        super().__init__(self._django, create=False, **options)
        self.display_url = f"django:{using}"

    @contextmanager
    def transaction(self, completion: Completions) -> Iterator[HistoryTransaction]:
        # Stop watching other databases before the commit, because `on_commit` callbacks may write to any database.
        with self._django.transaction(self, completion) as transaction, watching_other_databases(self._using):
            yield transaction


def from_url(url: str, **options: Any) -> DjangoHistory:
    """Open a `django:ALIAS` URL for `open_history`."""
    try:
        return DjangoHistory(history_alias(url) or "default", may_forget=local_address(url).may_forget, **options)
    except ImproperlyConfigured as error:
        raise ConfigurationError(f"a django: history needs the project's settings; use manage.py jmsclient ({error})") from error
