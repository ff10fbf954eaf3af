"""Describes the parts of a parked message's row that change while it is shown (TR-34, TR-88, OP-9)."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from itertools import islice

from jmsclient.history import lines
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.key_states import PARKED_STATES, KeyState, state_of
from jmsclient.history.parked_status import ParkedStatus, status_of
from jmsclient.history.results import ParkedMessage
from jmsclient.operations.console.decisions import message_version
from jmsclient.operations.console.keys import MessageKey
from jmsclient.operations.console.text import Json, as_text
from jmsclient.operations.prospects import PAGE_SIZE, Prospect, ProspectReader
from jmsclient.trigger.doubts import DOUBTS

_ROW_STATES = {
    ParkedStatus.UNDECIDED: "in_doubt",
    ParkedStatus.ABANDONED: "in_doubt",
    ParkedStatus.BEHIND: "behind",
    ParkedStatus.DECIDED: "decided",
    ParkedStatus.UNTAKEN: "decided",
    ParkedStatus.JOINING: "decided",
}
_MAY_BE_PARKED = (*PARKED_STATES, "abandoned", "joining")
_NO_PROSPECT = Prospect(None).fields() | {"head_key": None, "followers": 0}


def key_of_parked(parked: ParkedMessage) -> MessageKey:
    return MessageKey("parked", parked.id, parked.trigger, parked.source)


def status_fields(parked: ParkedMessage) -> Json:
    """Return the fields that follow from the message's entry alone."""
    seen = message_version(parked)
    status = status_of(parked)
    if status is ParkedStatus.ABANDONED:  # its entry still carries the decision that led to the abandoned run
        parked = replace(parked, decision=None)
    doubt = DOUBTS.get(parked.reason)
    return {
        "state": _ROW_STATES[status],
        "since": time.time() - parked.age,
        "text": as_text(parked.reason) if doubt is None else f"{doubt.cause[0].upper()}{doubt.cause[1:]}.",
        "decision": parked.decision,
        "decided_by": parked.decided_by,
        "copies": parked.copies,
        "seen": seen,
    }


def prospect_fields(parked: ParkedMessage, prospect: Prospect) -> Json:
    fields = {name: as_text(value) if isinstance(value, str) else value for name, value in prospect.fields().items()}
    head = prospect.head
    fields["head_key"] = head and str(MessageKey("parked", head[0], parked.trigger, head[1]))
    return fields if prospect.doubted_at is None else fields | {"since": prospect.doubted_at}


def read_prospects(history: DocumentHistory, messages: Sequence[ParkedMessage]) -> list[Json]:
    """Return for each message what it waits for, and the number of `followers` that wait behind it."""
    followers = _count_followers(history, [parked for parked in messages if status_of(parked) is not ParkedStatus.BEHIND])
    return [
        prospect_fields(parked, prospect) | {"followers": followers.get(key_of_parked(parked), 0)}
        for parked, prospect in ProspectReader(history).of_each(messages)
    ]


def current_rows(histories: Iterable[DocumentHistory], keys: Collection[MessageKey]) -> dict[MessageKey, Json]:
    """Return the present state of messages that were parked. The cost grows with the keys, and not with the history."""
    rows: dict[MessageKey, Json] = {}
    for history in histories:
        if not (wanted := set(keys) - rows.keys()):
            break
        oldest = islice(history.list_parked(page_size=min(len(wanted), PAGE_SIZE)), len(wanted))
        found = [parked for parked in oldest if key_of_parked(parked) in wanted]
        for key, state in _entry_states(history, wanted.difference(map(key_of_parked, found))).items():
            copies = history.find_parked(key.id, key.trigger, source=key.part) if state in _MAY_BE_PARKED else []
            found += copies
            if not copies and state != "no record":
                rows[key] = _NO_PROSPECT | {"state": _state_without_copy(state)}
        for parked, prospect in zip(found, read_prospects(history, found), strict=True):
            rows[key_of_parked(parked)] = status_fields(parked) | prospect
    return {key: rows.get(key) or _NO_PROSPECT | {"state": "gone"} for key in keys}


def _state_without_copy(state: KeyState) -> str:
    if state in (*PARKED_STATES, "joining"):  # a worker has taken it between the two reads
        return "running"
    return "failed" if state == "dead-lettered" else state


def _entry_states(history: DocumentHistory, keys: Iterable[MessageKey]) -> dict[MessageKey, KeyState]:
    return {
        key: state_of(entry)
        for trigger, members in _by_trigger(keys).items()
        for key, entry in zip(members, history.lookup_many(trigger, [(key.id, key.part) for key in members]), strict=True)
    }


def _count_followers(history: DocumentHistory, messages: Iterable[ParkedMessage]) -> dict[MessageKey, int]:
    """Return the number of later places in the line of each message that has one."""
    counts = {}
    for trigger, members in _by_trigger(map(key_of_parked, messages) if history.supports_records else ()).items():
        records = history.lookup_many(trigger, [lines.ticket_key((key.id, key.part)) for key in members])
        tickets = {key: ticket for key, ticket in zip(members, map(lines.Ticket.of, records), strict=True) if ticket.line}
        found = lines.run_together(history, [lines.read(trigger, ticket.line) for ticket in tickets.values()])
        for (key, ticket), line in zip(tickets.items(), found, strict=True):
            counts[key] = line.end - ticket.number - 1 if line.has_place_for(ticket) else 0
    return counts


def _by_trigger(keys: Iterable[MessageKey]) -> dict[str, list[MessageKey]]:
    groups = defaultdict(list)
    for key in keys:
        groups[key.trigger].append(key)
    return groups
