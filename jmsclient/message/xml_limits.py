"""Checks untrusted XML before a tree is built from it, so that a small document cannot take much memory or time."""

from __future__ import annotations

import re
from collections import Counter
from typing import Final
from xml.parsers import expat

from jmsclient.errors import MessageFormatError
from jmsclient.message.limits import SIZE_ADVICE, MessageLimitError

MAX_DEPTH: Final = 100
MAX_NODES: Final = 3_000_000
MAX_ATTRIBUTES: Final = 100_000
"""The attributes of one element, which expat reads all at once."""
MAX_DECLARATIONS: Final = 200
MAX_EXPANSION: Final = 1_000_000
"""The number of characters that entities and default attributes may add to a document."""
MAX_NAMESPACE_LENGTH: Final = 500
"""ElementTree repeats a namespace's URI in each name."""
MAX_NAME_CHARACTERS: Final = 20_000_000
"""The total length of the different names in a document with namespaces."""

_LONG_NAMES = f"the XML's different names, with their namespaces, have more than {MAX_NAME_CHARACTERS:,} characters"
_MANY_NODES = f"the XML has more than {MAX_NODES:,} elements and attributes; {SIZE_ADVICE}"
_MANY_ATTRIBUTES = re.compile(rf"""<[^\s<>]++(?:\s++[^\s<>=]++\s*+=\s*+(?:"[^"<]*+"|'[^'<]*+')){{{MAX_ATTRIBUTES + 1}}}+""")
_PREDEFINED_ENTITIES = ("amp", "lt", "gt", "quot", "apos")
_REFERENCE = re.compile(r"&([^ \t\r\n&;#<]+);")
_LITERAL_TEXT = re.compile(r"<!--.*?(?:-->|\Z)|<!\[CDATA\[.*?(?:]]>|\Z)|<\?.*?(?:\?>|\Z)", re.DOTALL)


class XmlCheck:
    """One pass over a document. Expat loads nothing by itself, and gets no handler that would."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._references: Counter[str] = Counter()
        self._entity_sizes = dict.fromkeys(_PREDEFINED_ENTITIES, 1)
        self._default_sizes: Counter[str] = Counter()
        self._depth = self._nodes = self._declarations = self._expansion = self._longest_namespace = 0

    def run(self) -> None:
        """Raise MessageFormatError if the document exceeds a limit or needs another file, and ExpatError if it is malformed."""
        self._check_tags()
        parser = expat.ParserCreate()
        parser.StartDoctypeDeclHandler = lambda *_: self._references.update(match[1] for match in _REFERENCE.finditer(self._text))
        parser.EntityDeclHandler = self._declare_entity
        parser.AttlistDeclHandler = self._declare_attribute
        parser.StartElementHandler = self._start_element
        parser.EndElementHandler = self._end_element
        parser.Parse(self._text, True)
        if self._references:  # if there is an external DTD, expat silently drops an unknown entity from an attribute
            self._size_of_references(_LITERAL_TEXT.sub("", self._text))
        if self._nodes * self._longest_namespace > MAX_NAME_CHARACTERS:
            self._measure_names()

    def _check_tags(self) -> None:
        """Refuse a document that is far too large from its text alone, which is much quicker than parsing it."""
        text = self._text
        if len(text) < MAX_ATTRIBUTES or (text.count("<") <= MAX_NODES and text.count("=") <= MAX_ATTRIBUTES):
            return
        markup = _LITERAL_TEXT.sub("", text)
        if markup.count("<") - markup.count("</") - markup.count("<!") > MAX_NODES:
            raise MessageLimitError(_MANY_NODES)
        if _MANY_ATTRIBUTES.search(markup):
            raise MessageLimitError(f"an element of the XML has more than {MAX_ATTRIBUTES:,} attributes")

    def _measure_names(self) -> None:
        """Parse the document again with namespaces, which is necessary only if it is large enough to exceed the limit."""
        seen: set[str] = set()
        length = 0

        def add_names(name: str, attributes: dict[str, str]) -> None:
            nonlocal length
            seen.update(new := {name, *attributes} - seen)
            if (length := length + sum(map(len, new))) > MAX_NAME_CHARACTERS:
                raise MessageLimitError(_LONG_NAMES)

        parser = expat.ParserCreate(namespace_separator="}")
        parser.StartElementHandler = add_names
        parser.Parse(self._text, True)

    def _declare_entity(self, name: str, is_parameter: bool, value: str | None, *_: object) -> None:
        if value is None or is_parameter:
            raise MessageFormatError("the XML declares an external entity or a parameter entity; these are never loaded")
        self._count_declaration()
        size = self._entity_sizes[name] = len(value) + self._size_of_references(value)
        self._expand(size * self._references[name])

    def _size_of_references(self, text: str) -> int:
        try:
            return sum(self._entity_sizes[match[1]] for match in _REFERENCE.finditer(text))
        except KeyError:
            raise MessageFormatError("the XML uses an entity that it has not declared; an external DTD is never loaded") from None

    def _declare_attribute(self, element: str, name: str, _type: str, default: str | None, _required: bool) -> None:
        self._count_declaration()
        if default is not None:
            self._default_sizes[element] += len(name) + len(default)

    def _count_declaration(self) -> None:
        self._declarations += 1
        if self._declarations > MAX_DECLARATIONS:
            raise MessageLimitError(f"the XML declares more than {MAX_DECLARATIONS} entities and attributes")

    def _expand(self, size: int) -> None:
        self._expansion += size
        if self._expansion > MAX_EXPANSION:
            raise MessageLimitError(f"the XML's entities and default attributes expand to more than {MAX_EXPANSION:,} characters")

    def _start_element(self, name: str, attributes: dict[str, str]) -> None:
        self._depth += 1
        self._nodes += 1 + len(attributes)
        if self._depth > MAX_DEPTH:
            raise MessageLimitError(f"the XML is nested more than {MAX_DEPTH} levels deep")
        if self._nodes > MAX_NODES:
            raise MessageLimitError(_MANY_NODES)
        if name in self._default_sizes:
            self._expand(self._default_sizes[name])
        if attributes:
            for attribute, value in attributes.items():
                if "xmlns" in attribute and attribute.startswith("xmlns"):
                    self._longest_namespace = max(self._longest_namespace, len(value))
            if self._longest_namespace > MAX_NAMESPACE_LENGTH:
                raise MessageLimitError(f"the XML has a namespace of more than {MAX_NAMESPACE_LENGTH} characters")
            if len(attributes) * self._longest_namespace > MAX_NAME_CHARACTERS:  # expat would expand all of them at once
                raise MessageLimitError(_LONG_NAMES)

    def _end_element(self, _name: str) -> None:
        self._depth -= 1
