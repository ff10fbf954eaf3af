"""Judges whether a send may have ended its connection, which is how some brokers refuse a message above their frame limit.

Such a broker reports neither its limit nor the cause, and a bad network does the same to a good message. So it is a suspicion.
"""

from __future__ import annotations

from jmsclient.errors import ConnectionLostError

ORDINARY_SIZE = 32 << 10
"""The size in bytes up to which a message is never suspected. No broker's default limit is that low."""


def is_large(size: int) -> bool:
    """Return whether a message of this many bytes may exceed a frame limit."""
    return size > ORDINARY_SIZE


def is_connection_loss(error: BaseException | None) -> bool:
    """Return whether the error, or one of its causes, is a lost connection."""
    return error is not None and (isinstance(error, ConnectionLostError) or is_connection_loss(error.__cause__))


def frame_limit_hint(size: int) -> str:
    """Describe the suspicion against a message of this many bytes."""
    return f"a message of {size} bytes may exceed the broker's frame limit, such as maxFrameSize or coreMaxFrameSize"


def with_frame_limit_hint(error: object, size: int) -> str:
    """Return the text of a lost connection's error, followed by the hint if a large message was being sent."""
    return f"{error}; {frame_limit_hint(size)}" if is_large(size) else str(error)
