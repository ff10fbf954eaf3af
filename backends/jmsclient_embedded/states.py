"""Owns the states of a message on a queue, the transitions between them and the settlement table, as data.

Must not know of threads, time or storage. Source: rules.md, "States of a message in the embedded broker" (T1 to T17) and
"Settlement: verbs and outcomes". The theory: a message is in one state of one queue; every state counts as current or as
pending, never both; only `VISIBLE` can be taken; only `RECEIVE` has an owner. A send that waits for room is no message yet.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

from jmsclient.deprecated import forward_deprecated_members, forward_deprecated_names
from jmsclient.transport.contract import Verb


class MessageState(Enum):
    """Where a message is; the value is the name shown."""

    SEND = "send"
    """Sent in a transaction that has not ended, or not yet as safe as it was asked to be."""
    DELAYED = "delayed"
    """Un-born, or in its redelivery delay."""
    PAUSED = "paused"
    """Would be visible, were insertion not paused."""
    VISIBLE = "visible"
    ORDERED = "ordered"
    """Would be visible, stood it not behind the head of its unit of order."""
    RECEIVE = "receive"
    """In a window, handed over, or awaiting its acknowledge; has an owner."""
    EXPIRED = "expired"
    """On its way out; nobody sees it so."""
    REDELIVERY_COUNT_EXCEEDED = "redelivery-count-exceeded"
    """On its way to the error destination; nobody sees it so."""
    GONE = "gone"
    """Left this queue: acknowledged, expired, moved, deleted or never stored."""


TRANSACTION: Final = "+transaction"
"""What is added to the name of `SEND` and `RECEIVE` inside a transaction."""
CURRENT: Final = frozenset({MessageState.VISIBLE, MessageState.ORDERED})
PENDING: Final = frozenset({MessageState.SEND, MessageState.DELAYED, MessageState.PAUSED, MessageState.RECEIVE})
MANAGEABLE: Final = frozenset({MessageState.VISIBLE, MessageState.DELAYED, MessageState.ORDERED, MessageState.PAUSED})
"""What a move, a delete or a drain may touch (T17)."""
STATE_NAMES: Final = tuple(
    state.value + suffix
    for state in (*sorted(PENDING | CURRENT, key=lambda state: state.value),)
    for suffix in ("", TRANSACTION)
    if not suffix or state in (MessageState.SEND, MessageState.RECEIVE)
)
"""Every name that a message's state can be shown as."""


@dataclass(frozen=True, slots=True)
class Transition:
    """One row of the transition table; `source` None is "no message yet"."""

    rule: str
    source: MessageState | None
    target: MessageState
    trigger: str


def _rows(
    rule: str, sources: tuple[MessageState | None, ...], targets: tuple[MessageState, ...], trigger: str
) -> tuple[Transition, ...]:
    return tuple(Transition(rule, source, target, trigger) for source in sources for target in targets)


_QUEUED: Final = (MessageState.VISIBLE, MessageState.DELAYED, MessageState.PAUSED, MessageState.ORDERED)
"""Where a message goes that nothing but its own time, a pause or its unit of order keeps from being visible."""
_READY: Final = (MessageState.VISIBLE, MessageState.PAUSED, MessageState.ORDERED)

TRANSITIONS: Final = (
    *_rows("T4", (None,), (MessageState.SEND,), "send in a transaction, or one that must be stored first"),
    *_rows("T5", (MessageState.SEND,), _QUEUED, "commit, or stored"),
    *_rows("T6", (MessageState.SEND,), (MessageState.GONE,), "rollback, or could not be stored"),
    *_rows("T7", (None,), _QUEUED, "plain send, or a blocked send gets quota (T2)"),
    *_rows("T8", (MessageState.DELAYED,), _READY, "due time"),
    *_rows("T9", (MessageState.PAUSED,), (MessageState.VISIBLE, MessageState.ORDERED), "insertion resumed"),
    *_rows("T10", (MessageState.VISIBLE,), (MessageState.RECEIVE,), "dispatched to a consumer with demand"),
    *_rows("T11", (MessageState.RECEIVE,), (MessageState.RECEIVE,), "handed to application code: its count rises by one"),
    *_rows("T12", (MessageState.RECEIVE,), (MessageState.GONE,), "acknowledged, or committed"),
    *_rows("T13", (MessageState.RECEIVE,), _QUEUED, "released before the application saw it"),
    *_rows("T14", (MessageState.RECEIVE,), _QUEUED, "rolled back, recovered, or its owner closed or died"),
    *_rows("T15", (MessageState.RECEIVE,), (MessageState.REDELIVERY_COUNT_EXCEEDED,), "redelivery limit reached, or dead-lettered"),
    *_rows("T15", (MessageState.REDELIVERY_COUNT_EXCEEDED,), (MessageState.GONE,), "to the error destination, or discarded"),
    *_rows("T16", _QUEUED, (MessageState.EXPIRED,), "expiry time"),
    *_rows(
        "T16", (MessageState.RECEIVE,), (MessageState.EXPIRED,), "expiry time, found by its consumer before the application saw it"
    ),
    *_rows("T16", (MessageState.EXPIRED,), (MessageState.GONE,), "discarded, logged or redirected"),
    *_rows("T17", _QUEUED, (MessageState.GONE,), "moved or deleted by management"),
    *_rows("IF-34", (MessageState.ORDERED,), (MessageState.VISIBLE,), "the head of its unit of order has finished"),
)

_ALLOWED: Final = frozenset((transition.source, transition.target) for transition in TRANSITIONS)


def allowed(source: MessageState | None, target: MessageState) -> bool:
    """Whether the table has a transition from `source` to `target`."""
    return (source, target) in _ALLOWED


@forward_deprecated_members
@dataclass(frozen=True, kw_only=True, slots=True)
class SettlementRule:
    """What one verb does: `rule`; whether a delivery counts (None: if it was handed over); whether the receiver is barred from
    it, if it stays; whether the message leaves the queue."""

    rule: str
    counted: bool | None
    excluded: bool = False
    leaves: bool = False


SETTLEMENT: Final = {
    Verb.ACCEPT: SettlementRule(rule="T12", counted=False, leaves=True),
    Verb.RELEASE: SettlementRule(rule="T13", counted=False),
    Verb.RETRY: SettlementRule(rule="T14", counted=True),
    Verb.RETRY_ELSEWHERE: SettlementRule(rule="T14", counted=True, excluded=True),
    Verb.DEAD_LETTER: SettlementRule(rule="T15", counted=None, leaves=True),
    Verb.EXPIRE: SettlementRule(rule="T16", counted=False, excluded=True, leaves=True),
}


# Deprecated aliases
State = MessageState
Settlement = SettlementRule

if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
