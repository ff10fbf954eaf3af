"""Finds the journal lines about one message, apart for each service and trigger (OP-9).

A key names a message only within its trigger, because each trigger has its own `id_from`. docs/reference/events.md describes the
lines.
"""

from __future__ import annotations

import json
import os
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

from jmsclient.events import as_json
from jmsclient.operations.traced_service import TracedService

Line = dict[str, Any]
_EVENTS_WITH_SOURCE = ("new", "duplicate", "in_doubt", "completed")
"""The events whose `destination` is the trigger's own."""
_SERVICE_AREAS = ("trigger", "console", "outbox")
"""The areas whose lines are about their worker. An embedded broker, for example, serves every service."""


class JournalSearch:
    """The lines about the message that the `asked` ids name. The constructor reads the files, and raises OSError.

    Args:
        files: The journals.
        asked: Keys or message ids.
        service: The service whose lines count. The triggers of those lines are added to it.
        workers: The names of its workers. None accepts every worker.
        last_bytes: The number of bytes to read from the end of each file. Default: all.
    """

    def __init__(
        self,
        files: Iterable[str],
        asked: Collection[str],
        service: TracedService,
        workers: Collection[str] | None,
        last_bytes: int | None = None,
    ) -> None:
        self.keys: dict[str, str] = {}
        """The key under which each trigger has last seen an asked message id."""
        self.message_ids: defaultdict[str, set[str]] = defaultdict(set)
        """The ids of the messages that each trigger has received under an asked or revealed key."""
        self.other_workers: set[str] = set()
        """The workers of other services that have lines with an asked id."""
        self._files = list(dict.fromkeys(files))
        self._asked = set(asked)
        self._service = service
        self._workers = workers
        self._last_bytes = last_bytes

        lines = self._read(self._asked)
        self.keys = {line["trigger"]: line["id"] for line in filter(_links_ids, lines) if line["message_id"] in self._asked}
        if not self._asked.issuperset(self.keys.values()):
            lines = self._read({*self._asked, *self.keys.values()})
        for line in filter(_links_ids, lines):
            if self._is_key(line["trigger"], line["id"]):
                self.message_ids[line["trigger"]].add(line["message_id"])
        if (message_ids := set().union(*self.message_ids.values())) - self._asked:
            lines = self._read({*self._asked, *self.keys.values(), *message_ids})
        self.lines = [(line, triggers) for line in lines if (triggers := self._triggers_of(line)) or self._stands_alone(line)]
        """Each line with the triggers for which it counts. A line from outside the triggers may count for none."""
        service.add_triggers(trigger for _, triggers in self.lines for trigger in triggers)

    def _is_key(self, trigger: str, id_: str) -> bool:
        return id_ in self._asked or id_ == self.keys.get(trigger)

    def _stands_alone(self, line: Line) -> bool:
        """Return whether a line without a trigger has an asked id. An action without a trigger was on another message."""
        return line.get("area") != "console" and not self._asked.isdisjoint(_ids_in(line))

    def _triggers_of(self, line: Line) -> set[str]:
        if line.get("area") == "outbox":  # an outgoing message may have the uuid of the message that caused it
            return set()
        place = line.get("destination") or line.get("queue")
        candidates = {line["trigger"]} if line.get("trigger") else self._service.consumers_of(place)
        ids = _ids_in(line)
        return {
            trigger
            for trigger in candidates
            if any(self._is_key(trigger, id_) or id_ in self.message_ids.get(trigger, ()) for id_ in ids)
        }

    def _read(self, ids: set[str]) -> list[Line]:
        """Return this service's lines with one of these ids."""
        encoded_ids = [as_json({"": id_})[5:-2].encode() for id_ in ids]
        found = _lines(self._files, lambda text: any(id_ in text for id_ in encoded_ids), self._last_bytes)
        lines = sorted((line for line in found if _ids_in(line) & ids), key=lambda line: float(line["time"]))
        if self._workers is None:
            return lines
        elsewhere = {line.get("message_id") for line in lines if self._has_other_source(line)} - {None}
        own = []
        for line in lines:
            if line.get("area") not in _SERVICE_AREAS or line.get("worker") in self._workers:
                own.append(line)
            elif "worker" in line:
                self.other_workers.add(str(line["worker"]))
            elif self._may_be_own_trigger(line) and not _ids_in(line) & elsewhere:
                own.append(line)
        return own

    def _may_be_own_trigger(self, line: Line) -> bool:
        return not self._service.sources or not line.get("trigger") or line["trigger"] in self._service.sources

    def _has_other_source(self, line: Line) -> bool:
        """Return whether a process with several workers, whose lines name none, has run another trigger of the same name."""
        source = self._service.sources.get(line.get("trigger") or "")
        if "worker" in line or source is None or not source.addresses or line["event"] not in _EVENTS_WITH_SOURCE:
            return False
        return line.get("destination") not in (None, *source.addresses)


def workers_in_namespace(files: Iterable[str], namespace: str) -> set[str]:
    """Return the names under which a namespace's workers write to these journals. Raises OSError."""
    starts = (line for line in _lines(files, lambda text: b'"started"' in text) if line["event"] == "started")
    return {namespace} | {str(line.get("worker")) for line in starts if namespace in str(line.get("namespace")).split(", ")}


def _links_ids(line: Line) -> bool:
    return all(isinstance(line.get(name), str) for name in ("trigger", "id", "message_id"))


def _ids_in(line: Line) -> set[str]:
    listed_ids = line.get("message_ids") or line.get("ids") or ()
    return {str(value) for value in (line.get("id"), line.get("message_id"), *listed_ids) if value is not None}


def _lines(files: Iterable[str], may_match: Callable[[bytes], bool], last_bytes: int | None = None) -> Iterator[Line]:
    """Yield the well-formed lines that pass `may_match`, a substring test that avoids parsing most lines."""
    for file in files:
        with open(file, "rb") as journal:
            if last_bytes is not None:
                journal.seek(max(0, os.path.getsize(file) - last_bytes))
            for text in filter(may_match, journal):
                try:
                    line = json.loads(text)
                    float(line["time"]), line["run"], line["event"], _ids_in(line)
                except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
                    continue  # the line was truncated by a crash
                yield line
