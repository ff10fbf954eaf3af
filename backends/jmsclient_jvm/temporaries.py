"""The temporary destinations of a connection."""

from __future__ import annotations

from typing import Literal

from jmsclient.destination import Destination, display_name
from jmsclient.errors import IllegalStateError, UnsupportedFeatureError
from jmsclient_jvm.codec.destinations import from_java
from jmsclient_jvm.context import AUTO, JvmContext
from jmsclient_jvm.slot import Slot


class TemporaryDestinations:
    """Creates and deletes temporary destinations.

    The JMS session stays open as long as the connection, because some clients delete a destination through the session that created
    it.
    """

    def __init__(self, context: JvmContext) -> None:
        self._slot = Slot(context, AUTO)
        self._created = context.own_temporaries

    def create(self, kind: Literal["queue", "topic"], deadline: float | None) -> Destination:
        """Create a temporary queue or topic."""

        def create() -> Destination:
            session = self._slot.session
            java_destination = session.createTemporaryQueue() if kind == "queue" else session.createTemporaryTopic()
            destination = from_java(self._slot.context, java_destination, created_as=kind)
            self._created[destination.address] = java_destination
            return destination

        return self._slot.executor.submit(create, UnsupportedFeatureError).wait(deadline, f"creating a temporary {kind}")

    def delete(self, destination: Destination, deadline: float | None) -> None:
        """Delete a temporary destination, if it still exists."""

        def delete() -> None:
            if destination.address in self._created:
                self._created[destination.address].delete()
                del self._created[destination.address]

        self._slot.executor.submit(delete, IllegalStateError).wait(deadline, f"deleting {display_name(destination)}")
