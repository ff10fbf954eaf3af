"""Keeps the history and outbox tables, which have no models, out of `alembic revision --autogenerate` and `alembic check`.

An import cannot add an `include_name` filter, so a comparator removes the operations after Alembic has generated them.
"""

from __future__ import annotations

import logging
import re
import warnings
from typing import Any

from alembic import util
from alembic.autogenerate import comparators
from alembic.autogenerate.api import AutogenContext
from alembic.operations.ops import UpgradeOps

from jmsclient.history.sql.statements import KEY_INDEX
from jmsclient.history.sql.tables import HISTORY_TABLES, OUTBOX_TABLES

_TABLES = (*HISTORY_TABLES, *OUTBOX_TABLES)
_DETECTED_CHANGE = re.compile(rf"(Detected|Ignoring) .*['.]({'|'.join(_TABLES)})['.]")
_LOGGERS = [f"alembic.autogenerate.compare{module}" for module in ("", ".tables", ".constraints", ".types", ".server_defaults")]


def ignore_our_tables() -> None:
    """Register the comparator, and hide Alembic's reports of the changes that it removes."""
    # Alembic 1.18 introduced priorities. Earlier releases run their own comparators first.
    last: dict[str, Any] = {"priority": util.DispatchPriority.LAST} if hasattr(util, "DispatchPriority") else {}
    comparators.dispatch_for("schema", **last)(_remove_operations)
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(lambda record: not _DETECTED_CHANGE.match(record.getMessage()))
    warnings.filterwarnings("ignore", f"Skipped unsupported reflection of expression-based index {KEY_INDEX}$")


def _remove_operations(context: AutogenContext, upgrade: UpgradeOps, schemas: object) -> Any:
    upgrade.ops[:] = [operation for operation in upgrade.ops if getattr(operation, "table_name", None) not in _TABLES]
