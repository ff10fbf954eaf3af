"""Tells this service's dead letters from those of other services on a shared broker (OP-9). Thread-safe.

The result decides only how a dead letter is displayed and counted. `DeadLetterOwner` decides who may retry or drop it.
"""

from __future__ import annotations

import re
from typing import Literal, NamedTuple
from urllib.parse import unquote

from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.destinations import DestinationMetrics
from jmsclient.operations.dead_letter_owner import UNNAMED

Owner = Literal["own", "unknown", "other"]
_WILDCARD = re.compile(r"[*#>]")


class FailureSource(NamedTuple):
    """Where a dead letter failed. `origin` is an address. A part that the dead letter does not record is empty."""

    service: str
    origin: str
    trigger: str


class Ownership:
    """Attributes dead letters by the service's names, or else by what its triggers consume."""

    def __init__(self, deployment: Deployment, destinations: DestinationMetrics) -> None:
        self._deployment = deployment
        self._destinations = destinations
        self._names = frozenset({deployment.name}) - {UNNAMED}

    @property
    def service(self) -> str | None:
        """The service's name for display, or None if it has none."""
        return self._deployment.name if self._deployment.name in self._names else min(self._names, default=None)

    @property
    def names(self) -> frozenset[str]:
        """The names that the service's dead letters record, as far as they are known."""
        return self._names

    def read_names(self) -> None:
        """Add the histories' namespaces, which a worker records instead of its name. Raises the errors of `open_history`."""
        self._names |= {history.namespace for history in self._deployment.histories().values()} - {UNNAMED}

    def owner(self, source: FailureSource) -> Owner:
        """Return whose dead letter this is. In doubt it is "unknown", because "other" could hide a failure of this service."""
        is_named = source.service not in ("", UNNAMED)
        if is_named and self._names:
            return "own" if source.service in self._names else "other"
        is_consumed = source.origin in self._destinations.consumed
        if is_consumed and not source.origin.startswith("topic:"):  # a topic also has the subscribers of other services
            return "own"
        if is_named or (source.service == UNNAMED and self._names):
            return "other"
        if source.trigger in self._destinations.triggers:
            return "own" if source.service == UNNAMED else "unknown"
        return "unknown" if self._may_consume(source.origin) else "other"

    def _may_consume(self, origin: str) -> bool:
        """Return whether a trigger may read `origin`, which a broker can record under another name than the trigger uses."""
        consumed = self._destinations.consumed
        if not origin.startswith(("queue:", "topic:")):
            return True
        if not consumed or consumed & self._deployment.jndi_addresses or any(map(_WILDCARD.search, consumed)):
            return True
        return any(_name_parts(origin) & _name_parts(address) for address in consumed) or self._may_be_subscription(origin)

    def _may_be_subscription(self, origin: str) -> bool:
        """Return whether `origin` may be the broker's queue for a trigger's subscription. Only a durable one has a known name."""
        subscriptions = self._destinations.subscriptions
        topics = {address for address in self._destinations.consumed if address.startswith("topic:")}
        has_non_durable = bool(topics - {topic for topic, _ in subscriptions})
        return has_non_durable or any(name in unquote(origin).replace("\\", "") for _, name in subscriptions)


def _name_parts(address: str) -> set[str]:
    """Return the names in an address, which has several if it is `TOPIC::QUEUE` or a composite destination."""
    return set(re.split("::|,", address.rpartition(":///")[2]))
