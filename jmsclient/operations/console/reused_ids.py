"""Finds out what became of the first message, after a second one arrived with its id and a different body (TR-47)."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.key_states import PARKED_STATES, KeyState, state_of
from jmsclient.history.results import ParkedMessage
from jmsclient.message import Message
from jmsclient.operations.browse import properties_of
from jmsclient.operations.console.text import Json

_SOURCES = ("key", "uuid", "JMSMessageID")
"""The sources of an id, in the order in which a trigger prefers them. The second message does not record its source."""
_FIRST = "The first message with this id"
_PARKED = ("parked", f"{_FIRST} is parked.")
_RUNNING = ("running", f"{_FIRST} is still running, or waits for another attempt.")
_OUTCOMES: dict[KeyState, tuple[str, str]] = {
    "completed": ("completed", f"{_FIRST} was completed."),
    "dead-lettered": ("dead_lettered", f"{_FIRST} was dead-lettered."),
    "failed": ("dead_lettered", f"{_FIRST} has failed, and may be a dead letter."),
    "corrected": ("corrected", "A correction has replaced the first message with this id, which may be this one."),
    "discarded": ("discarded", f"{_FIRST} was given up, and has no dead letter."),
    "abandoned": ("interrupted", f"{_FIRST} was interrupted, and may be partly processed."),
    "joined": ("joined", f"{_FIRST} has joined its set."),
    **dict.fromkeys(PARKED_STATES, _PARKED),
    "joining": _PARKED,
    "running": _RUNNING,
    "retrying": _RUNNING,
}
"""The value of `first_message` and its sentence, by the state in the key's report."""
_UNKNOWN = ("unknown", "The outcome of the first message with this id is not known.")


def reused_id(parked: ParkedMessage, message: Message | None) -> str:
    """Return the id that a parked message has reused. It is parked as `ID#HASH`, unless that was too long and is hashed."""
    id_, separator, _ = parked.id.rpartition("#")
    if separator or message is None:
        return id_
    return str(properties_of(message).get("uuid") or message.message_id)


def with_first_message(row: Json, histories: Iterable[DocumentHistory], trigger: str, id_: str) -> Json:
    """Add the first message's outcome to the second message's row. Raises HistoryUnavailableError."""
    keys = [(id_, source) for source in _SOURCES]
    entries = (entry for history in histories for entry in history.lookup_many(trigger, keys) if entry is not None)
    outcome, sentence = _OUTCOMES.get(state_of(next(entries, None)), _UNKNOWN)
    return row | {"first_message": outcome, "text": f"{row['text']} {sentence}"}
