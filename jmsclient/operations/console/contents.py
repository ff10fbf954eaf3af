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
from jmsclient.operations.browse import TIME_HEADERS, body_of, headers_of, moment, properties_of
from jmsclient.operations.console.text import Json, as_text

MOST_FIELDS = 200
LONGEST_BODY = 20_000
LONGEST_HINT = 80
HINTED_FIELDS = 3


class ShownContents:
    """Without `bodies`, no body is read: not for a hint, and not for a search, which would tell what it holds."""

    def __init__(self, *, bodies: bool) -> None:
        self._bodies = bodies

    def hint(self, message: Message) -> str:
        """A few words by which a person knows the message: its own first properties, else the beginning of its body."""
        own = {
            name: value
            for name, value in properties_of(message).items()
            if name != "uuid" and not name.startswith(("JMS", "_", "trace"))
        }
        shown = own or self._body(message)
        if isinstance(shown, Mapping):
            shown = ", ".join(f"{name} {as_text(value, LONGEST_HINT)}" for name, value in islice(shown.items(), HINTED_FIELDS))
        return "" if shown is None else as_text(shown, LONGEST_HINT)

    def has(self, message: Message, name: str, value: str) -> bool:
        """Whether a property, or a field of the body, has this value."""
        places = (properties_of(message), self._body(message))
        return any(isinstance(one, Mapping) and name in one and as_text(one[name]).lower() == value.lower() for one in places)

    def whole(self, message: Message) -> Json:
        """`headers` and `properties` as pairs of texts; `body` as such pairs, as a text, or None where it is hidden."""
        headers: Json = {}
        with suppress(JmsClientError):
            headers = {name: value for name, value in headers_of(message).items() if value is not None}
        sent = moment(headers.get("timestamp"))
        for name in TIME_HEADERS:
            if at := moment(headers.get(name)):
                headers[name] = datetime.fromtimestamp(at, UTC).isoformat(" ", "milliseconds")
        body = _body_shown(self._body(message)) if self._bodies else None
        return {"headers": _pairs(headers), "properties": _pairs(properties_of(message)), "body": body, "sent": sent}

    def _body(self, message: Message) -> object:
        try:
            return body_of(message) if self._bodies else None
        except JmsClientError as error:
            return f"(The body cannot be read: {error})"


def _body_shown(body: object) -> str | list[tuple[str, str]]:
    if isinstance(body, Mapping):
        return _pairs(body)
    if isinstance(body, str):
        return "\n".join(map(printable, body[:LONGEST_BODY].split("\n"))) + "…" * (len(body) > LONGEST_BODY)
    return as_text(body, LONGEST_BODY)


def _pairs(fields: Mapping[Any, Any]) -> list[tuple[str, str]]:
    pairs = [(as_text(name), as_text(value)) for name, value in islice(fields.items(), MOST_FIELDS)]
    return pairs if len(fields) <= MOST_FIELDS else [*pairs, ("…", f"{len(fields) - MOST_FIELDS:,} more")]
