"""What became of one message, in the order of time, from journals, a broker and a history.

Each of the three tells what it knows, and one that cannot be reached keeps the others from nothing. A message has an id of its own
and, where its sender gave it a `uuid`, one that its copies share. Journals and the broker know which belong together, and which
triggers there are, so they are asked first. Nothing is taken or changed. Source: docs/reference/events.md; rules TR-32, TR-34.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from jmsclient.destination import Destination, Queue
from jmsclient.errors import ConfigurationError, JmsClientError
from jmsclient.events import as_json
from jmsclient.history import DocumentHistory, Entry
from jmsclient.history.contract import SOURCES, stored_id_from_listing
from jmsclient.jms.connection import Connection
from jmsclient.message import Message
from jmsclient.message.copies import ORIGINAL_ID
from jmsclient.operations.browse import moment
from jmsclient.transport.administration import MessageInfo
from jmsclient.trigger.execution.dead_letters import ERROR_TEXT, KEY, REASON, TRIGGER

_SHOWN_APART = {"time", "run", "event", "area", "trigger", "id", "text", "message_ids", "ids", "count", "sent", "begun"}


@dataclass(frozen=True, kw_only=True, slots=True)
class TraceStep:
    """One thing that is known of the message. `time` is in seconds since 1970; `told_by` is journal, broker or history."""

    time: float
    told_by: str
    what: str
    where: str | None = None
    """The trigger or the destination."""
    who: str | None = None
    details: dict[str, Any] = field(default_factory=dict)


class Trace:
    """What is known of one message so far; it grows with each source that is asked. For one thread."""

    def __init__(self, ids: Iterable[str], triggers: Iterable[str]) -> None:
        self.names = {name for one in ids for name in (one, stored_id_from_listing(one))}
        self.triggers = dict.fromkeys(triggers)
        """The triggers that may have had the message."""
        self.gaps: list[str] = []
        """A sentence for each source that could not tell all it knows."""
        self.message: Message | None = None
        """The message itself, where the broker has shown it."""
        self._steps: list[TraceStep] = []

    @property
    def steps(self) -> list[TraceStep]:
        return sorted(self._steps, key=lambda one: one.time)

    @contextmanager
    def asking(self, who: str) -> Iterator[None]:
        """A source that fails inside this leaves a gap, and what it told before is kept. A mistake of the caller's raises."""
        try:
            yield
        except ConfigurationError:
            raise
        except JmsClientError as error:
            self.gaps.append(f"{who} gave incomplete results: {error}")

    def read_journals(self, journals: Iterable[str], last_bytes: int | None = None) -> None:
        """Read the files, or the end of each, until no line gives the message a further name. Raises OSError."""
        files = list(dict.fromkeys(journals))
        lines: list[dict[str, Any]] = []
        before = 0
        while len(self.names) > before:  # a uuid has several messages, and each of them is the message
            before = len(self.names)
            lines = [line for file in files for line in _lines(file, self.names, last_bytes)]
            self.names.update(str(line[name]) for line in lines for name in ("id", "message_id") if line.get(name) is not None)
        self.triggers.update({str(line["trigger"]): None for line in lines if line.get("trigger") is not None})
        self._steps += map(_of_line, lines)
        for line in lines:
            self.add_sent(line.get("sent"), "journal", line.get("message_id"))

    def add_sent(self, at: object, told_by: str, message_id: str | None) -> None:
        """Note when a message was sent, once however many know it. A sender may give any time, or none."""
        if (sent := moment(at)) and not any(one.what == "sent" and one.details["message_id"] == message_id for one in self._steps):
            self._steps.append(TraceStep(time=sent, told_by=told_by, what="sent", details={"message_id": message_id}))

    def ask_broker(self, connection: Connection, destinations: Iterable[Destination]) -> None:
        """Find out where the message is now. A destination that refuses to be looked at leaves a gap."""
        for destination in destinations:
            self.triggers[str(destination)] = None  # as a trigger is called that has no name of its own
            try:
                self._steps += list(self._of_destination(connection, destination))
            except JmsClientError as error:
                self.gaps.append(f"{destination} cannot be browsed: {error}")

    def ask_history(self, history: DocumentHistory) -> bool:
        """Find out how each trigger's record of the message stands, and since when. False: there is none."""
        before = len(self._steps)
        asked = [(name, source) for name in sorted(self.names) for source in SOURCES]
        for trigger in self.triggers:
            for entry in filter(None, history.lookup_many(trigger, asked)):
                self._steps += _of_entry(trigger, entry, time.time())
        return len(self._steps) > before

    def _of_destination(self, connection: Connection, where: Destination) -> Iterator[TraceStep]:
        look = connection.administration.messages
        found: dict[str | None, MessageInfo] = {one.message_id: one for one in look(where) if one.message_id in self.names}
        found |= {one.message_id: one for one in look(where, _selector(self.names))}
        now = time.time()
        browsed = _browsed(connection, where, set(found))
        for id_, one in found.items():
            message = browsed.get(id_)
            self.message = message or self.message
            properties: Mapping[str, Any] = {} if message is None else message.properties
            if "uuid" in properties:
                self.names.add(str(properties["uuid"]))
            if properties.get(KEY):
                self.names.add(str(properties[KEY]))
            if TRIGGER in properties:
                self.triggers[str(properties[TRIGGER])] = None
            sent = message.timestamp if message is not None else None if one.age is None else now - one.age
            self.add_sent(sent, "broker", id_)
            details: dict[str, Any] = {"message_id": id_, "delivery_count": one.delivery_count}
            details |= {"reason": properties.get(REASON), "error_text": properties.get(ERROR_TEXT)}
            yield TraceStep(time=now, told_by="broker", what=f"is {one.state}", where=str(where), who=one.owner, details=details)


