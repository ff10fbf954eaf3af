"""The triggers on which the sentences of `jmsclient explain` are proved. Together they have every pair of the settings' values."""

from __future__ import annotations

import random
from functools import cache
from itertools import combinations, product
from typing import Any

Configuration = dict[str, Any]

FACTORS: dict[str, tuple[Any, ...]] = {
    "history": ("durable", None, "memory", "transaction"),
    "source": ("queue", "topic", "subscription"),
    "form": ("serial", "concurrent", "keyed", "unordered", "batch", "micro_batch"),
    "sends": ("plain", "transacted", "outbox"),
    "is_async": (False, True),
    "id_from": (None, "properties.order"),
    "resolver": (None, "NEW", "IN_DOUBT"),
    "in_doubt": (None, "dead_letter", "run", "redeliver", "acknowledge"),
    "in_progress": ("redeliver", "in_doubt"),
    "abandoned": ("ask", "retry"),
    "body_check": (None, True),
    "on_duplicate": (False, True),
    "history_unavailable": ("suspend", "run", "in_doubt", "resolver"),
    "non_persistent": ("check", "read_ahead", "bypass"),
    "read_ahead": (None, "NO", "DELIVER_ALL", "DELIVER_CURRENT"),
    "grace": (None, 50),
    "retry": (None, "default", "own_error", "every_error"),
    "on_retry_failure": ("throw", "suspend", "monitor"),
    "on_error": ("dead_letter", "redeliver", "acknowledge"),
    "error_destination": (None, "orders.failed"),
    "timeout": (None, 100),
    "suspend_after": (None, 2),
    "limit": (None, "dead_letter", "acknowledge"),
}
"""The values of each setting. The first is the usual one."""
USUAL: Configuration = {name: values[0] for name, values in FACTORS.items()}

REFUSED: tuple[Configuration, ...] = (
    {"history": None, "id_from": "properties.order"},
    {"history": None, "on_duplicate": True},
    {"history": None, "sends": "outbox"},
    {"history": "transaction", "sends": "transacted"},
    {"history": "transaction", "is_async": True},  # needs PostgreSQL
    {"history_unavailable": "resolver", "resolver": None},
    {"history_unavailable": "resolver", "sends": "outbox"},
    {"history_unavailable": "run", "sends": "outbox"},
    {"sends": "transacted", "form": "keyed"},
    {"sends": "transacted", "form": "concurrent", "source": "topic"},
    {"on_duplicate": True, "form": "batch"},
)
"""The combinations with which a worker does not start."""

_DURABLE_QUEUE = {"history": "durable", "source": "queue"}
_TAKEN = {**_DURABLE_QUEUE, "sends": "plain", "non_persistent": "read_ahead", "read_ahead": "DELIVER_ALL"}
_RERUNS = {**_DURABLE_QUEUE, "in_doubt": "run", "resolver": None, "non_persistent": "check", "timeout": 100}
BEYOND_PAIRS: tuple[Configuration, ...] = (
    {**_DURABLE_QUEUE, "in_doubt": None, "resolver": None, "abandoned": "ask", "sends": "outbox", "in_progress": "redeliver"},
    {**_DURABLE_QUEUE, "resolver": "NEW", "abandoned": "ask", "on_retry_failure": "monitor", "sends": "transacted"},
    {**_DURABLE_QUEUE, "in_doubt": "run", "timeout": 100, "is_async": False, "sends": "plain", "read_ahead": "NO"},
    {**_TAKEN, "grace": None, "on_error": "redeliver", "in_doubt": "redeliver", "body_check": True},
    {**_TAKEN, "grace": 50, "history_unavailable": "in_doubt", "in_doubt": "redeliver"},
    {"history": "transaction", "source": "queue", "form": "batch", "timeout": 100, "in_progress": "redeliver"},
    {"history": None, "source": "queue", "on_error": "redeliver", "resolver": None, "in_doubt": None, "read_ahead": None},
    {"is_async": True, "timeout": 100, "retry": "default", "on_retry_failure": "throw"},
    {**_RERUNS, "form": "keyed", "is_async": False, "on_retry_failure": "monitor", "retry": "default"},
    {**_RERUNS, "form": "concurrent", "is_async": True},
)
"""Combinations of more than two settings that have a rule or a sentence of their own."""


def is_allowed(partial: Configuration) -> bool:
    return not any(refused.items() <= partial.items() for refused in REFUSED)


def pairs_of(configuration: Configuration) -> set[frozenset[tuple[str, Any]]]:
    return set(map(frozenset, combinations(configuration.items(), 2)))


def allowed_pairs() -> list[Configuration]:
    pairs = (
        dict(zip(names, values, strict=True))
        for names in combinations(FACTORS, 2)
        for values in product(*map(FACTORS.__getitem__, names))
    )
    return list(filter(is_allowed, pairs))


@cache
def configurations() -> list[Configuration]:
    """Return the same configurations in every run. Each further one starts from a pair that the earlier ones lack."""
    chance = random.Random(0)
    missing = {frozenset(pair.items()): pair for pair in allowed_pairs()}
    starts = list(BEYOND_PAIRS)
    found = []
    while starts or missing:
        found.append(_completed(starts.pop(0) if starts else next(iter(missing.values())), missing, chance))
        for pair in pairs_of(found[-1]):
            missing.pop(pair, None)
    return found


def _completed(start: Configuration, missing: dict[Any, Any], chance: random.Random) -> Configuration:
    """Give each other setting the value that adds the most missing pairs."""
    row = dict(start)
    for name in sorted((name for name in FACTORS if name not in row), key=lambda _: chance.random()):
        scores = [
            (sum(frozenset([(name, value), other]) in missing for other in row.items()), chance.random(), value)
            for value in FACTORS[name]
            if is_allowed(row | {name: value})
        ]
        if not scores:  # the earlier choices exclude every value
            return _completed(start, missing, chance)
        row[name] = max(scores)[-1]
    return row


def describe(configuration: Configuration) -> str:
    return ", ".join(f"{name}={configuration[name]}" for name in FACTORS if configuration[name] != USUAL[name])
