"""States of deliveries: how a receiver settles, and what became of what was sent.

A state to settle with is encoded when it is made, not when it is used. Modified carries both its flags, always (IF-23). `received`
is no outcome: a delivery in that state is under way. Pure. Source: AMQP 1.0 sections 3.4 and 4.5.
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
    """A state to settle a delivery with, encoded once for all its uses."""

    code: int
    encoded: bytes


def _state(code: int, *fields: bytes) -> DeliveryState:
    return DeliveryState(code, described(code, encode_list(fields)))


ACCEPT: Final = _state(ACCEPTED)
RELEASE: Final = _state(RELEASED)


def rejected(condition: Condition | None = None) -> DeliveryState:
    """The delivery is not wanted."""
    return _state(REJECTED) if condition is None else _state(REJECTED, write_error(condition))


def modified(*, failed: bool, undeliverable: bool) -> DeliveryState:
    """The delivery comes back. `failed`: that counts as an attempt; `undeliverable`: not to this link again."""
    return _state(MODIFIED, b"\x41" if failed else b"\x42", b"\x41" if undeliverable else b"\x42")


def transactional(transaction_id: bytes, outcome: DeliveryState | None = None) -> DeliveryState:
    """The delivery belongs to a transaction, which decides whether the outcome counts."""
    return _state(TRANSACTIONAL, binary(transaction_id), *([] if outcome is None else [outcome.encoded]))


class PeerOutcome(NamedTuple):
    """What the peer made of a delivery that was sent: a number of the state, 0 where it settled without one."""

    code: int
    condition: Condition | None = None
    value: Any = None
    """The id of a declared transaction; of a state that the standard does not have, what came in its list."""


ACCEPTED_OUTCOME: Final = PeerOutcome(ACCEPTED)
UNKNOWN_OUTCOME: Final = PeerOutcome(0)


def parse_outcome(state: Any) -> PeerOutcome | None:
    """The outcome that a decoded state stands for, or has within it where it is transactional. None: nothing is decided yet."""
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
