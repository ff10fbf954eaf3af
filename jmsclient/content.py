"""Re-exports `jmsclient.message.content` under the import path that earlier releases used."""

from jmsclient.message.content import (
    DEFAULT_PRIORITY,
    Body,
    Content,
    MessageKind,
    PlainContent,
    Texts,
    body_size,
    checked_body,
    kind_of,
    metadata_size,
    properties_size,
)

__all__ = [
    "Body",
    "Content",
    "DEFAULT_PRIORITY",
    "MessageKind",
    "PlainContent",
    "Texts",
    "body_size",
    "checked_body",
    "kind_of",
    "metadata_size",
    "properties_size",
]
