"""Names subscription links according to the AMQP JMS mapping.

A broker identifies a subscription by container id and link name. Links to a shared subscription add a suffix after a vertical bar,
as other JMS clients do, so that those clients can use the same subscription.
"""

from __future__ import annotations

from jmsclient.errors import IllegalStateError
from jmsclient.transport.contract import ReceiverSpec


def global_link_name(name: str) -> str:
    """Return the name of the first link to a shared durable subscription on a connection without a client id."""
    return f"{name}|global"


class LinkNames:
    """The names of the subscription links that are open on one connection. Used by its I/O thread only."""

    def __init__(self, *, has_client_id: bool) -> None:
        self._has_client_id = has_client_id
        # Maps each link name to its durable subscription, or to None if the subscription is not durable.
        self._open: dict[str, str | None] = {}

    def acquire(self, spec: ReceiverSpec) -> str:
        """Reserve a name for a new link. Raises IllegalStateError if an unshared subscription already has a consumer."""
        assert spec.name is not None
        if spec.kind == "durable":
            if spec.name in self._open:
                raise IllegalStateError(f"subscription {spec.name!r}: this connection has a consumer open on it")
            name = spec.name
        else:
            number = 1
            while (name := self._shared_name(spec, number)) in self._open:
                number += 1
        self._open[name] = None if spec.kind == "shared" else spec.name
        return name

    def _shared_name(self, spec: ReceiverSpec, number: int) -> str:
        if spec.kind == "shared":
            return f"{spec.name}|{'' if self._has_client_id else 'global-'}volatile{number}"
        first = self.durable_name(str(spec.name), shared=True)
        return first if number == 1 else f"{first}|{number}" if self._has_client_id else f"{first}{number}"

    def durable_name(self, name: str, *, shared: bool) -> str:
        """Return the name of the first link to a durable subscription."""
        return name if self._has_client_id or not shared else global_link_name(name)

    def release(self, name: str) -> None:
        """Free the name of a closed link for reuse."""
        self._open.pop(name, None)

    def is_open(self, subscription: str) -> bool:
        """Return whether the durable subscription has an open consumer. Non-durable subscriptions of the same name are ignored."""
        return subscription in self._open.values()
