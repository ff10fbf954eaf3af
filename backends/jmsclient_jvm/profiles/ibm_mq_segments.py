"""Recognises the segments of a message that IBM MQ has split.

IBM's JMS client makes an ordinary message of each segment. Only the MQMD shows the difference, so consumers ask for its fields.
"""

from __future__ import annotations

from base64 import b64decode
from typing import Any

_PREFIX = "JMS_IBM_MQMD_"
_FLAGS, _OFFSET, _GROUP, _SEQUENCE = (_PREFIX + field for field in ("MsgFlags", "Offset", "GroupId", "MsgSeqNumber"))
UNUSED_FIELDS = tuple(_PREFIX + start for start in (*"ABCEFPRSUV", "MsgId", "MsgType", "OriginalLength"))
"""Prefixes that match the properties of all other MQMD fields."""
_MQMF_SEGMENT = 2
_MQMF_LAST_SEGMENT = 4


def pop_segment_position(properties: dict[str, Any]) -> str | None:
    """Remove the MQMD fields from properties in the format of `MessageReader`, and return a segment's position or None."""
    flags = properties.pop(_FLAGS, None)
    offset = properties.pop(_OFFSET, None)
    group = properties.pop(_GROUP, None)
    sequence = properties.pop(_SEQUENCE, None)
    if flags is None or not int(flags[1]) & (_MQMF_SEGMENT | _MQMF_LAST_SEGMENT):
        return None
    is_last = bool(int(flags[1]) & _MQMF_LAST_SEGMENT)
    start = int(offset[1]) if offset else 0
    if is_last and start == 0:  # the only segment is the whole message
        return None
    group_id = b64decode(group[1]).hex() if group else ""
    number = sequence[1] if sequence else 1
    return f"group={group_id} sequence={number} offset={start} last={'yes' if is_last else 'no'}"
