"""Names the queues of subscriptions on RabbitMQ 4, so that two subscriptions never share a queue.

Earlier releases always used the name `jmsclient.durable.CLIENT.NAME`, which is ambiguous if either part has a dot. Such a legacy
queue is adopted by the first client id that subscribes with the topic to which the queue is bound. That owner is recorded in the
arguments of a binding, because a queue's own arguments cannot change.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from jmsclient.errors import ConfigurationError, IllegalStateError
from jmsclient.events import emit
from jmsclient_amqp.links.rabbitmq.bindings import Binding, Bindings

TOPIC_EXCHANGE: Final = "amq.topic"
"""The topic exchange that every virtual host has. It supports the wildcards * and #."""
_OWNER_KEY: Final = "jmsclient.owner"
_ESCAPES: Final = str.maketrans({"%": "%25", ".": "%2E", ":": "%3A"})


class SubscriptionNames:
    """Chooses the queue names for the subscriptions of one connection.

    Args:
        client_id: The connection's client id, or an empty string if it has none.
        get_queue: A function that returns the details of a queue, or None if the queue does not exist.
        bindings: The connection's binding requests.
    """

    def __init__(self, client_id: str, get_queue: Callable[[str, float | None], object], bindings: Bindings) -> None:
        self._client_id = client_id
        self._get_queue = get_queue
        self._bindings = bindings

    def unique(self, name: str, *, durable: bool) -> str:
        """Return the unambiguous queue name for a subscription.

        Dots in the client id and the subscription name are escaped. The result therefore has fewer dots than any name that earlier
        releases used, and cannot collide with such a name.
        """
        prefix = f"jmsclient.{'durable' if durable else 'shared'}."
        if self._client_id and "." in self._client_id + name:
            return f"{prefix}{self._client_id.translate(_ESCAPES)}:{name.translate(_ESCAPES)}"
        return f"{prefix}{self._client_id}.{name}"

    def durable(self, name: str, topic: str | None, deadline: float | None) -> str:
        """Return the queue of a durable subscription, adopting a legacy queue that is bound to `topic`.

        Raises:
            IllegalStateError: A legacy queue exists, and its owner cannot be determined without a topic.
        """
        unique = self.unique(name, durable=True)
        legacy = f"jmsclient.durable.{self._client_id}.{name}"
        if unique == legacy or self._get_queue(unique, deadline) or not self._get_queue(legacy, deadline):
            return unique
        marker = Binding(TOPIC_EXCHANGE, _OWNER_KEY, legacy)
        if owners := [entry["arguments"].get("client") for entry in self._bindings.find(marker, deadline)]:
            return legacy if self._client_id in owners else unique
        problem = f"subscription {name!r}: queue {legacy!r} is from an earlier release and may belong to another client id"
        if topic is None:
            raise IllegalStateError(f"{problem}; open the subscription once with its topic, then unsubscribe")
        # If the client id starts with a dot, the legacy name could be a current queue of a connection without a client id. Never
        # adopt such a queue.
        reserved = self._client_id.startswith(".")
        if not reserved and self._bindings.find(Binding(TOPIC_EXCHANGE, topic, legacy), deadline):
            self._adopt(marker, deadline)
            return legacy
        text = f"{problem}, so it is left alone; delete it if it is no longer needed"
        emit("amqp", "legacy_subscription", text, level=logging.WARNING, queue=legacy)
        return unique

    def _adopt(self, marker: Binding, deadline: float | None) -> None:
        with suppress(ConfigurationError):  # A user without permission to bind cannot record the owner, but may still consume.
            self._bindings.add(marker, deadline, client=self._client_id)
        entries = {entry["arguments"].get("client"): entry for entry in self._bindings.find(marker, deadline)}
        if entries.keys() - {self._client_id}:
            if self._client_id in entries:
                self._bindings.remove(entries[self._client_id], deadline)
            raise IllegalStateError(f"another client id is opening queue {marker.queue!r} at the same time; try again")
