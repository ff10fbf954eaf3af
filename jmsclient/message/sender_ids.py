"""Maps the id that a sender without JMS has set to the JMS message ids under which its message can appear."""

from __future__ import annotations

import re
from uuid import UUID

STRING_ID_PREFIX = "ID:AMQP_NO_PREFIX:"
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_HEX_BYTES = re.compile(r"([0-9a-f]{2})+")
_IBM_MQ_ID_DIGITS = 48


def jms_ids(sender_id: str) -> list[str]:
    """Return a JMS id for each type that the sender's id may have had. An id that starts with `ID:` needs none."""
    if sender_id.startswith("ID:"):
        return []
    lower = sender_id.lower()
    ids = [STRING_ID_PREFIX + sender_id, f"ID:AMQP_BINARY:{sender_id.encode(errors='replace').hex().upper()}"]
    if sender_id.isdecimal():
        ids.append(f"ID:AMQP_ULONG:{sender_id}")
    if _UUID.fullmatch(uuid := lower.removeprefix("urn:uuid:")):  # RabbitMQ converts such a URN to a UUID
        ids += [f"ID:AMQP_UUID:{uuid}", f"ID:{UUID(uuid, version=1)}"]  # Artemis's Java client overwrites the version
    if _HEX_BYTES.fullmatch(lower):
        ids.append(f"ID:AMQP_BINARY:{sender_id.upper()}")
        if len(lower) == _IBM_MQ_ID_DIGITS:
            ids.append(f"ID:{lower}")
    return ids
