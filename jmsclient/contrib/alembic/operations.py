"""Creates and drops fixed versions of the history and outbox tables in an Alembic migration.

`versions/N.DATABASE.sql` leads from version N - 1 to N. A released file never changes. Blank lines separate its statements.
Each must also work if a worker has already made its change.
"""

from __future__ import annotations

import re
from importlib.resources import files

from alembic import op

from jmsclient.errors import ConfigurationError

LATEST_VERSION = 2
_DATABASES = {"postgresql": "postgresql", "mysql": "mysql", "mariadb": "mysql", "sqlite": "sqlite"}


def create_tables(*, version: int) -> None:
    """Create the history and outbox tables, or upgrade them to a version. Existing tables keep their rows.

    Args:
        version: A literal number: 1 for the tables of release 0.2, or 2 for those of 0.3. Its statements never change.

    Raises:
        ConfigurationError: This release does not have the version, or the database is unsupported.
    """
    for statement in statements(op.get_context().dialect.name, version):
        op.execute(statement)


def drop_tables(*, version: int) -> None:
    """Drop the history and outbox tables, with all entries, parked messages and unsent messages in them.

    Args:
        version: The version that the migration's `upgrade` creates. A migration that only upgrades the tables needs no downgrade.

    Raises:
        ConfigurationError: As for `create_tables`.
    """
    script = "\n".join(statements(op.get_context().dialect.name, version))
    for table in re.findall(r"CREATE TABLE IF NOT EXISTS (\w+)", script):
        op.execute(f"DROP TABLE IF EXISTS {table}")


def statements(dialect: str, version: int) -> list[str]:
    """Return the statements of all versions up to `version`."""
    if dialect not in _DATABASES:
        raise ConfigurationError(f"the history and the outbox need PostgreSQL, MySQL, MariaDB or SQLite, not {dialect}")
    if type(version) is not int or not 1 <= version <= LATEST_VERSION:
        raise ConfigurationError(
            f"version={version!r}: expected a whole number from 1 up to this release's latest version, {LATEST_VERSION}"
        )
    folder = files(__package__) / "versions"
    scripts = [(folder / f"{number}.{_DATABASES[dialect]}.sql").read_text("utf-8") for number in range(1, version + 1)]
    return [statement.strip().removesuffix(";") for script in scripts for statement in script.split("\n\n")]
