"""Recovers a binary body that its sender has labelled as text, as many clients do by default."""

from __future__ import annotations

from jmsclient.errors import MessageFormatError
from jmsclient.message.content import Content
from jmsclient.message.limits import MessageLimitError

_JAVA_NUL = b"\xc0\x80"


def binary_body(content: Content, error: MessageFormatError) -> bytes:
    """Return the bytes of a body that raised `error`. Raises MessageFormatError unless only its reading as text has failed."""
    if isinstance(error, MessageLimitError) or (data := content.undecoded_body()) is None:
        raise error
    return data


def with_original_nuls(content: Content, encoded_text: bytes) -> bytes:
    """Restore the bytes that were read as Java's spelling of NUL, because they also occur in binary data such as protobuf."""
    data = content.undecoded_body()
    return data if data is not None and data.replace(_JAVA_NUL, b"\0") == encoded_text else encoded_text
