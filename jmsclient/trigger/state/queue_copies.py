"""Tells apart the copies of one message that a trigger on a wildcard or a list gets from several queues.

A broker gives one id to all the copies that it fans out. So the history id of each copy also names its *first queue*: the queue or
topic in which the trigger first got it. A dead letter records that queue, because a requeue can change the destination header.

Rules: TR-32.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from jmsclient.destination import Queue, parse_destination
from jmsclient.errors import JmsClientError
from jmsclient.history.ids import stored_id
from jmsclient.message import Content, PropertyValue
from jmsclient.message.content import Body
from jmsclient.message.dead_letter import FIRST_QUEUE, TRIGGER
from jmsclient.message.wildcards import listed_names, matches_on_classic, names_several
from jmsclient.message.wire import WireDetails
from jmsclient.trigger.declaration.spec import Declaration


def runs_each_copy(declaration: Declaration) -> bool:
    """Return whether the lane's history ids name a queue. With `id_from`, a key runs once, and a join set has one place for it."""
    collects_sets = declaration.join is not None and declaration.join.collects_sets
    return declaration.id_from is None and not collects_sets and names_several(declaration.destination.name)


def first_queue(content: Content, trigger: str) -> str | None:
    """Return the name of the queue in which the trigger first got the message, or None if the message does not show it."""
    properties = content.properties()
    if isinstance(recorded := properties.get(FIRST_QUEUE), str) and properties.get(TRIGGER) == trigger:
        return recorded
    name = _name_in(content.header("destination"))
    return None if not name or names_several(name) else name.removeprefix("queue://")


def copy_key(key: tuple[str, str], queue: str | None) -> tuple[str, str]:
    """Return the history id and its source for the copy in `queue` of the message with this key."""
    return key if queue is None else (stored_id(f"{key[0]}@{queue}"), key[1])


@lru_cache(maxsize=1024)
def _name_in(address: str | None) -> str:
    try:
        return "" if address is None else parse_destination(address).name
    except JmsClientError:
        return ""


class QueueCopy(Content):
    """A message whose destination header names its first queue, because the broker's header names several queues."""

    def __init__(self, content: Content, queue: str) -> None:
        self._content = content
        self._address = Queue(queue).address
        self.message_id = content.message_id
        self.kind = content.kind
        self.source_queue = content.source_queue

    @staticmethod
    def restore(content: Content, queue: str) -> Content:
        """Return a dead letter that was requeued to a wildcard's own queue with `queue` as its destination, or else `content`."""
        address = content.header("destination")
        return QueueCopy(content, queue) if names_several(_name_in(address)) and address.startswith("queue:") else content

    def header(self, name: str) -> Any:
        return self._address if name == "destination" else self._content.header(name)

    def properties(self) -> Mapping[str, PropertyValue]:
        return self._content.properties()

    def body(self) -> Body:
        return self._content.body()

    def encoded(self) -> bytes | None:
        return self._content.encoded()

    def undecoded_body(self) -> bytes | None:
        return self._content.undecoded_body()

    def wire_details(self) -> WireDetails | None:
        return self._content.wire_details()


class AssignedCopy(QueueCopy):
    """One of several identical copies, with the queue that the trigger has assigned to it as its destination.

    Between AMQP clients, ActiveMQ Classic leaves the sender's list of queues in each copy. A delivery therefore stands for the
    first of these `queues` whose copy is not yet completed or parked, so that the handler runs once for each.
    """

    def __init__(self, content: Content, queues: Sequence[str]) -> None:
        super().__init__(content, queues[0])
        self._queues = queues
        self.source_queue = self._address

    @classmethod
    def assign(cls, content: Content, source: str) -> Content:
        """Return the first copy of a message that names several queues of the wildcard or list `source`, or else `content`."""
        address = content.header("destination")
        if "," not in (sent_to := _name_in(address)) or not address.startswith("queue:"):
            return content
        queues = [name for name in listed_names(sent_to) if not names_several(name) and matches_on_classic(source, name)]
        return cls(content, list(dict.fromkeys(queues))) if queues else content

    def next_copy(self) -> AssignedCopy | None:
        return AssignedCopy(self._content, self._queues[1:]) if len(self._queues) > 1 else None
