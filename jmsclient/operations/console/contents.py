"""Formats message content for the console as strings of limited length (OP-12).

Malformed or hostile content never raises an exception.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from typing import Any

from jmsclient.errors import JmsClientError, printable
from jmsclient.message import Message
from jmsclient.message.copy_rules import NATIVE_ID
from jmsclient.message.xml_text import encoding_of_bytes
from jmsclient.operations.browse import TIME_HEADERS, body_of, headers_of, properties_of, valid_timestamp
from jmsclient.operations.console.text import MAX_VALUE_LENGTH, Json, as_text
from jmsclient.operations.console.xml_bodies import has_xml_field, indented, is_xml

MAX_FIELDS = 200
MAX_BODY_LENGTH = 20_000
MAX_SEARCHED_LENGTH = 8 << 20
MAX_HINT_LENGTH = 80
MAX_HINT_FIELDS = 3
_UNSPACED = "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u2e80-\u9fff\uac00-\ud7af\uf900-\ufaff\uff66-\uff9f\U00020000-\U0003ffff"
"""The scripts whose words do not end at a space: Thai, Lao, Burmese, Khmer, Chinese, Japanese and Korean."""
_INSIDE_WORD = rf"(?<=[\w-])(?<![{_UNSPACED}])(?=[\w-])(?![{_UNSPACED}])"
_XML_BOILERPLATE = re.compile(r"""\ufeff|<\?.*?\?>|<!--.*?-->|\sxmlns[:\w.-]*=("[^"]*"|'[^']*')""", re.DOTALL)


class ContentFormatter:
    """Formats and searches message content.

    If `bodies` is false, bodies are never read, because even a short preview or a search result would reveal their content.
    """

    def __init__(self, *, bodies: bool) -> None:
        self.shows_bodies = bodies

    def hint(self, message: Message) -> str:
        """Return a short text that helps to recognise the message: its first application properties, or the start of its body."""
        application_properties = {
            name: value
            for name, value in properties_of(message).items()
            if name not in ("uuid", NATIVE_ID) and not name.startswith(("JMS", "_", "trace"))
        }
        source = application_properties or self._body(message)
        if isinstance(source, Mapping):
            source = ", ".join(
                f"{name} {as_text(value, MAX_HINT_LENGTH)}" for name, value in islice(source.items(), MAX_HINT_FIELDS)
            )
        elif isinstance(source, str) and is_xml(source):
            source = " ".join(_XML_BOILERPLATE.sub("", source[:MAX_VALUE_LENGTH]).split())
        return "" if source is None else as_text(source, MAX_HINT_LENGTH)

    def has_field(self, message: Message, name: str, value: str) -> bool:
        """Return whether the property or body field `name` has this value, ignoring case."""
        body = self._body(message)
        if isinstance(body, str) and is_xml(body) and has_xml_field(body, name, value):
            return True
        sources = (properties_of(message), _with_json_parsed(body))
        return any(
            isinstance(source, Mapping) and name in source and as_text(source[name]).lower() == value.lower() for source in sources
        )

    def has_word(self, message: Message, word: str) -> bool:
        """Return whether the body contains this word or phrase, such as an account number, ignoring case."""
        body = self._body(message)
        if body is None:
            return False
        texts = [body if isinstance(body, str) else as_text(body, MAX_SEARCHED_LENGTH)]
        if not word.isascii() and "\\u" in texts[0]:  # JSON with escapes
            texts.append(as_text(_with_json_parsed(body), MAX_SEARCHED_LENGTH))
        return any(re.search(f"(?!{_INSIDE_WORD}){re.escape(word)}(?!{_INSIDE_WORD})", text, re.IGNORECASE) for text in texts)

    def details(self, message: Message) -> Json:
        """Return the message's headers, properties, body and send time for display.

        Headers and properties are pairs of strings. The body is a list of such pairs, a string, or None if bodies are hidden.
        """
        headers: Json = {}
        with suppress(JmsClientError):
            headers = {name: value for name, value in headers_of(message).items() if value is not None}
        sent = valid_timestamp(headers.get("timestamp"))
        for name in TIME_HEADERS:
            if timestamp := valid_timestamp(headers.get(name)):
                headers[name] = datetime.fromtimestamp(timestamp, UTC).isoformat(" ", "milliseconds")
        body = _format_body(self._body(message)) if self.shows_bodies else None
        return {"headers": _pairs(headers), "properties": _pairs(properties_of(message)), "body": body, "sent": sent}

    def _body(self, message: Message) -> object:
        try:
            return _with_xml_decoded(body_of(message)) if self.shows_bodies else None
        except JmsClientError as error:
            return f"(The body cannot be read: {error})"


def _with_json_parsed(body: object) -> object:
    """Return the value of a text or bytes body that holds JSON, because Java producers send it without a content type."""
    if isinstance(body, str | bytes) and len(body) <= MAX_SEARCHED_LENGTH:
        with suppress(ValueError, RecursionError):
            return json.loads(body, parse_float=str)
    return body


def _with_xml_decoded(body: object) -> object:
    """Return the text of a bytes body that holds XML, and any other body unchanged."""
    if isinstance(body, bytes):
        with suppress(LookupError, UnicodeError):
            if is_xml(text := body.decode(encoding_of_bytes(body) or "utf-8")):
                return text
    return body


def _format_body(body: object) -> str | list[tuple[str, str]]:
    if isinstance(body, Mapping):
        return _pairs(body)
    if isinstance(body, str):
        text = indented(body[:MAX_BODY_LENGTH]) if is_xml(body) else body[:MAX_BODY_LENGTH]
        return "\n".join(map(printable, text.split("\n"))) + "…" * (len(body) > MAX_BODY_LENGTH)
    return as_text(body, MAX_BODY_LENGTH)


def _pairs(fields: Mapping[Any, Any]) -> list[tuple[str, str]]:
    pairs = [(as_text(name), as_text(value)) for name, value in islice(fields.items(), MAX_FIELDS)]
    return pairs if len(fields) <= MAX_FIELDS else [*pairs, ("…", f"{len(fields) - MAX_FIELDS:,} more")]
