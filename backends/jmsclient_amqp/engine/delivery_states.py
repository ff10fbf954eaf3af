"""Encodes the delivery states that this side settles with, and decodes the outcomes that the peer reports.

A state is encoded once, when it is created. The modified outcome always carries both of its flags (IF-23). The received state is
not an outcome, because the delivery is still in progress. See AMQP 1.0 sections 3.4 and 4.5.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.fields import parse_condition, write_error
from jmsclient_amqp.primitives import Described, binary, described, encode_list

RECEIVED: Final = 0x23
ACCEPTED: Final = 0x24
REJECTED: Final = 0x25
RELEASED: Final = 0x26
MODIFIED: Final = 0x27
DECLARED: Final = 0x33
TRANSACTIONAL: Final = 0x34
_CODES_BY_NAME: Final = {
    "amqp:received:list": RECEIVED,
    "amqp:accepted:list": ACCEPTED,
    "amqp:rejected:list": REJECTED,
    "amqp:released:list": RELEASED,
    "amqp:modified:list": MODIFIED,
    "amqp:declared:list": DECLARED,
    "amqp:transactional-state:list": TRANSACTIONAL,
}


class DeliveryState(NamedTuple):
    """An encoded delivery state and its descriptor code."""

    code: int
    encoded: bytes


def _state(code: int, *fields: bytes) -> DeliveryState:
    return DeliveryState(code, described(code, encode_list(fields)))


ACCEPT: Final = _state(ACCEPTED)
RELEASE: Final = _state(RELEASED)


def rejected(condition: Condition | None = None) -> DeliveryState:
    """Return the rejected outcome, with an optional error condition."""
    return _state(REJECTED) if condition is None else _state(REJECTED, write_error(condition))


def modified(*, failed: bool, undeliverable: bool) -> DeliveryState:
    """Return the modified outcome, which requeues the message.

    Args:
        failed: Count this delivery as a failed attempt.
        undeliverable: Do not redeliver the message on this link.
    """
    return _state(MODIFIED, b"\x41" if failed else b"\x42", b"\x41" if undeliverable else b"\x42")


def transactional(transaction_id: bytes, outcome: DeliveryState | None = None) -> DeliveryState:
    """Return the state that enlists a delivery in a transaction. The outcome takes effect only if the transaction commits."""
    return _state(TRANSACTIONAL, binary(transaction_id), *([] if outcome is None else [outcome.encoded]))


class PeerOutcome(NamedTuple):
    """The outcome that the peer reported for a sent delivery. `code` is its descriptor, or 0 if the peer settled without one."""

    code: int
    condition: Condition | None = None
    value: Any = None
    """The id of a declared transaction, or the first field of a non-standard state."""


ACCEPTED_OUTCOME: Final = PeerOutcome(ACCEPTED)
UNKNOWN_OUTCOME: Final = PeerOutcome(0)


def parse_outcome(state: Any) -> PeerOutcome | None:
    """Return the outcome in a decoded delivery state, unwrapping a transactional state. Return None if there is no outcome yet."""
    if not isinstance(state, Described):
        return None
    code = _CODES_BY_NAME.get(state.descriptor) if isinstance(state.descriptor, str) else state.descriptor
    fields = state.value if isinstance(state.value, list) else []
    if code == ACCEPTED:
        return ACCEPTED_OUTCOME
    if code == RECEIVED or not isinstance(code, int):
        return None
    if code == TRANSACTIONAL:
        return parse_outcome(fields[1]) if len(fields) > 1 else None
    first = fields[0] if fields else None
    return PeerOutcome(int(code), parse_condition(first) if code == REJECTED else None, None if code < DECLARED else first)
