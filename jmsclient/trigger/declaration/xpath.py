"""Finds the text that an `xpath:` key selects in a message."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from jmsclient.decoders.type_decoder import Decoder
from jmsclient.errors import ConfigurationError
from jmsclient.message import Message
from jmsclient.message.typed_bodies import convert_content, convert_data
from jmsclient.message.xml_bodies import parse_xml
from jmsclient.trigger.declaration.decoding import decode_for_key

PREFIX = "xpath:"
_FINAL_ATTRIBUTE = re.compile(r"(?:(.+)/)?@((?:\{[^}*]+\})?[\w.-]+)")
_PREDICATE_OR_NAMESPACE = re.compile(r"""\[(?:'[^']*'|"[^"]*"|[^]'"])*]|\{[^}]*}""")
_STEPS = re.compile(r"[^\s/|@:()\[\]{}=]+(//?[^\s/|@:()\[\]{}=]+)*")
"""A path without its predicates and namespaces. ElementTree would read other XPath syntax as a name that never matches."""


def is_xpath(source: object) -> bool:
    """Return whether a key's setting is an `xpath:` expression."""
    return isinstance(source, str) and source.startswith(PREFIX)


def compile_xpath(setting: str, expression: str, decode: Decoder | None) -> Callable[[Message], str | None]:
    """Return a function that gives the text of the first match, or None. Raises ConfigurationError."""
    from xml.etree.ElementTree import Element  # imported here to keep startup fast

    path, attribute = expression.removeprefix(PREFIX).strip(), None
    if match := _FINAL_ATTRIBUTE.fullmatch(path):
        path, attribute = match[1] or ".", match[2]
    try:
        Element("root").findall(path)
        is_valid = _STEPS.fullmatch(_PREDICATE_OR_NAMESPACE.sub("", path)) is not None
    except (SyntaxError, KeyError, TypeError):
        is_valid = False
    if not is_valid:
        raise ConfigurationError(
            f"{setting}={expression!r} is not a path that ElementTree supports. Start below the root element, and write a "
            "namespace as {URI} or {*}, as in 'xpath:.//{*}OrderId' or 'xpath:Header/@id'"
        )

    def find(message: Message) -> str | None:
        root: Any = None if decode is None else decode_for_key(decode, message)
        if isinstance(root, str | bytes):
            root = convert_data(parse_xml, root)
        elif not hasattr(root, "iterfind"):
            root = decode_for_key(_root_element, message)
        texts = ("".join(element.itertext()) if attribute is None else element.get(attribute) for element in root.iterfind(path))
        return next((text.strip(" \t\r\n") for text in texts if text is not None), None)

    return find


def _root_element(message: Message) -> Any:
    return convert_content(parse_xml, message.content)
