"""The record of a crashed run whose key a later message has taken over (TR-42.2).

It is stored as the JSON list of its format version, the run's token and the later message's timestamp.
"""

from __future__ import annotations

import json
import math
from typing import NamedTuple

from jmsclient.history.commands import Entry, Replace
from jmsclient.history.tokens import new_token

KIND = "crash"
VERSION = 1


class CrashRecord(NamedTuple):
    """The crashed run's `token`. Its message was sent before the time `sent_before`, in seconds since 1970."""

    token: str
    sent_before: float

    @classmethod
    def of(cls, record: Entry) -> CrashRecord:
        """Decode a record. One in an unknown format concerns every message."""
        try:
            match json.loads(record.value or b""):
                case [int(version), str(token), int(sent_before) | float(sent_before)] if version == VERSION:
                    return cls(token, sent_before)
        except (ValueError, RecursionError):
            pass
        return cls(record.token, math.inf)

    def concerns(self, sent_at: float | None) -> bool:
        """Return whether a message with this timestamp may be the crashed one."""
        return not sent_at or sent_at < self.sent_before

    def replacement(self, trigger: str, key: str, stored: Entry | None, ttl: float) -> Replace:
        """Return the command that writes this record over `stored`."""
        value = json.dumps([VERSION, *self]).encode()
        expected = None if stored is None else stored.token
        return Replace(trigger=trigger, id=key, source=KIND, token=new_token(), value=value, expected=expected, history_ttl=ttl)
