"""What the console shows of a message's content: texts only, each of a bounded length, and no body where bodies are hidden.

Whatever a sender wrote, nothing here raises. Source: rule OP-12.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from typing import Any

from jmsclient.errors import JmsClientError, printable
from jmsclient.message import Message
from jmsclient.operations.browse import TIME_HEADERS, body_of, headers_of, properties_of, valid_timestamp
from jmsclient.operations.console.text import Json, as_text

MAX_FIELDS = 200
MAX_BODY_LENGTH = 20_000
MAX_HINT_LENGTH = 80
MAX_HINT_FIELDS = 3


class ContentFormatter:
    """Without `bodies`, no body is read: not for a hint, and not for a search, which would tell what it holds."""

    def __init__(self, *, bodies: bool) -> None:
        self._bodies = bodies

    def hint(self, message: Message) -> str:
        """A few words by which a person knows the message: its own first properties, else the beginning of its body."""
        application_properties = {
            name: value
            for name, value in properties_of(message).items()
            if name != "uuid" and not name.startswith(("JMS", "_", "trace"))
        }
        source = application_properties or self._body(message)
        if isinstance(source, Mapping):
            source = ", ".join(
                f"{name} {as_text(value, MAX_HINT_LENGTH)}" for name, value in islice(source.items(), MAX_HINT_FIELDS)
            )
        return "" if source is None else as_text(source, MAX_HINT_LENGTH)

    def has_field(self, message: Message, name: str, value: str) -> bool:
        """Whether a property, or a field of the body, has this value."""
        sources = (properties_of(message), self._body(message))
        return any(
            isinstance(source, Mapping) and name in source and as_text(source[name]).lower() == value.lower() for source in sources
        )

    def details(self, message: Message) -> Json:
        """`headers` and `properties` as pairs of texts; `body` as such pairs, as a text, or None where it is hidden."""
        headers: Json = {}
        with suppress(JmsClientError):
            headers = {name: value for name, value in headers_of(message).items() if value is not None}
        sent = valid_timestamp(headers.get("timestamp"))
        for name in TIME_HEADERS:
            if timestamp := valid_timestamp(headers.get(name)):
                headers[name] = datetime.fromtimestamp(timestamp, UTC).isoformat(" ", "milliseconds")
        body = _format_body(self._body(message)) if self._bodies else None
        return {"headers": _pairs(headers), "properties": _pairs(properties_of(message)), "body": body, "sent": sent}

    def _body(self, message: Message) -> object:
        try:
            return body_of(message) if self._bodies else None
        except JmsClientError as error:
            return f"(The body cannot be read: {error})"


def _format_body(body: object) -> str | list[tuple[str, str]]:
    if isinstance(body, Mapping):
        return _pairs(body)
    if isinstance(body, str):
        return "\n".join(map(printable, body[:MAX_BODY_LENGTH].split("\n"))) + "…" * (len(body) > MAX_BODY_LENGTH)
    return as_text(body, MAX_BODY_LENGTH)


def _pairs(fields: Mapping[Any, Any]) -> list[tuple[str, str]]:
    pairs = [(as_text(name), as_text(value)) for name, value in islice(fields.items(), MAX_FIELDS)]
    return pairs if len(fields) <= MAX_FIELDS else [*pairs, ("…", f"{len(fields) - MAX_FIELDS:,} more")]
