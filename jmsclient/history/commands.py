"""What is asked of a document history and what it answers: entries as they are shown, commands, replies. Pure values.

Must know no store, clock or thread, nor how a command changes an entry (`entries` does). Source: rules TR-34 to TR-46, TR-57 and
TR-63.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from enum import Enum
from typing import NamedTuple
from urllib.parse import quote

VERSION = 1
"""Version of the entry format. An entry of another version is In Doubt, never overwritten."""


FORGOTTEN = "forgotten"
"""The reason of an entry whose message is New when it comes again, because somebody wanted that (TR-68)."""
DEAD_LETTERED = "dead_lettered"
"""The outcome of an entry whose message is a dead letter, which names the entry's token (TR-70)."""
LEGACY_FAILED = "failed"
"""The outcome that this had before dead letters named a token."""


class State(Enum):
    """The state of a message in a trigger's history."""

    PROCESSING = "processing"
    """Claimed by a worker. Once its lease expires, the entry is abandoned."""
    COMPLETED = "completed"
    """Processing has finished."""
    RETRYING = "retrying"
    """A retry or redelivery is planned."""
    FAILED = "failed"
    """Dead-lettering has begun."""
    IN_DOUBT = "in_doubt"
    """Parked for a decision."""
    JOINED = "joined"
    """Stored for a join."""
    UNKNOWN = "unknown"
    """Written by a version that this one does not understand."""


class Status(Enum):
    """The result of duplicate detection."""

    NEW = "new"
    """Not processed before: run it."""
    DUPLICATE = "duplicate"
    """Processed before: acknowledge it, do not run it."""
    IN_DOUBT = "in_doubt"
    """Perhaps processed before, wholly or in part: do not run it, keep it for a decision."""


@dataclass(kw_only=True, slots=True)  # not frozen: a duplicate would cost a third more
class Entry:
    """A history entry. Durations are seconds, measured by the store's clock."""

    state: State
    token: str = ""
    fencing_token: int = 0
    lease_left: float = 0.0
    """The remaining lease time, or 0 if it has expired."""
    attempt: int = 1
    """The number of runs started."""
    outcome: str | None = None
    reason: str | None = None
    owner: str | None = None
    body_hash: bytes | None = None
    copies: int = 0
    """The number of further copies of a parked message that were acknowledged."""
    started: float = 0.0
    """The time since processing started."""
    updated: float = 0.0
    """The time since the last change."""
    version: int = VERSION
    decision: str | None = None
    """`new` or `duplicate`: what `decided_by` decided about the parked copy, `decided` seconds ago."""
    decided_by: str | None = None
    decided: float = 0.0

    @property
    def lease_alive(self) -> bool:
        """Whether the lease is still valid."""
        return self.lease_left > 0

    @property
    def called(self) -> str:
        """The entry's label in events when it is claimed again: its state, or `forgotten` or `dead_lettered` if it had
        completed."""
        if self.state is State.COMPLETED:
            return DEAD_LETTERED
        return FORGOTTEN if self.reason == FORGOTTEN and self.state is State.RETRYING else self.state.value

    def is_left_by(self, failed_run: str) -> bool:
        """Check whether a requeued dead letter may run.

        Args:
            failed_run: The run token in the dead letter; empty for older dead letters without one.

        Returns:
            Whether that run was the message's last, and failed.
        """
        if not failed_run:
            return self.state is State.COMPLETED and self.outcome == LEGACY_FAILED
        if self.token != failed_run:
            return False
        if self.state is State.COMPLETED:
            return self.outcome == DEAD_LETTERED
        return self.state is State.FAILED or (self.state is State.PROCESSING and not self.lease_alive)


# -- commands -----------------------------------------------------------------------------------------------------------


@dataclass(kw_only=True, slots=True)  # not frozen: that costs as much again, twice a message; yet nobody changes one
class Command:
    """The base class of history commands.

    `trigger`, `id` and `source` form the entry's key, and `token` identifies the owner. The entry expires `history_ttl` seconds
    after its last write.
    """

    trigger: str
    id: str
    source: str = "JMSMessageID"
    token: str
    history_ttl: float = 86400.0


