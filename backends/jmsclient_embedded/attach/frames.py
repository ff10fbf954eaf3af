"""Encodes and decodes the frames of the attach protocol. Does no I/O.

A frame consists of the length of the rest (4 bytes, big endian), the length of the header (4 bytes), the header (a JSON object in
UTF-8) and the pieces. Each piece is a message envelope, and the header's `pieces` key lists their lengths. Any other input raises
ProtocolError. The decoder allocates memory only for bytes that have arrived, never for the length that a frame declares.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from jmsclient.errors import MessageFormatError

FRAME_LIMIT = 256 * 1024 * 1024
"""The maximum size of a frame in bytes after the handshake."""
HELLO_LIMIT = 64 * 1024
"""The maximum size of a frame in bytes during the handshake."""
_LENGTHS = struct.Struct(">II")
_HEADER_LENGTH = 4
_dump_json = json.JSONEncoder(separators=(",", ":")).encode


class ProtocolError(Exception):
    """Raised when the peer sends data that violates the protocol. The connection is then closed."""


@dataclass(frozen=True, slots=True)
class Frame:
    """A decoded frame: a JSON header and the message envelopes that follow it."""

    header: dict[str, Any]
    pieces: list[bytes] = field(default_factory=list)


def encode(header: dict[str, Any], pieces: Sequence[bytes] = ()) -> bytes:
    """Encode a frame. Raises MessageFormatError if it would exceed FRAME_LIMIT."""
    if pieces:
        header = {**header, "pieces": [len(piece) for piece in pieces]}
    encoded_header = _dump_json(header).encode("ascii")
    length = _HEADER_LENGTH + len(encoded_header) + sum(map(len, pieces))
    if length > FRAME_LIMIT:
        raise MessageFormatError(f"a frame of {length} bytes exceeds the limit of {FRAME_LIMIT} for a store's socket")
    return b"".join((_LENGTHS.pack(length, len(encoded_header)), encoded_header, *pieces))


class FrameReader:
    """Splits a byte stream into frames. `limit` is the maximum frame size in bytes."""

    def __init__(self, limit: int = FRAME_LIMIT) -> None:
        self.limit = limit
        self._data = bytearray()

    @property
    def incomplete(self) -> bool:
        """Whether the buffer holds part of a frame."""
        return bool(self._data)

    def feed(self, data: bytes) -> Iterator[Frame]:
        """Buffer `data` and yield each complete frame. Invalid input raises ProtocolError and makes the reader unusable."""
        self._data += data
        while len(self._data) >= _LENGTHS.size:
            length, header_size = _LENGTHS.unpack_from(self._data)
            if length > self.limit:
                raise ProtocolError(f"a frame of {length} bytes exceeds the limit of {self.limit}")
            if header_size > length - _HEADER_LENGTH:
                raise ProtocolError(f"a header of {header_size} bytes in a frame of {length}")
            end = _HEADER_LENGTH + length
            if len(self._data) < end:
                return
            frame = bytes(self._data[_LENGTHS.size : end])
            del self._data[:end]
            yield _parse_frame(frame, header_size)


def _parse_frame(frame: bytes, offset: int) -> Frame:
    try:
        header = json.loads(frame[:offset].decode("utf-8"))
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"the frame header is not valid JSON: {error}") from error
    if not isinstance(header, dict):
        raise ProtocolError(f"the frame header is a JSON {type(header).__name__}, not an object")
    lengths = header.get("pieces", [])
    if not isinstance(lengths, list) or not all(type(length) is int and length >= 0 for length in lengths):
        raise ProtocolError("pieces: expected a list of lengths")
    if sum(lengths) != len(frame) - offset:
        raise ProtocolError(f"the frame declares pieces of {sum(lengths)} bytes, but contains {len(frame) - offset}")
    pieces = []
    for length in lengths:
        pieces.append(frame[offset : offset + length])
        offset += length
    return Frame(header, pieces)
