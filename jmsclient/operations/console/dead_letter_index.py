"""The dead letters by reason: an index that a thread fills by browsing the error destinations, and that can be read meanwhile.

So the first page of 100,000 is there at once. Looking changes nothing; where a broker cannot browse, somebody has to ask for the
look that takes messages and gives them back. Thread-safe. Source: rules TR-45, OP-9.
"""

from __future__ import annotations

import hashlib
import math
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import NamedTuple

from jmsclient.concurrency.queries import start_query
from jmsclient.destination import parse_destination
from jmsclient.errors import JmsClientError, UnsupportedFeatureError
from jmsclient.message import Message
from jmsclient.operations.browse import moment, properties_of
from jmsclient.operations.console.contents import ShownContents
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.destinations import DestinationFigures
from jmsclient.operations.console.keys import MessageKey
from jmsclient.operations.console.text import Json, as_text, short
from jmsclient.operations.dead_letters import LOOKS_AT, failed_at, look_at, shown_origin
from jmsclient.trigger.execution import dead_letters as names
from jmsclient.trigger.execution.dead_letters import dead_letter_id

MOST_LETTERS = 200_000
MOST_REASONS = 200
KEPT_BYTES = 8 << 20
"""Whole messages are kept up to this size in all; a later one is looked for again when somebody opens it."""
OVERHEAD_BYTES = 1000
PATIENCE = 0.05
"""Seconds that a page waits for the whole index before it shows a part."""
IN_A_ROW, BREATH = 20, 0.0002
"""After so many messages the scan lets go of the interpreter for so many seconds: handlers and requests come first."""
HOLDS = 30.0
"""Seconds for which a large index is not made again, nor a small one that nobody asked for."""
_OF_REASON = (names.TRIGGER, names.REASON, names.ERROR_TYPE, names.ERROR_AT)


class ListedLetter(NamedTuple):
    key: MessageKey
    message_id: str | None
    failed: float
    hint: str
    message: Message | None


@dataclass(slots=True)
class FailureGroup:
    """The dead letters of one queue that failed in one way at one place, in the queue's order."""

    queue: str
    shown: Json
    letters: list[ListedLetter] = field(default_factory=list)

    def row(self) -> Json:
        return self.shown | {"count": len(self.letters)}


def identify(queue: str, message: Message) -> tuple[MessageKey, float]:
    """The key of a dead letter, and when it failed (0: unknown). A message that fails again has another key."""
    id_, failed, body = message.message_id or "(no id)", 0.0, None
    with suppress(JmsClientError):
        id_, failed = (dead_letter_id(message) or (id_,))[0], moment(failed_at(message)) or 0.0
        body = None if message.message_id else message.content.body()
    trigger = str(properties_of(message).get(names.TRIGGER, ""))[:500]
    return MessageKey("dead", id_, trigger, _digest((queue, message.message_id, failed, body))), failed


