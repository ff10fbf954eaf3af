"""Matches stored messages against a search text, and ranks them among the triggers' results (OP-9)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum, auto
from typing import NamedTuple

from jmsclient.history.ids import stored_id
from jmsclient.message import Message
from jmsclient.message.copy_rules import ORIGINAL_ID
from jmsclient.message.sender_ids import jms_ids
from jmsclient.operations.browse import properties_of
from jmsclient.operations.console.contents import ContentFormatter
from jmsclient.operations.console.keys import MessageKey
from jmsclient.operations.console.text import Json
from jmsclient.operations.dead_letters import error_contains


class Match(Enum):
    """The reason why a stored message matches. `PART` is a part of its key, a word of its body, or a part of its error."""

    MESSAGE_ID = auto()
    KEY = auto()
    FIELD = auto()
    PART = auto()


class SearchText:
    """What an operator has typed. `full_ids` holds the ids that it can stand for."""

    def __init__(self, text: str, contents: ContentFormatter) -> None:
        self.text = text
        self.full_ids = list(dict.fromkeys((text, stored_id(text), *jms_ids(text))))
        self._contents = contents

    @property
    def is_field_query(self) -> bool:
        """Whether the text has the form `NAME=VALUE`. An id in Base64 only ends with equals signs."""
        return "=" in self.text.strip("=")

    def match(
        self, keys: Sequence[str], message: Message | None, message_id: str | None = None, *, errors: Iterable[str] = ()
    ) -> Match | None:
        """Return the best way in which the message with these keys matches, if any."""
        message_ids = (message_id,) if message is None else (message.message_id, properties_of(message).get(ORIGINAL_ID))
        if any(id_ in self.full_ids for id_ in message_ids):
            return Match.MESSAGE_ID
        if any(key in self.full_ids for key in keys):
            return Match.KEY
        name, equals, value = self.text.partition("=")
        if message is not None and equals and self._contents.has_field(message, name.strip(), value.strip()):
            return Match.FIELD
        if self.text.lower() in keys[0].lower() or (message is not None and self._contents.has_word(message, self.text)):
            return Match.PART
        return Match.PART if any(error_contains(self.text, error) for error in errors) else None


class StoredMatch(NamedTuple):
    """A parked message, dead letter or outbox message that matches. `triggers` are this service's that have received it."""

    key: MessageKey
    match: Match
    row: Json
    triggers: Collection[str] = ()

    @property
    def owner(self) -> str:
        """Whose message it is. Only a dead letter can be another service's."""
        return str(self.row["attribution"]["owner"]) if "attribution" in self.row else "own"

    @property
    def has_id(self) -> bool:
        return self.match in (Match.MESSAGE_ID, Match.KEY)

    def is_answer(self, *, has_history: bool) -> bool:
        """Return whether the console may open it. A message of an unknown service needs its message id, if there is a history."""
        if self.owner == "unknown" and has_history:
            return self.match is Match.MESSAGE_ID
        return self.match is not Match.PART and self.owner != "other"


class TriggerResult(NamedTuple):
    """What became of the message in one trigger. `id` is its id in the history, if it has an entry."""

    trigger: str
    id: str | None
    row: Json

    @property
    def is_final(self) -> bool:
        """Whether the message has succeeded, or the history has recorded its drop."""
        return self.row["state"] in ("completed", "corrected") or (self.row["state"] == "dropped" and self.id is not None)

    def is_shown_by(self, stored: StoredMatch) -> bool:
        """Return whether the row of a stored message says the same. No stored message hides a final result."""
        is_same_message = stored.has_id and self.trigger in stored.triggers
        is_correction = stored.key.kind == "parked" and self.id not in (None, stored.key.id)
        return is_same_message and not is_correction and not self.is_final


def ranked_rows(stored: Iterable[StoredMatch], results: Sequence[TriggerResult], *, has_history: bool) -> list[Json]:
    """Return the stuck messages with the full id, the other triggers' results, and then the remaining matches.

    A dead letter follows its trigger's final result, because the list of dead letters may be older than the history's report.
    """
    finished = {result.trigger for result in results if result.is_final}
    stuck: list[StoredMatch] = []
    others: list[StoredMatch] = []
    for each in sorted(stored, key=lambda each: (not each.has_id, each.owner == "other", each.match is Match.PART)):
        is_superseded = each.key.kind == "dead" and not finished.isdisjoint(each.triggers)
        is_stuck = each.has_id and each.owner == "own" and each.key.kind in ("parked", "dead") and not is_superseded
        (stuck if is_stuck else others).append(each)
    unlisted = [result.row for result in results if not any(map(result.is_shown_by, stuck))]

    def rows(matches: list[StoredMatch]) -> list[Json]:
        return [each.row | {"exact": each.is_answer(has_history=has_history)} for each in matches]

    return rows(stuck) + [row | {"exact": True} for row in unlisted] + rows(others)
