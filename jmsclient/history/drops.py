"""The record of a dropped dead letter that keeps its key (TR-70.9), so that its entry cannot show the drop.

The record's id includes the failed run's token, so that it says nothing about a later run. Its value is the author.
"""

from __future__ import annotations

from jmsclient.history.commands import Entry, Replace
from jmsclient.history.ids import stored_id
from jmsclient.history.tokens import new_token

KIND = "drop"


def record_key(id_: str, entry: Entry) -> tuple[str, str]:
    """Return the id and kind of the record about a dead-lettered entry."""
    return stored_id(f"{id_}#{entry.token}"), KIND


def recording(trigger: str, id_: str, entry: Entry, by: str, ttl: float) -> Replace:
    """Return the command that records the drop of an entry's dead letter."""
    record_id, kind = record_key(id_, entry)
    return Replace(
        trigger=trigger, id=record_id, source=kind, token=new_token(), value=by.encode(errors="replace"), history_ttl=ttl
    )
