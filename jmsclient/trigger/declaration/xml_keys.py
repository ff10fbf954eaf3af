"""Derives a key from an XML element. Histories store the result, so it must not change."""

from __future__ import annotations

from hashlib import sha256
from typing import Any, Final

WHITE_SPACE: Final = " \t\r\n"
_MAX_READABLE_LENGTH = 200
_SCHEMA_ATTRIBUTE = "{http://www.w3.org/2001/XMLSchema-instance}"
_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;"})


class ElementKey(str):
    """The key of an element with children. `joined_text` is its key in earlier releases, which other elements may share."""

    __slots__ = ("joined_text",)
    joined_text: str


class AmbiguousId(tuple[str, str]):
    """A history id and source of an earlier release, whose entry may belong to another message."""

    __slots__ = ()


class ElementId(tuple[str, str]):
    """The history id and source of an `ElementKey`."""

    earlier: AmbiguousId | None


def element_key(element: Any) -> str:
    """Return a leaf's text, or else an `ElementKey`. Empty children give an empty key, because they identify no message."""
    text = "".join(element.itertext()).strip(WHITE_SPACE)
    values = (value.strip() for part in element.iter() for name, value in part.items() if not name.startswith(_SCHEMA_ATTRIBUTE))
    if not any(isinstance(child.tag, str) for child in element) or not (text or any(values)):
        return text
    key = ElementKey(_canonical(element))
    key.joined_text = text
    return key


def _canonical(element: Any) -> str:
    """Write an element without prefixes or indentation. Hash a long one, because each name repeats its namespace."""
    tag, text = element.tag.translate(_ESCAPES), element.text or ""
    attributes = (f' {name.translate(_ESCAPES)}="{value.translate(_ESCAPES)}"' for name, value in sorted(element.items()))
    parts = ["<", tag, *attributes, ">"]
    for child in element:
        if isinstance(child.tag, str):  # a decoder's tree may also have comments
            parts += text.strip(WHITE_SPACE).translate(_ESCAPES), _canonical(child)
            text = ""
        text += child.tail or ""
    written = "".join((*parts, text.strip(WHITE_SPACE).translate(_ESCAPES), f"</{tag}>"))
    return written if len(written) <= _MAX_READABLE_LENGTH else f"<#{sha256(written.encode()).hexdigest()}>"
