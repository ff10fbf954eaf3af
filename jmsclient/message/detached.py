"""Content that no longer depends on its backend, so that it can be pickled and deep-copied."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from jmsclient.errors import MessageFormatError
from jmsclient.message.content import Body, Content, copy_body
from jmsclient.message.conversion import PropertyValue
from jmsclient.message.wire import WireDetails

COPIED_HEADERS = ("content_type", "destination", "timestamp", "expiration", "delivery_time", "correlation_id", "reply_to", "type")


class DetachedContent(Content):
    """The decoded parts of other content. A part that could not be decoded raises MessageFormatError when it is read."""

    def __init__(self, content: Content) -> None:
        self.message_id = content.message_id
        self.kind = content.kind
        self._wire = content.wire_details()
        self._parts: dict[str, Any] = {}
        self._errors: dict[str, str] = {}
        self._decode("body", content.body)
        self._decode("properties", lambda: dict(content.properties()))
        for name in (*COPIED_HEADERS, "priority", "persistent"):
            self._decode(name, partial(content.header, name))
        self._encoded = content.encoded() if self._errors else None

    def _decode(self, name: str, read: Callable[[], object]) -> None:
        try:
            self._parts[name] = read()
        except MessageFormatError as error:
            self._errors[name] = str(error)

    def _part(self, name: str) -> Any:
        if name in self._errors:
            raise MessageFormatError(self._errors[name])
        return self._parts.get(name)

    def header(self, name: str) -> Any:
        return self._part(name)

    def properties(self) -> Mapping[str, PropertyValue]:
        properties: Mapping[str, PropertyValue] = self._part("properties")
        return properties

    def body(self) -> Body:
        body: Body = self._part("body")
        return copy_body(body) if isinstance(body, dict | list) else body

    def encoded(self) -> bytes | None:
        return self._encoded

    def wire_details(self) -> WireDetails | None:
        return self._wire
