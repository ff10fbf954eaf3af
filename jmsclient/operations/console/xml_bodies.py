"""Indents and searches XML as text. No parser runs, so entities are never expanded, and damaged or truncated XML is no error."""

from __future__ import annotations

import re

MAX_INDENT = 20
_XML_START = re.compile(r"\ufeff?\s*<[?!\w]")
_MARKUP = re.compile(r"""(<!--.*?(?:-->|\Z)|<!\[CDATA\[.*?(?:]]>|\Z)|<(?:[^<>"']|"[^"<]*"|'[^'<]*')*>)""", re.DOTALL)


def is_xml(text: str) -> bool:
    """Return whether the text starts like an XML document."""
    return _XML_START.match(text) is not None


def indented(xml: str) -> str:
    """Start an indented line between adjacent tags. The text of an element stays unchanged, on the line of its tags."""
    pieces = _MARKUP.split(xml.removeprefix("\ufeff"))  # text and markup alternate
    depth = 0
    follows_start = False
    follows_data = False
    for index in range(1, len(pieces), 2):
        tag = pieces[index]
        is_end = tag.startswith("</")
        is_data = tag.startswith("<![")
        depth = max(0, depth - is_end)
        if not (pieces[index - 1].strip() or is_data or follows_data or (is_end and follows_start)):
            pieces[index - 1] = "\n" + "  " * min(depth, MAX_INDENT)
        follows_start = tag[1] not in "/?!" and not tag.endswith("/>")
        follows_data = is_data
        depth += follows_start
    return "".join(pieces).strip()


def has_xml_field(xml: str, name: str, value: str) -> bool:
    """Return whether an element or attribute `name` has this value, ignoring case and namespace prefixes."""
    name = re.escape(name)
    value = re.escape(value.replace("&", "&amp;"))
    element = rf"<(?:[\w.-]+:)?{name}(?:\s[^<>]*)?>\s*+{value}\s*</"
    attribute = rf"""[\s:]{name}\s*=\s*["']{value}["']"""
    return re.search(f"{element}|{attribute}", xml, re.IGNORECASE) is not None
