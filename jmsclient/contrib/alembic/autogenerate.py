"""Registers the filter of `jmsclient_alembic` at an import, for an Alembic that does not load it as a plugin."""

from __future__ import annotations

from typing import Any

from alembic import util
from alembic.autogenerate import comparators

from jmsclient_alembic import hide_reports, remove_operations


def ignore_our_tables() -> None:
    """Register the comparator, and hide Alembic's reports of the changes that it removes."""
    # Alembic 1.18 introduced priorities. Earlier releases run their own comparators first.
    last: dict[str, Any] = {"priority": util.DispatchPriority.LAST} if hasattr(util, "DispatchPriority") else {}
    comparators.dispatch_for("schema", **last)(remove_operations)
    hide_reports()
