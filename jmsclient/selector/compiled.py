"""Compiles a selector once, so that it can be applied to any number of messages.

A message is selected only if the selector is true, not if it is false or unknown (Jakarta Messaging 3.1 section 3.8.1).
"""

from __future__ import annotations

from collections.abc import Callable

from jmsclient.errors import InvalidSelectorError
from jmsclient.message import Content
from jmsclient.message.conversion import DELIVERY_COUNT
from jmsclient.selector.evaluation import Reader, condition
from jmsclient.selector.headers import HEADERS, reader
from jmsclient.selector.nodes import Node, names_in
from jmsclient.selector.parsing import parse

MAX_LENGTH = 65_536
"""The maximum length of a selector in characters."""


class Selector:
    """A compiled selector, which is called as `selector(content)`. Immutable and thread-safe.

    `text` is its source, and `identifiers` holds the properties and header fields that it refers to.
    """

    __slots__ = ("_test", "_uses_headers", "identifiers", "text")

    def __init__(self, text: str, node: Node) -> None:
        self.text = text
        self.identifiers = names_in(node)
        self._test: Callable[[Reader], bool | None] = condition(node)
        self._uses_headers = not self.identifiers.isdisjoint((*HEADERS, DELIVERY_COUNT))

    def __call__(self, content: Content, delivery_count: int | None = None) -> bool:
        """Return whether the selector matches a message. Raises only if the properties cannot be read.

        `delivery_count` is the value of JMSXDeliveryCount: 1 for the first delivery, or None if it is unknown.
        """
        read: Reader = content.properties().get
        if self._uses_headers:
            read = reader(content, read, delivery_count)
        return self._test(read) is True

    def __repr__(self) -> str:
        return f"<Selector {self.text!r}>"


def compile_selector(text: str | None, *, max_length: int | None = MAX_LENGTH) -> Selector | None:
    """Validate and compile a selector. Thread-safe.

    Args:
        text: The selector.
        max_length: The maximum number of characters, which is checked before parsing. None allows any length.

    Returns:
        The compiled selector, or None if `text` is None or blank.

    Raises:
        InvalidSelectorError: The selector is invalid. The error gives the column, the text found and the text expected.
    """
    if text is None:
        return None
    if not isinstance(text, str):
        raise InvalidSelectorError(f"selector {text!r} is a {type(text).__name__}: expected a string or None")
    if max_length is not None and len(text) > max_length:
        raise InvalidSelectorError(
            f"selector {text[:30]!r}… is too long: {len(text)} characters, and the limit is {max_length}; "
            "shorten it, for example with IN, LIKE or a property that groups the values"
        )
    return Selector(text, parse(text)) if text.strip() else None
