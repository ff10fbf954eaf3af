"""Encodes and decodes the stored definitions of queues, topics, quotas and subscriptions (since store format 2).

A queue is stored under its name. The other keys contain a control character, so they cannot collide with a queue name.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from types import UnionType
from typing import TypeVar

from jmsclient.errors import ConfigurationError, StoreFormatError
from jmsclient.options import DefaultReadAhead
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.store.changes import Definition

SEPARATOR = "\x1f"
"""The separator in keys and in the queue names of subscriptions. A destination name cannot contain it."""
_SETTINGS = frozenset(setting.name for setting in fields(QueueSettings))
_FIELD_TYPES: dict[str, type | UnionType] = {
    **dict.fromkeys(("bytes_maximum", "messages_maximum"), int | float),
    **dict.fromkeys(("topic", "name"), str),
    **dict.fromkeys(("client_id", "selector"), str | None),
}
T = TypeVar("T")


@dataclass(frozen=True, kw_only=True, slots=True)
class QuotaDefinition:
    """The stored settings of a named quota, which destinations can share."""

    bytes_maximum: int = -1
    messages_maximum: int = -1
    policy: str = "fifo"


@dataclass(frozen=True, kw_only=True, slots=True)
class SubscriptionDefinition:
    """The settings of a subscription. They are stored if the subscription is durable, so that it is recreated at startup."""

    topic: str
    name: str
    client_id: str | None
    selector: str | None
    no_local: bool
    shared: bool


@dataclass(slots=True)
class Definitions:
    """All definitions in a store, by kind."""

    queues: dict[str, QueueSettings] = field(default_factory=dict)
    topics: dict[str, QueueSettings] = field(default_factory=dict)
    quotas: dict[str, QuotaDefinition] = field(default_factory=dict)
    subscriptions: dict[str, SubscriptionDefinition] = field(default_factory=dict)
    """The subscriptions, by the names of their queues."""


def topic_key(name: str) -> str:
    """Return the key under which a topic is stored."""
    return f"{SEPARATOR}topic{SEPARATOR}{name}"


def quota_key(name: str) -> str:
    """Return the key under which a quota is stored."""
    return f"{SEPARATOR}quota{SEPARATOR}{name}"


def subscription_key(queue_name: str) -> str:
    """Return the key under which the subscription with this queue name is stored."""
    return f"{SEPARATOR}subscription{SEPARATOR}{queue_name}"


def definition(source: QueueSettings | QuotaDefinition | SubscriptionDefinition) -> Definition:
    """Return the fields of `source` that differ from their defaults, as JSON values."""
    return dict(_non_default_values(source))


def _non_default_values(source: QueueSettings | QuotaDefinition | SubscriptionDefinition) -> Iterator[tuple[str, object]]:
    for setting in fields(source):
        value = getattr(source, setting.name)
        if value != setting.default:
            yield setting.name, value.value if isinstance(value, enum.Enum) else value


def read(stored: dict[str, Definition]) -> Definitions:
    """Decode a store's definitions. Raises StoreFormatError for an unknown kind or field."""
    definitions = Definitions()
    for key, json_values in stored.items():
        if not (isinstance(key, str) and isinstance(json_values, dict)):
            raise StoreFormatError(f"the store's definition of {key!r} cannot be read: expected a name and a JSON object")
        if not key.startswith(SEPARATOR):
            definitions.queues[key] = read_settings(key, json_values)
            continue
        kind, _, name = key[1:].partition(SEPARATOR)
        try:
            if kind == "topic":
                definitions.topics[name] = read_settings(name, json_values)
            elif kind == "quota":
                definitions.quotas[name] = _read_typed(QuotaDefinition, json_values)
            elif kind == "subscription":
                definitions.subscriptions[name] = _read_typed(SubscriptionDefinition, json_values)
            else:
                raise TypeError(f"unknown kind {kind!r}")
        except TypeError as error:
            raise StoreFormatError(f"the store's definition of {name!r} cannot be read: {error}") from error
    return definitions


def _read_typed(kind: type[T], json_values: Definition) -> T:
    """Create a definition. Raises TypeError if a field is unknown, missing or of the wrong type."""
    for name, value in json_values.items():
        if not isinstance(value, _FIELD_TYPES.get(name, object)):
            raise TypeError(f"{name} is {value!r:.40}")
    return kind(**json_values)


def read_settings(name: str, json_values: Definition) -> QueueSettings:
    """Decode the settings of one destination. Raises StoreFormatError if they are invalid."""
    unknown = json_values.keys() - _SETTINGS
    try:
        if unknown:
            raise ConfigurationError(f"unknown settings {', '.join(sorted(unknown))}")
        values = dict(json_values)
        if "default_read_ahead" in values:
            values["default_read_ahead"] = DefaultReadAhead(values["default_read_ahead"])
        return QueueSettings(**values)  # type: ignore[arg-type]  # QueueSettings validates the values
    except (TypeError, ValueError) as error:
        raise StoreFormatError(f"the store's settings of {name!r} cannot be read: {error}") from error