def _lines(file: str, names: set[str], last_bytes: int | None) -> Iterator[dict[str, Any]]:
    """The lines that have one of these names. Most lines have none, and are not even parsed."""
    written = [as_json({"": name})[5:-2].encode() for name in names]
    with open(file, "rb") as opened:
        if last_bytes is not None:
            opened.seek(max(0, os.path.getsize(file) - last_bytes))
        for text in opened:
            if any(one in text for one in written):
                try:
                    line = json.loads(text)
                    several = line.get("message_ids") or line.get("ids") or ()
                    about = {str(one) for one in (line.get("id"), line.get("message_id"), *several) if one is not None}
                    float(line["time"]), line["run"], line["event"]
                except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
                    continue  # torn by a kill
                if about & names:
                    yield line


def _of_line(line: dict[str, Any]) -> TraceStep:
    return TraceStep(
        time=begun if isinstance(begun := line.get("begun"), float) else float(line["time"]),
        told_by="journal",
        what=str(line["event"]),
        where=line.get("trigger") or line.get("destination") or line.get("queue"),
        who=str(line["run"]).rpartition(":")[0],
        details={name: value for name, value in line.items() if name not in _SHOWN_APART},
    )


def _selector(names: Iterable[str]) -> str:
    quoted = ", ".join("'" + name.replace("'", "''") + "'" for name in sorted(names))
    return " OR ".join(f"{name} IN ({quoted})" for name in ("uuid", KEY, ORIGINAL_ID))


def _browsed(connection: Connection, where: Destination, ids: set[str | None]) -> dict[str | None, Message]:
    """The messages with these ids, as far as a browser shows them: a dead letter says which trigger it failed in, and why."""
    found: dict[str | None, Message] = {}
    if ids and connection.capabilities.browse and isinstance(where, Queue):
        with connection.create_session() as session:
            for message in session.create_browser(where):
                if message.message_id in ids:
                    found[message.message_id] = message
                    if len(found) == len(ids):
                        break
    return found


def _of_entry(trigger: str, entry: Entry, now: float) -> Iterator[TraceStep]:
    yield TraceStep(time=now - entry.started, told_by="history", what="last claimed", where=trigger)
    state = f"is {entry.state.value.replace('_', ' ')}"
    details = {"attempt": entry.attempt, "outcome": entry.outcome, "reason": entry.reason}
    yield TraceStep(time=now - entry.updated, told_by="history", what=state, where=trigger, who=entry.owner, details=details)
    if entry.decision is not None:
        what = f"decided {entry.decision}"
        yield TraceStep(time=now - entry.decided, told_by="history", what=what, where=trigger, who=entry.decided_by)
