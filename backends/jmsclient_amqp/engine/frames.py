"""Frames as bytes: the header of a connection, and what is around a performative.

Pure. Source: AMQP 1.0 sections 2.2 and 2.3.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

HEADER: Final = b"AMQP\x00\x01\x00\x00"
SASL_HEADER: Final = b"AMQP\x03\x01\x00\x00"
MIN_MAX_FRAME_SIZE: Final = 512
"""Bytes that a frame may have before the peer has said how many it takes, and that every peer takes."""
FAST_PATH_KEY_END: Final = 16
"""A frame's beginning without its size says what it is: type, channel, performative, how long that is, and its first field."""
FRAME_HEADER: Final = Struct(">IBBH")
"""Size of the frame, where its body begins in words of four bytes, type, channel."""
AMQP: Final = 0
SASL: Final = 1

FastPath = Callable[[memoryview, int, int], int]
"""Takes a run of frames that look like one that came before: the bytes, where they begin and end; where the run ended."""


def frame(channel: int, body: bytes, kind: int = AMQP) -> bytes:
    """One frame."""
    return FRAME_HEADER.pack(len(body) + 8, 2, kind, channel) + body