@dataclass(kw_only=True, slots=True)
class Claim(Command):
    """Atomically records the start of processing and returns the previous entry.

    It succeeds if there is no entry, unless the store has lost data and `delivery_count` is not 1. It also succeeds on a
    `retrying` entry whose lease has expired or that has this token. An entry with another body hash or version is not claimed.
    Repeating it with the same token gives the same reply.
    """

    lease: float | None = 30.0
    """Seconds that the claim lasts. None holds it until the entry expires, and zero or less expires at once."""
    delivery_count: int = 1
    take_over: bool = False
    """Also claim an abandoned `processing` entry."""
    owner: str | None = None
    body_hash: bytes | None = None
    decided: bool = False
    """Also claim a parked message that was resolved as New. One claim wins, and the copy stays until completion."""
    despite_loss: bool = False
    """Claim even if the store has lost data, because the message is known to be New."""
    brief: bool = False
    """For a completed message, the store may reply `KNOWN` instead of the full entry."""
    failed_run: str | None = None
    """A dead letter's run token. The entry left by that run is claimed as attempt 1, even if the body has changed."""

    @property
    def undeterred(self) -> bool:
        """Whether a missing entry may be claimed even if the store has lost data."""
        return self.despite_loss or self.delivery_count == 1


class Outgoing(NamedTuple):
    """A message for the outbox. Those with the same destination and `key` (printable; empty for none) are sent in order."""

    destination: str
    key: str
    envelope: bytes


@dataclass(kw_only=True, slots=True)
class Complete(Command):
    """Records that processing has finished. Idempotent.

    It succeeds with the owner's token, even after the lease, and recreates a missing entry. With another token the lease is
    lost. An undecided parked entry left by this token is settled as Duplicate. The outcome `joined` sets the state JOINED.
    """

    outcome: str = "done"
    outgoing: Sequence[Outgoing] = ()
    """Added to the history's outbox in the same atomic step, if this command changes the entry."""


@dataclass(kw_only=True, slots=True)
class Release(Command):
    """Gives up a claim."""

    to: State | None = None
    """RETRYING plans a redelivery, and FAILED starts dead-lettering. None restores the state before the claim, if the handler
    never ran."""
    lease: float = 0.0
    """Seconds to keep the lease; 0 ends it."""
    reason: str | None = None

    def __post_init__(self) -> None:
        if self.to not in (None, State.RETRYING, State.FAILED):
            raise ValueError(f"release to {self.to}: expected None, State.RETRYING or State.FAILED")


@dataclass(kw_only=True, slots=True)
class Renew(Command):
    """Extends the lease to `lease` seconds from now. A missing entry is recreated with this token."""

    lease: float | None = 30.0


@dataclass(kw_only=True, slots=True)
class Abandon(Command):
    """Shortens the lease of a dead owner's claim to at most `lease` seconds. Ignored if the entry has another token."""

    lease: float = 5.0


@dataclass(kw_only=True, slots=True)
class Park(Command):
    """Atomically marks an entry `in_doubt` and stores a copy of the message. Parked entries never expire.

    It applies to a missing entry, an abandoned `processing`, a `retrying` without a lease, a `failed`, or an unfinished entry
    with this token. On a parked entry it only increments `copies`, unless it repeats the same token.
    """

    envelope: bytes = b""
    reason: str = ""
    delivery_count: int = -1
    owner: str | None = None


@dataclass(kw_only=True, slots=True)
class Decide(Command):
    """Records a `decision` about a parked message or its abandoned run, and who made it. `token` is ignored.

    The decision is `new`, `duplicate` or `send`, and can be replaced until a worker applies it. `send` is claimed like `new`,
    but the worker only sends the outgoing messages that are stored with the copy.
    """

    decision: str = "new"
    by: str = ""

    def __post_init__(self) -> None:
        if self.decision not in ("new", "duplicate", "send"):
            raise ValueError(f"decision {self.decision!r}: expected 'new' or 'duplicate', or 'send'")


@dataclass(kw_only=True, slots=True)
class Forget(Command):
    """Makes a completed message New at its next delivery, as attempt 1 and with any body.

    The entry records `by` and the time. Entries in other states do not change. `token` is ignored.
    """

    by: str


