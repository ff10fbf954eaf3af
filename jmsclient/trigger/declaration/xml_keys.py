"""Derives a key from an XML element. Histories store the result, so it must not change."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final

WHITE_SPACE: Final = " \t\r\n"
_MAX_READABLE_LENGTH = 200
_SCHEMA_ATTRIBUTE = "{http://www.w3.org/2001/XMLSchema-instance}"
_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;"})


class ElementKey(str):
    """The key of an element with children. `qualified` is its key in 0.5.0, and `joined_text` its ambiguous key before that."""

    __slots__ = ("joined_text", "qualified")
    qualified: str
    joined_text: str


class AmbiguousId(tuple[str, str]):
    """A history id and source of an earlier release, whose entry may belong to another message."""

    __slots__ = ()


class ElementId(tuple[str, str]):
    """The history id and source of an `ElementKey`."""

    earlier: list[tuple[str, str]]


def element_key(element: Any) -> str:
    """Return a leaf's text, or else an `ElementKey`. Empty children give an empty key, because they identify no message."""
    text = "".join(element.itertext()).strip(WHITE_SPACE)
    values = (value.strip() for part in element.iter() for name, value in part.items() if not name.startswith(_SCHEMA_ATTRIBUTE))
    if not any(isinstance(child.tag, str) for child in element) or not (text or any(values)):
        return text
    key = ElementKey(_canonical(element, _local_names))
    key.qualified = _canonical(element, lambda part: (part.tag, part.items()))
    key.joined_text = text
    return key


def _local_names(element: Any) -> tuple[str, list[tuple[str, str]]]:
    """Return the tag and the attributes without namespaces. Of the `xsi:` attributes, only `nil` and `type` describe content."""
    items = [(name.rpartition("}")[2], value) for name, value in element.items() if not name.startswith(_SCHEMA_ATTRIBUTE)]
    kept = ((f"xsi:{name}", element.get(_SCHEMA_ATTRIBUTE + name)) for name in ("nil", "type"))
    items += [(name, value.strip(WHITE_SPACE).rpartition(":")[2]) for name, value in kept if value is not None]
    return element.tag.rpartition("}")[2], items


def _canonical(element: Any, names_of: Callable[[Any], tuple[str, list[tuple[str, str]]]]) -> str:
    """Write an element without prefixes or indentation, and hash a long one."""
    tag, items = names_of(element)
    tag = tag.translate(_ESCAPES)
    text = element.text or ""
    attributes = (f' {name.translate(_ESCAPES)}="{value.translate(_ESCAPES)}"' for name, value in sorted(items))
    parts = ["<", tag, *attributes, ">"]
    for child in element:
        if isinstance(child.tag, str):  # a decoder's tree may also have comments
            parts += text.strip(WHITE_SPACE).translate(_ESCAPES), _canonical(child, names_of)
            text = ""
        text += child.tail or ""
    written = "".join((*parts, text.strip(WHITE_SPACE).translate(_ESCAPES), f"</{tag}>"))
    return written if len(written) <= _MAX_READABLE_LENGTH else f"<#{sha256(written.encode()).hexdigest()}>"
