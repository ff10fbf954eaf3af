"""The app's system checks. None of them connects to a database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from django.apps import apps
from django.core import checks
from django.db import router

from jmsclient import ConfigurationError
from jmsclient.contrib.django.conf import history_alias, project_settings
from jmsclient.contrib.django.database import VENDORS, connection_for, supported_connection

MAX_LISTED_MODELS = 5


def check_settings(**_: Any) -> list[Any]:
    """Report an invalid `JMSCLIENT` setting, and database configurations that break the transaction guarantees."""
    try:
        settings = project_settings()
        aliases = {settings.database} if connection_for(settings.database).vendor in VENDORS else set()
        if alias := history_alias(settings.history):
            aliases.add(supported_connection(alias).alias)
    except ConfigurationError as error:
        return [checks.Error(str(error), id="jmsclient.E001")]
    problems = []
    for alias in sorted(aliases):
        problems += [*_check_routers(alias), *_check_sqlite(alias)]
    return problems


def _check_routers(alias: str) -> Iterator[Any]:
    labels_by_database: dict[str, list[str]] = {}
    for model in apps.get_models():
        # Skip a model whose database router raises because it needs a request or an instance. The writes of that model are checked
        # at run time instead.
        with suppress(Exception):
            if (other := router.db_for_write(model)) != alias:
                labels_by_database.setdefault(other, []).append(model._meta.label)
    for other, labels in labels_by_database.items():
        names = ", ".join(labels[:MAX_LISTED_MODELS]) + (" and other models" if len(labels) > MAX_LISTED_MODELS else "")
        yield checks.Warning(
            f"Writes of {names} go to database {other!r}, so they do not commit with the history entries or outbox messages "
            f"in {alias!r}",
            hint="Make DATABASE_ROUTERS and JMSCLIENT['DATABASE'] agree. Silence this check if no handler writes these models, "
            "and no message depends on their transactions.",
            id="jmsclient.W002",
        )


def _check_sqlite(alias: str) -> Iterator[Any]:
    connection = connection_for(alias)
    mode = str(connection.settings_dict["OPTIONS"].get("transaction_mode")).upper()
    if connection.vendor == "sqlite" and mode not in ("IMMEDIATE", "EXCLUSIVE"):
        yield checks.Warning(
            f"Database {alias!r} is SQLite with deferred transactions, so an atomic() block that reads before it writes fails "
            "with 'database is locked' while a worker or relay writes",
            hint=f"Set DATABASES[{alias!r}]['OPTIONS'] = {{'transaction_mode': 'IMMEDIATE'}}.",
            id="jmsclient.W003",
        )
