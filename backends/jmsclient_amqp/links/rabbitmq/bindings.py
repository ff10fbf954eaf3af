"""Looks up, creates and deletes the bindings of RabbitMQ 4 queues. Each call blocks until the broker responds."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from jmsclient_amqp.links.rabbitmq.link_pair import RabbitMqReply


class Binding(NamedTuple):
    """A route from an exchange to a queue."""

    exchange: str
    key: str
    queue: str

    def __str__(self) -> str:
        return f"queue {self.queue!r} to exchange {self.exchange!r} with key {self.key!r}"


class Bindings:
    """Manages bindings over one connection. The `request` argument is the method `DeclaredQueues.request`."""

    def __init__(self, request: Callable[..., RabbitMqReply]) -> None:
        self._request = request

    def find(self, binding: Binding, deadline: float | None) -> list[Mapping[str, Any]]:
        """Return the broker's entries for the binding, one per set of arguments. The lookup needs no permissions."""
        exchange, key, queue = (quote(part, safe="") for part in binding)
        path = f"/bindings?src={exchange}&dstq={queue}&key={key}"
        return list(self._request("GET", path, None, deadline, f"to look up the binding of {binding}").body or ())

    def add(self, binding: Binding, deadline: float | None, **arguments: str) -> None:
        """Create the binding. Idempotent."""
        body = {"source": binding.exchange, "destination_queue": binding.queue, "binding_key": binding.key, "arguments": arguments}
        self._request("POST", "/bindings", body, deadline, f"to bind {binding}")

    def remove(self, entry: Mapping[str, Any], deadline: float | None) -> None:
        """Delete an entry that `find` returned."""
        self._request("DELETE", entry["location"], None, deadline, "to delete a binding")
