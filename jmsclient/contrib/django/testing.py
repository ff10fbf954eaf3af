"""Recognises test databases and keeps their outbox separate between tests."""

from __future__ import annotations

import os
from contextlib import closing
from typing import Any

from django.core import mail
from django.db import connections

from jmsclient import ConfigurationError
from jmsclient.contrib.django.database import VENDORS, create_tables, supported_connection


def is_test_database(connection: Any) -> bool:
    """Return whether a test runner has replaced the connection's database."""
    if not hasattr(mail, "outbox"):  # Django's `setup_test_environment` sets this attribute
        return False
    # Parallel test runs add a suffix to this name.
    prefix = os.path.splitext(connection.settings_dict["TEST"]["NAME"] or "test_")[0]
    name = os.path.splitext(connection.settings_dict["NAME"] or "")[0]
    in_memory = connection.vendor == "sqlite" and connection.is_in_memory_db()
    return bool(in_memory or name == prefix or name.startswith(f"{prefix.removesuffix('_')}_"))


def require_test_database(alias: str) -> None:
    """Raise ConfigurationError unless a test's worker may use this database and can see the test's writes."""
    connection = supported_connection(alias)
    if not is_test_database(connection) or connection.in_atomic_block:
        raise ConfigurationError(
            f"to run a DjangoWorker in a test, {alias!r} must be a test database with real commits: "
            "use @pytest.mark.django_db(transaction=True) or a TransactionTestCase"
        )


def release_relay_leases(alias: str) -> None:
    """Delete all relay leases. A crashed relay's lease would not expire, because the test's clock does not affect the database."""
    with closing(connections.create_connection(alias)) as connection, connection.cursor() as cursor:
        cursor.execute("DELETE FROM jmsclient_outbox_leases")


def reset_test_tables(using: str, **_: Any) -> None:
    """Create and empty the jmsclient tables of a test database, on `post_migrate`.

    Django's `flush` and `--no-migrations` cover only the tables of models.
    """
    connection = connections[using]
    if connection.vendor in VENDORS and is_test_database(connection):
        create_tables(connection)
        with connection.cursor() as cursor:
            for table in ("jmsclient_outbox", "jmsclient_entries", "jmsclient_parked"):
                cursor.execute(f"DELETE FROM {table}")  # noqa: S608  constants
