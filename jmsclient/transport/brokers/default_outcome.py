"""Interprets a consumer's `default_outcome`, which applies to pre-settled deliveries (DO-1, DO-3; QPID-8345).

The symbol may be short (`modified`) or full (`amqp:modified:list`). `modified` takes flags in parentheses, as in `modified(failed)`
or `modified(failed, undeliverable-here)`. AMQP 1.0 sections 3.4 and 4.5 define the valid outcomes.
"""

from __future__ import annotations

from dataclasses import dataclass

from jmsclient.errors import InvalidFieldError, JmsClientError, NotImplementedOutcomeError
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome

_UNSUPPORTED_OUTCOMES = frozenset(("declared",))
"""The valid AMQP outcomes that do not apply to a message delivery."""
_MODIFIED = "modified"
FAILED = "failed"
UNDELIVERABLE_HERE = "undeliverable-here"
_FLAGS = frozenset((FAILED, UNDELIVERABLE_HERE))


@dataclass(frozen=True, slots=True)
class DefaultOutcome:
    """A parsed default outcome: either the `outcome` to apply, or an `error` for the consumer.

    `flags` holds the flags of `modified`, and is None for other outcomes.
    """

    outcome: Outcome | None
    error: JmsClientError | None = None
    flags: frozenset[str] | None = None


ACCEPTED = DefaultOutcome(ACCEPT)


def default_outcome(symbol: str | None) -> DefaultOutcome:
    """Parse a default outcome symbol. None means `accepted`."""
    if symbol is None:
        return ACCEPTED
    name, flags = _split_symbol(symbol)
    if name == "accepted":
        return ACCEPTED
    if name in ("rejected", "released"):
        return DefaultOutcome(RELEASE)
    if name == _MODIFIED and flags is not None:
        return DefaultOutcome(RETRY if FAILED in flags else RELEASE, flags=flags)
    if name in _UNSUPPORTED_OUTCOMES:
        return DefaultOutcome(
            None,
            NotImplementedOutcomeError(
                f"default_outcome={symbol!r}: the broker does not support this outcome (amqp:not-implemented); "
                "use accepted, rejected, released or modified"
            ),
        )
    return DefaultOutcome(
        None,
        InvalidFieldError(
            f"default_outcome={symbol!r} is not a valid outcome (amqp:invalid-field); use accepted, rejected, released or modified"
        ),
    )


def _split_symbol(symbol: str) -> tuple[str, frozenset[str] | None]:
    """Split a symbol into its short name and its flags. The flags are None if they are invalid."""
    name = symbol.strip()
    if name.startswith("amqp:") and name.endswith(":list"):
        name = name.removeprefix("amqp:").removesuffix(":list")
    name, bracket, rest = name.partition("(")
    if not bracket:
        return name, frozenset()
    flags = frozenset(flag.strip() for flag in rest.removesuffix(")").split(","))
    flags_are_valid = rest.endswith(")") and flags <= _FLAGS and name == _MODIFIED
    return (name, flags) if flags_are_valid else (symbol, None)
