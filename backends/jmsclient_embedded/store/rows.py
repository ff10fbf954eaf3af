"""Maps messages to store rows: plain messages to columns, all others to an envelope.

Most messages have only a text or bytes body and the standard headers. Columns need no encoding and halve the size of the row.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import count, repeat
from typing import TypeAlias, overload

from jmsclient.errors import MessageFormatError
from jmsclient.message import Content, MessageKind, PlainContent, Texts
from jmsclient.message.envelope import decode, encode
from jmsclient_embedded.settings import PRIORITIES

Head: TypeAlias = tuple[str | None, int | None]
"""The (destination, priority) of a message. A producer's messages usually share one such tuple."""
Columns: TypeAlias = tuple[str | bytes, str | None, float | None, Head]
"""The (content, id, timestamp, `Head`) of a row.

For a plain message, `content` is its text or bytes body. For any other message it is an envelope, and the other values are empty.
"""

_TEXT, _BYTES = MessageKind.TEXT, MessageKind.BYTES
_MAX_TIMESTAMP = 1e300  # larger timestamps and NaN are stored in an envelope instead of a column
_NO_HEAD: Head = (None, None)


def columns(contents: Iterable[PlainContent]) -> list[Columns | None]:
    """Return the row of each message, or None for a non-persistent message. This is a hot path.

    A message with non-ASCII text is stored as an envelope, for two reasons. Passing such a string to SQLite makes Python cache its
    UTF-8 form for as long as the message is queued, and lone surrogates have no UTF-8 form.

    Raises MessageFormatError if a body cannot be encoded.
    """
    rows: list[Columns | None] = []
    destination: str | None = None
    priority = -1
    head: Head | None = None
    for content in contents:
        if not content.persistent:
            rows.append(None)
            continue
        if content.destination is not destination or content.priority != priority:
            destination, priority = content.destination, content.priority
            head = _head(destination, priority)
        body = content._body
        kind = content.kind
        id_ = content.message_id
        timestamp = content.timestamp
        if (
            head is not None
            and content._properties is None
            and content.correlation_id is content.reply_to is content.type is content.content_type is None
            and content.wire is None
            and content.expiration is content.delivery_time is None
            and (body.isascii() if type(body) is str and kind is _TEXT else type(body) is bytes and kind is _BYTES)
            and type(id_) is str
            and id_.isascii()
            and type(timestamp) is float
            and -_MAX_TIMESTAMP < timestamp < _MAX_TIMESTAMP
        ):
            # The condition above ensures that `body` is str or bytes.
            rows.append((body, id_, timestamp, head))  # type: ignore[arg-type]
        else:
            rows.append(envelope(content))
    return rows


class TextColumns(Sequence[Columns | None]):
    """The rows of a batch of plain text messages. Individual rows are built only if the sequence is indexed."""

    __slots__ = ("_rows", "head", "texts")

    def __init__(self, texts: Texts, head: Head) -> None:
        self.texts = texts
        self.head = head
        self._rows: list[Columns | None] | None = None

    def __len__(self) -> int:
        return len(self.texts)

    @overload
    def __getitem__(self, index: int) -> Columns | None: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Columns | None]: ...
    def __getitem__(self, index: int | slice) -> Columns | Sequence[Columns | None] | None:
        if self._rows is None:
            self._rows = columns(self.texts)
        return self._rows[index]

    def numbered(self, first_sequence: int) -> Iterator[tuple[int, str, str, float]]:
        """Iterate over the (sequence, body, id, timestamp) of each message, numbering from `first_sequence`."""
        return zip(count(first_sequence), self.texts.bodies, self.texts.ids, repeat(self.texts.timestamp))


def text_columns(texts: Texts) -> Sequence[Columns | None]:
    """Return the rows for a batch of persistent text messages, built lazily if possible."""
    head = _head(texts.destination, texts.priority)
    ascii_only = all(map(str.isascii, texts.bodies)) and all(map(str.isascii, texts.ids))
    if head is None or not texts.untouched or not ascii_only or not -_MAX_TIMESTAMP < texts.timestamp < _MAX_TIMESTAMP:
        return columns(texts)
    return TextColumns(texts, head)


def envelope(content: Content) -> Columns:
    """Return a row that stores the whole message as an envelope. Raises MessageFormatError if the body cannot be encoded."""
    return encode(content), None, None, _NO_HEAD


@lru_cache(maxsize=256)
def _head(destination: str | None, priority: int) -> Head | None:
    plain = type(destination) is str and destination.isascii() and type(priority) is int and 0 <= priority < PRIORITIES
    return (destination, priority) if plain else None


def read(content: object, id_: object, destination: object, priority: object, timestamp: object) -> Content:
    """Rebuild a message from its row. Raises MessageFormatError if the columns have unexpected types."""
    if id_ is None:
        if type(content) is not bytes:
            raise MessageFormatError(f"an envelope must be bytes, not {type(content).__name__}")
        return decode(content)
    if (
        isinstance(content, str | bytes)
        and isinstance(id_, str)
        and isinstance(destination, str)
        and isinstance(priority, int)
        and isinstance(timestamp, float)
    ):
        return PlainContent(
            kind=_TEXT if isinstance(content, str) else _BYTES,
            body=content,
            message_id=id_,
            destination=destination,
            priority=priority,
            timestamp=timestamp,
        )
    kinds = ", ".join(type(value).__name__ for value in (content, id_, destination, priority, timestamp))
    raise MessageFormatError(f"a stored message has invalid column types: {kinds}")
