"""The protocol headers and the frame layout (AMQP 1.0 sections 2.2 and 2.3)."""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

HEADER: Final = b"AMQP\x00\x01\x00\x00"
SASL_HEADER: Final = b"AMQP\x03\x01\x00\x00"
MIN_MAX_FRAME_SIZE: Final = 512
"""The frame size in bytes that every peer must accept. It is the limit until the peer's open frame arrives."""
FRAME_HEADER: Final = Struct(">IBBH")
"""The frame header: frame size, data offset in four-byte words, frame type and channel."""
AMQP: Final = 0
SASL: Final = 1

FastPath = Callable[[memoryview, int, int], int]
"""A function that processes a run of similar frames. It takes the buffer, start and end, and returns the offset after the run."""


def frame(channel: int, body: bytes, kind: int = AMQP) -> bytes:
    """Prefix `body` with a frame header."""
    return FRAME_HEADER.pack(len(body) + 8, 2, kind, channel) + body
