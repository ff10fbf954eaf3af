"""A message being processed, its identity in the history (id, source and body hash), and resolver calls.

Queues pass a `WorkItem` from the pipeline's thread to one handler thread and back, so it needs no lock.

Rules: TR-32, TR-47.
"""

from __future__ import annotations

import hashlib
import math
import re
from collections.abc import Callable, Sequence
from typing import Any

from jmsclient.errors import MessageFormatError
from jmsclient.history.commands import Outgoing
from jmsclient.history.contract import MAX_ID_BYTES, ParkedMessage, stored_id
from jmsclient.history.entries import Entry
from jmsclient.message import Content, Message
from jmsclient.message.copies import ORIGINAL_ID
from jmsclient.message.envelope import encode_body
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.delivery import ResolverRequest
from jmsclient.trigger.state.call_record import CallRecord
from jmsclient.trigger.state.effects import PolicySteps

_PLACEHOLDER = re.compile(
    r"""(?:ID:(?:AMQP_(?:NO_PREFIX|STRING|UUID|BINARY):)?)?
        (?: [\s\x00\u200b\ufeff]*          # empty or blank
          | 0{8}(?:-0{4}){3}-0{12}         # the nil UUID
          | 0{32} | 0{48}                  # an unset binary UUID or IBM MQ id
        )
      | ID:AMQP_BINARY:(?:(?:00)+|(?:20|09|0A|0D)+)""",
    re.VERBOSE,
)


def is_usable_id(text: str) -> bool:
    """Return whether an id can tell messages apart. A placeholder cannot, nor can text whose invalid bytes a decoder replaced."""
    return "\ufffd" not in text and _PLACEHOLDER.fullmatch(text) is None


def history_id(content: Content) -> tuple[str, str] | None:
    """Return the id that a history knows a message by, and its source (TR-32): the `uuid` property if it is usable, else
    JMSMessageID if that is, else None. Raises MessageFormatError if the properties cannot be decoded."""
    uuid = content.properties().get("uuid")
    if type(uuid) is str and uuid.isascii() and len(uuid) <= MAX_ID_BYTES and uuid >= "!" and uuid[0] not in "s0I":
        return uuid, "uuid"  # the common case: neither a hash nor a placeholder begins like this
    scalar = math.isfinite(uuid) if isinstance(uuid, float) else isinstance(uuid, str | int) and not isinstance(uuid, bool)
    if scalar and is_usable_id(str(uuid)):
        return stored_id(str(uuid)), "uuid"
    original = content.properties().get(ORIGINAL_ID)
    message_id = original if isinstance(original, str) else content.message_id
    return (stored_id(message_id), "JMSMessageID") if message_id and is_usable_id(message_id) else None


def body_hash(message: Message, parts: bool | Callable[[Message], bytes | str] = True) -> bytes:
    """What stands for the body in the history, or for the parts of the message that a function chooses (TR-47)."""
    if isinstance(parts, bool):
        return hashlib.sha256(message.kind.value.encode() + b"\0" + encode_body(message.content.body())).digest()
    chosen = parts(message)
    return hashlib.sha256(chosen.encode("utf-8", "surrogatepass") if isinstance(chosen, str) else chosen).digest()


class WorkItem:
    """The state of one delivery. What its handler did is in `call`.

    `id` and `source` are None if the message has no id or is not checked. `token` owns its claim while `claimed`."""

    # Defaults belong to the class, so that a message stores only what it changes.
    attempt: int = 1
    body_hash: bytes | None = None
    call = CallRecord()
    """The record of the latest handler call. The default stands for none, and never changes."""
    claimed: bool = False
    copying: bool = False
    """The message is not settled before its dead letter is confirmed."""
    unsendable: bool = False
    """The broker can never accept the dead letter, so a serial trigger does not wait for it."""
    entry: Entry | None = None
    failed_run: str | None = None
    """The run that failed, where this is a dead letter that somebody put back: its token, as the message says; empty where the
    dead letter is older than that."""
    fencing_token: int = 0
    freed: bool = False
    """An operator has given the message back while its handler still runs (OP-11)."""
    history_lost: bool = False
    """There was no entry, and the store may have lost one (TR-53)."""
    outcome: str = "done"
    """What the `completed` entry says, or would say."""
    parked: ParkedMessage | None = None
    """The stored copy that the message was made from (TR-34)."""
    renew_at: float | None = None
    renew_until: float | None = None
    resolved: bool = False
    """The resolver said that the message is New."""
    retries: int = 0
    earlier_runs: int = 0
    """Runs of the message that do not count as retries of this one."""
    started: float = 0.0
    unrecorded: bool = False
    """The message runs although the history is unavailable."""
    policy_steps: PolicySteps | None = None
    """The policy generator that decides about the message."""

    def __init__(self, arrival: Arrival, message: Message, id: str | None, source: str | None, token: str) -> None:  # noqa: A002
        self.arrival = arrival
        self.message = message
        self.id = id
        self.source = source
        self.token = token

    @property
    def items(self) -> Sequence[WorkItem]:
        """The messages of its call, as `WorkBatch` has them."""
        return (self,)

    @property
    def outgoing(self) -> Sequence[Outgoing]:
        """The outbox rows to store with the completion."""
        return [message.row for message in self.call.outgoing_of(self.token) if message.row is not None]

    @property
    def sent_at(self) -> float | None:
        """When the message was sent, in seconds since 1970, if that can be read."""
        try:
            return self.message.timestamp
        except MessageFormatError:
            return None


class ResolverCall:
    """A question to the trigger's resolver about `item`; it travels between the threads as a `WorkItem` does.

    `answer` is what the resolver returned, `error` what it raised; `timed_out`: the resolver took too long, and nobody waits for
    it.
    """

    result: Any = None
    error: BaseException | None = None
    timed_out: bool = False
    interrupted: bool = False

    def __init__(self, item: WorkItem, request: ResolverRequest, started: float) -> None:
        self.item = item
        self.request = request
        self.started = started