class DeadLetterIndex:
    """`commonest` is the row of the largest group, as of the last index that was complete."""

    def __init__(self, deployment: Deployment, destinations: DestinationFigures, contents: ShownContents) -> None:
        self.commonest: Json | None = None
        self._deployment = deployment
        self._destinations = destinations
        self._contents = contents
        self._lock = threading.Lock()  # guards the next three while a scan is begun
        self._groups: dict[object, FailureGroup] = {}
        self._scan: Future[None] | None = None
        self._begun = -math.inf

    def __len__(self) -> int:
        return sum(len(group.letters) for group in self._groups.copy().values())

    def follow(self, count: int) -> None:
        """The broker has so many dead letters: keep a small index up to date, for the first view. Returns at once."""
        if count != len(self) and count <= LOOKS_AT and time.monotonic() - self._begun > HOLDS:
            self._scanning(anew=True)

    def reasons(self, *, anew: bool) -> Json:
        """A row for each group, the largest first; `complete` once all was read. Raises what reading did."""
        scan = self._scanning(anew=anew and (len(self) <= LOOKS_AT or time.monotonic() - self._begun > HOLDS))
        complete = not wait([scan], PATIENCE).not_done
        if complete:
            scan.result()
        rows, most = self._rows(), MOST_LETTERS if self._deployment.connection().capabilities.browse else LOOKS_AT
        more = len(rows) > MOST_REASONS or len(self) >= most
        return {"items": rows[:MOST_REASONS], "complete": complete, "read": len(self), "more": more}

    def groups(self, *, whole: bool) -> list[FailureGroup]:
        """The groups as far as they could be read: after a moment, or once the `whole` scan is over."""
        wait([self._scanning(anew=False)], None if whole else PATIENCE)
        return list(self._groups.copy().values())

    def groups_with(self, keys: Collection[MessageKey], reason: str) -> list[FailureGroup]:
        """All groups, read again where these are not among them: the page may have them from the console of another process.
        Raises JmsClientError where the broker cannot be read, for then nobody knows whether they are gone."""
        groups = self.groups(whole=True)
        known = {"", *(group.shown["reason"] for group in groups), *(one.key for group in groups for one in group.letters)}
        if not known.issuperset([reason, *keys]) or self._scanning(anew=False).exception():
            with suppress(UnsupportedFeatureError):  # the last look holds
                self._scanning(anew=True).result()
        return self.groups(whole=True)

    def take_a_look(self) -> None:
        """Make the index on a broker that cannot browse. Raises JmsClientError."""
        self.groups(whole=True)
        self._scanning(anew=True, may_take=True).result()

    def find(self, key: MessageKey) -> tuple[FailureGroup, ListedLetter] | None:
        """The dead letter with this key, with its whole message where that can be had. Raises JmsClientError."""
        for whole in (False, True):
            for group in self.groups(whole=whole):
                if letter := next((one for one in group.letters if one.key == key), None):
                    return group, letter._replace(message=letter.message or self._browse_for(group.queue, letter))
        return None

    def remove(self, keys: Collection[MessageKey]) -> None:
        """Forget dead letters that have left their queue."""
        for group in self.groups(whole=True):
            group.letters = [one for one in group.letters if one.key not in keys]
        self.commonest = next(iter(self._rows()), None)

    def _browse_for(self, queue: str, letter: ListedLetter) -> Message | None:
        messages = self._messages(queue) if self._deployment.connection().capabilities.browse else ()
        return next(
            (one for one in messages if one.message_id == letter.message_id and identify(queue, one)[0] == letter.key), None
        )

    def _rows(self) -> list[Json]:
        return sorted((one.row() for one in self._groups.copy().values() if one.letters), key=lambda row: -row["count"])

    def _scanning(self, *, anew: bool, may_take: bool = False) -> Future[None]:
        with self._lock:
            if self._scan is None or (anew and self._scan.done()):
                before, self._groups, self._begun = self._groups, {}, time.monotonic()
                self._scan = start_query(partial(self._read, before, may_take=may_take))
            return self._scan

    def _read(self, before: dict[object, FailureGroup], *, may_take: bool) -> None:
        connection = self._deployment.connection()
        if not connection.capabilities.browse and not may_take:
            self._groups = before  # whoever has taken a look can still act on it
            raise UnsupportedFeatureError(
                f"This broker cannot browse. The console can receive and requeue the first {LOOKS_AT:,} messages, "
                "which the broker may count as a delivery."
            )
        room = KEPT_BYTES
        for queue in sorted(self._destinations.error_queues(connection)):
            for number, message in enumerate(islice(self._messages(queue), MOST_LETTERS)):
                if not number % IN_A_ROW:
                    time.sleep(BREATH)
                room -= OVERHEAD_BYTES + (message.arrival.size if message.arrival else 0)
                self._add(queue, message, keep=room > 0)
        self.commonest = next(iter(self._rows()), None)

    def _messages(self, queue: str) -> Iterator[Message]:
        return look_at(self._deployment.connection(), parse_destination(queue), LOOKS_AT)

    def _add(self, queue: str, message: Message, *, keep: bool) -> None:
        properties, (key, failed) = properties_of(message), identify(queue, message)
        how = (queue, shown_origin(message) or "", *(str(properties.get(name, "")) for name in _OF_REASON))
        group = self._groups.get(how) or self._groups.setdefault(how, FailureGroup(queue, _described(how, failed)))
        shown = group.shown
        shown["first"], shown["last"] = min(shown["first"], failed), max(shown["last"], failed)
        shown["text"] = as_text(properties.get(names.ERROR_TEXT, ""))
        group.letters.append(ListedLetter(key, message.message_id, failed, self._contents.hint(message), message if keep else None))


def _described(how: tuple[str, ...], failed: float) -> Json:
    queue, origin, trigger, reason, error, frames = map(as_text, how)
    return {
        "reason": _digest(how),
        "error": error or reason.replace("_", " ") or "no reason given",
        "trigger": short(trigger),
        "destination": short(origin),
        "queue": short(queue),
        "traceback": frames.replace(" > ", "\n"),
        "first": failed,
        "last": failed,
    }


def _digest(value: object) -> str:
    return hashlib.blake2b(ascii(value).encode(), digest_size=8).hexdigest()
