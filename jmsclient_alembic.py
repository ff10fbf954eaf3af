"""Keeps the history and outbox tables, which have no models, out of `alembic revision --autogenerate` and `alembic check`.

A plugin cannot add an `include_name` filter, so a comparator removes the operations after Alembic has generated them.

Alembic 1.18 and later load `plugin` in the middle of `import alembic`, in every environment that has jmsclient installed. This
module is therefore outside the package and imports nothing from it, so that no error in jmsclient can break Alembic.
"""

from __future__ import annotations

import logging
import re
import warnings
from collections.abc import Iterator
from types import ModuleType
from typing import Any

TABLES = (
    "jmsclient_entries",
    "jmsclient_parked",
    "jmsclient_clock",
    "jmsclient_notices",
    "jmsclient_outbox",
    "jmsclient_outbox_leases",
)
EXPRESSION_INDEX = "jmsclient_outbox_keys"
_DETECTED_CHANGE = re.compile(rf"(Detected|Ignoring) .*['.]({'|'.join(TABLES)})['.]")
_LOGGERS = [f"alembic.autogenerate.compare{module}" for module in ("", ".tables", ".constraints", ".types", ".server_defaults")]


def remove_operations(context: object, upgrade: Any, *_: object) -> None:
    """Remove the operations on our tables from a generated migration. This is a comparator for the target `schema`."""
    try:
        upgrade.ops[:] = [operation for operation in upgrade.ops if getattr(operation, "table_name", None) not in TABLES]
    except Exception as error:  # noqa: BLE001  # a later Alembic may pass other objects
        _report_failure(error)


def hide_reports() -> None:
    """Hide Alembic's reports of the changes that `remove_operations` removes."""
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(_is_about_another_table)
    warnings.filterwarnings("ignore", f"Skipped unsupported reflection of expression-based index {EXPRESSION_INDEX}$")


def _is_about_another_table(record: logging.LogRecord) -> bool:
    try:
        return not _DETECTED_CHANGE.match(record.getMessage())
    except Exception:  # noqa: BLE001  # the log's handler reports a malformed record, whereas a filter's error would reach Alembic
        return True


def _report_failure(error: Exception) -> None:
    """Log the error. A Python warning could be turned into an exception."""
    logging.getLogger("alembic.jmsclient").error(
        "jmsclient's plugin failed with %r; remove the operations on the jmsclient_ tables from each generated migration", error
    )


class _AlembicPlugin(ModuleType):
    """The entry point. Alembic iterates over it before release 1.20.1, and expects a module from then on, so it is both."""

    def __iter__(self) -> Iterator[ModuleType]:
        yield self

    def setup(self, plugin: Any) -> None:
        """Register the comparator, to run after Alembic's own."""
        try:
            from alembic.util import DispatchPriority

            plugin.add_autogenerate_comparator(remove_operations, "schema", priority=DispatchPriority.LAST)
            hide_reports()
        except Exception as error:  # noqa: BLE001  # any error here would make `import alembic` fail
            _report_failure(error)


plugin = _AlembicPlugin(__name__)
