"""Finds out what became of the first message, after a second one arrived with its id and a different body (TR-47)."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.history.commands import DEAD_LETTERED, LEGACY_FAILED, Entry, State, is_forgotten
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import ParkedMessage
from jmsclient.message import Message
from jmsclient.operations.browse import properties_of
from jmsclient.operations.console.text import Json
from jmsclient.trigger.decision import CORRECTED, FAILURE_OUTCOMES

_SOURCES = ("key", "uuid", "JMSMessageID")
"""The sources of an id, in the order in which a trigger prefers them. The second message does not record its source."""
_SENTENCES = {
    "completed": "The first message with this id was completed.",
    "dead_lettered": "The first message with this id was dead-lettered.",
    "corrected": "A correction has replaced the first message with this id, which may be this one.",
    "discarded": "The first message with this id was given up, and has no dead letter.",
    "parked": "The first message with this id is parked.",
    "running": "The first message with this id is still running, or waits for another attempt.",
    "interrupted": "The first message with this id was interrupted, and may be partly processed.",
    "joined": "The first message with this id has joined its set.",
    "unknown": "The outcome of the first message with this id is not known.",
}
_UNFINISHED = {State.FAILED: "dead_lettered", State.IN_DOUBT: "parked", State.RETRYING: "running", State.JOINED: "joined"}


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
    outcome = _outcome_of(next(entries, None))
    return row | {"first_message": outcome, "text": f"{row['text']} {_SENTENCES[outcome]}"}


def _outcome_of(entry: Entry | None) -> str:
    if entry is None or is_forgotten(entry):
        return "unknown"
    if entry.state is State.PROCESSING:
        return "running" if entry.lease_alive else "interrupted"
    if entry.state is not State.COMPLETED:
        return _UNFINISHED.get(entry.state, "unknown")
    if entry.outcome in (DEAD_LETTERED, LEGACY_FAILED):
        return "dead_lettered"
    if entry.outcome == CORRECTED:
        return "corrected"
    return "discarded" if entry.outcome in FAILURE_OUTCOMES else "completed"