@dataclass(kw_only=True, slots=True)
class Join(Command):
    """Adds a message to the join set named by `id`. Idempotent.

    Each `place` holds one `member` (a message id) and its `envelope`. When `needed` places are filled, the set counts as
    decided New, and one worker runs it. The command fails if the place is taken, the set has run, or `expires` seconds have
    passed since its first member. An expired set may be parked.

    The entry's `body_hash` holds the members' lines, and its copy holds their frames. With `failed_run`, the first requeued
    member of a dead-lettered set restarts the set.
    """

    place: str
    member: str
    envelope: bytes
    needed: int
    expires: float = 86400.0
    failed_run: str | None = None

    @property
    def prefix(self) -> bytes:
        """The start of the line of any member in this place."""
        return f"\n{quote(self.place, safe='')} ".encode()

    @property
    def line(self) -> bytes:
        """This member's line in the set."""
        return self.prefix + f"{quote(self.member, safe='', errors='surrogatepass')}\n".encode()

    @property
    def frame(self) -> bytes:
        """The envelope with a length prefix."""
        return struct.pack(">I", len(self.envelope)) + self.envelope


@dataclass(slots=True)
class CommandBatch:
    """One or more commands that differ only in their `ids`, `tokens` and `outgoing` messages."""

    like: Command
    """The template command."""
    ids: list[str]
    tokens: list[str]
    lasting: bool = False
    """Whether the template will be reused, so that a store may cache its encoding."""
    outgoing: list[Sequence[Outgoing]] | None = None
    """For completions: each command's own `outgoing`."""

    @classmethod
    def of(cls, command: Command) -> CommandBatch:
        """Wrap a single command.

        Args:
            command: The command.

        Returns:
            A group of one.
        """
        outgoing = [command.outgoing] if isinstance(command, Complete) and command.outgoing else None
        return cls(command, [command.id], [command.token], outgoing=outgoing)

    def __len__(self) -> int:
        return len(self.ids)

    def part(self, start: int, end: int) -> CommandBatch:
        """Slice the group.

        Args:
            start: The first index.
            end: The index after the last.

        Returns:
            A group of those commands.
        """
        return CommandBatch(
            self.like, self.ids[start:end], self.tokens[start:end], self.lasting, self.outgoing and self.outgoing[start:end]
        )

    def commands(self) -> Iterator[Command]:
        """Expand the group.

        Returns:
            The individual commands, in order.
        """
        template = self.like
        kind = type(template)
        shared_fields = [
            (field.name, getattr(template, field.name)) for field in fields(template) if field.name not in ("id", "token")
        ]
        for index, (id_, token) in enumerate(zip(self.ids, self.tokens, strict=True)):
            command: Command = object.__new__(kind)  # by plain stores: `replace` costs three times as much, twice a message
            for name, value in shared_fields:
                setattr(command, name, value)
            command.id = id_
            command.token = token
            if self.outgoing and isinstance(command, Complete):
                command.outgoing = self.outgoing[index]
            yield command


Alike = CommandBatch
"""The former name of `CommandBatch`."""


def split_frames(copy: bytes) -> list[bytes]:
    """The envelopes of a set's members, in the order in which they joined."""
    envelopes = []
    while copy:
        end = 4 + struct.unpack_from(">I", copy)[0]
        envelopes.append(copy[4:end])
        copy = copy[end:]
    return envelopes


@dataclass(slots=True)  # not frozen, as a command
class Reply:
    """The result of one history command."""

    done: bool
    """Whether the command took effect."""
    entry: Entry | None = None
    """The previous entry. None if there was none, and after a successful `Complete`."""
    token: str = ""
    """The token of the entry now owned. Empty means the command's token."""
    fencing_token: int = 0
    """The fencing token of the entry now owned."""
    attempt: int = 1
    """The number of the run that a claim starts."""
    lease_lost: bool = False
    """Whether another owner holds the entry."""
    cautious: bool = False
    """Whether the store may have lost entries."""


KNOWN = Reply(done=False, entry=Entry(state=State.COMPLETED))
"""A brief answer: completed before."""
