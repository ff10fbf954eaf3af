"""Converts between XML text and ElementTree's elements or pydantic-xml's models.

The parsers are imported on first use, to keep startup fast.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import lru_cache
from io import StringIO
from typing import Any

from jmsclient.errors import MessageFormatError
from jmsclient.message.annotations import is_from_library
from jmsclient.message.text_codec import BOM

_PADDING = f"{BOM} \t\r\n"


def is_element_type(hint: Any) -> bool:
    """Return whether `hint` is ElementTree's `Element`."""
    return is_from_library(hint, "xml.etree.ElementTree", "Element")


def is_xml_model_type(hint: Any) -> bool:
    """Return whether `hint` is a pydantic-xml model."""
    return is_from_library(hint, "pydantic_xml", "BaseXmlModel")


is_sent_as_xml: Callable[[type], bool] = lru_cache(maxsize=256)(lambda kind: is_element_type(kind) or is_xml_model_type(kind))
"""Returns whether the instances of a class are sent as XML text."""


def is_xml_text(body: object) -> bool:
    """Return whether a body is text that starts like XML."""
    return isinstance(body, str) and body.lstrip(_PADDING).startswith("<")


def parse_xml(body: object, parse: Callable[[str], Any] | None = None) -> Any:
    """Check a text against the limits, and return its root element or the result of `parse`. Raises MessageFormatError.

    Bytes are refused, so that the caller decodes them with the charset of the message's headers or of the XML declaration.
    """
    from xml.etree import ElementTree
    from xml.parsers.expat import ExpatError

    from jmsclient.message.xml_limits import XmlCheck

    if not isinstance(body, str):
        raise MessageFormatError("the body is not XML text")
    text = body.lstrip(_PADDING)
    try:
        XmlCheck(text).run()
        return (parse or ElementTree.fromstring)(text)
    except (ExpatError, ElementTree.ParseError, UnicodeError) as error:
        raise MessageFormatError(f"the body is not valid XML: {error}") from None


def bare_xml(text: str) -> str:
    """Rewrite a checked document without its declaration, DTD and comments. Unlike ElementTree, this keeps its prefixes."""
    from xml.parsers import expat
    from xml.sax.saxutils import XMLGenerator

    parser = expat.ParserCreate()
    output = StringIO()
    writer: Any = XMLGenerator(output)
    parser.StartElementHandler, parser.EndElementHandler = writer.startElement, writer.endElement
    parser.CharacterDataHandler = writer.characters
    parser.Parse(text, True)
    return output.getvalue().replace("\r", "&#13;")


def to_xml(value: Any) -> str:
    """Serialize an element or a model, without an XML declaration. Raises MessageFormatError."""
    from xml.etree import ElementTree
    from xml.parsers import expat

    try:
        if isinstance(value, ElementTree.Element):
            root = copy(value)
            root.tail = None  # the text that follows an element in its parent
            text = ElementTree.tostring(root, encoding="unicode")
        else:
            text = value.to_xml(encoding="unicode")
        text = text.replace("\r", "&#13;")  # a parser would read a literal carriage return as a line feed
        expat.ParserCreate().Parse(text, True)  # ElementTree also writes names and characters that XML forbids
    except (TypeError, ValueError, RecursionError, expat.ExpatError) as error:
        raise MessageFormatError(f"the body cannot be written as XML: {error}") from error
    return text
