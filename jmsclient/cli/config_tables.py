"""The rows of `jmsclient config` for settings per destination and per trigger."""

from __future__ import annotations

import math
from collections.abc import Iterator
from enum import Enum

from jmsclient.jms.settings.destinations import FLAGS
from jmsclient.jms.settings.tables import TableValue
from jmsclient.transport.redaction import redact
from jmsclient.worker import Worker
from jmsclient.worker.trigger_tables import TriggerTables
from jmsclient.worker.worker import config_of

ConfigRow = dict[str, object]


def table_rows(tables: TriggerTables, worker: Worker | None) -> Iterator[ConfigRow]:
    """Yield the tables' values. With a worker, yield the values that apply to each of its triggers."""
    for one in tables.destinations.values:
        yield _row(one, None, one.value) | {"destination": one.pattern}
    if worker is None:
        yield from (_row(one, one.pattern, one.value) for one in tables.values)
        return
    for name, declared in config_of(worker).declared().items():
        definition = config_of(worker).definitions[name]
        values = tables.of(definition)
        for key, one in values.items():
            if key.startswith("retry."):
                yield _row(one, name, getattr(declared["retry"], key.removeprefix("retry."), None))
            elif key not in ("history", "concurrency"):  # these two are shown with the worker's settings
                yield _row(one, name, declared[key] if key in declared else getattr(declared["options"], key))
        for destination in definition.destinations:
            for key, one in tables.destinations.of(destination).items():
                if key in FLAGS:
                    yield _row(one, name, getattr(tables.destinations.resolve(destination), FLAGS[key]))
                elif key not in values:
                    yield _row(one, name, declared["prefetch"] if key == "prefetch" else one.value)


def _row(one: TableValue, trigger: str | None, used: object) -> ConfigRow:
    row: ConfigRow = {"setting": one.key, "trigger": trigger, "value": _shown(one.key, used), "from": one.origin}
    if used != one.value:
        row |= {"from": f"trigger {trigger!r}", "overrides": [{"value": _shown(one.key, one.value), "from": one.origin}]}
    return row


def _shown(key: str, value: object) -> object:
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, int | float | None) and value != math.inf:
        return value
    return redact(str(value)) if key == "history" else getattr(value, "__name__", str(value))
