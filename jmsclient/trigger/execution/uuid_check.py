"""Warns if one handler call gives different messages the same `uuid`, because a receiver's history would run only the first."""

import logging
from collections.abc import Iterable

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.message import PlainContent
from jmsclient.trigger.state.work_item import history_id


class UuidCheck:
    """Checks the sends of one trigger, and warns once per destination. Thread-safe."""

    def __init__(self, trigger: str) -> None:
        self._trigger = trigger
        self._warned: dict[str, object] = {}  # `setdefault` is atomic, so only one thread warns

    def check(self, contents: Iterable[PlainContent]) -> None:
        """Compare the messages of one call."""
        first_by_id: dict[object, PlainContent] = {}
        for content in contents:
            if "uuid" in content.properties() and (address := content.destination) and address not in self._warned:
                first = first_by_id.setdefault((address, history_id(content)), content)
                if first is not content and _payload(first) != _payload(content):
                    self._warn(address)

    def _warn(self, address: str) -> None:
        text = (
            f"trigger {display_name(self._trigger)!r} sends different messages with the same uuid property to "
            f"{display_name(address)}, so a receiver that detects duplicates by uuid runs only the first; "
            "give each part its own uuid, such as the received uuid followed by the part's number"
        )
        if self._warned.setdefault(address, marker := object()) is marker:
            emit("trigger", "uuid_repeated", text, level=logging.WARNING, trigger=self._trigger, destination=address)


def _payload(content: PlainContent) -> object:
    return content.body(), content.properties(), content.correlation_id, content.type
