"""The definition of a conformance check, the list of all checks, and their shared steps.

Checks depend on capabilities, never on broker products. If a backend lacks a capability, the check verifies the fallback behaviour
that the library relies on. No check sleeps for a fixed time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import Arrival, Receiver


@dataclass(frozen=True, slots=True)
class Check:
    """A conformance check: the rule that it verifies, the name of its test, and its function."""

    rule: str
    name: str
    run: Callable[[CheckContext], None]

    def __str__(self) -> str:
        return f"{self.rule}-{self.name}"


CHECKS: list[Check] = []


def check(rule: str) -> Callable[[Callable[[CheckContext], None]], Callable[[CheckContext], None]]:
    """Return a decorator that registers a function as a check of this rule. The function's name becomes part of the test id."""

    def register(run: Callable[[CheckContext], None]) -> Callable[[CheckContext], None]:
        CHECKS.append(Check(rule, run.__name__, run))
        return run

    return register


def send_and_receive(context: CheckContext, *bodies: str, persistent: bool = True) -> tuple[Receiver, list[Arrival]]:
    """Send and receive these bodies. Return the receiver and the arrivals, which are unsettled and unseen by the application."""
    context.send(*bodies, persistent=persistent)
    receiver, sink = context.open_receiver()
    receiver.request(len(bodies))
    return receiver, context.wait_for_arrivals(sink, len(bodies))


def allowed_counts(context: CheckContext, failures: int) -> list[int]:
    """Return the delivery counts that are allowed after this many failed deliveries."""
    accuracy = context.capabilities.delivery_count
    if accuracy == "none":
        return [-1]
    return [failures + 1] if accuracy == "exact" else [min(failures + 1, 2), failures + 1]


def allowed_unseen_counts(context: CheckContext) -> list[int]:
    """Return the allowed delivery counts of a message that was requeued before the application saw it.

    The count must be unchanged if the provider can release a message without counting a delivery.
    """
    return allowed_counts(context, 0) + ([] if context.capabilities.release_without_count else allowed_counts(context, 1))


def assert_only_seen_is_counted(context: CheckContext) -> None:
    """Assert that the messages "seen" and "unseen" were requeued, and that only "seen" has a higher delivery count (IF-9)."""
    remaining = context.consume_remaining()
    counts = dict(zip(remaining.bodies, remaining.counts, strict=True))
    assert counts.keys() == {"seen", "unseen"}
    assert counts["seen"] in allowed_counts(context, 1)
    assert counts["unseen"] in allowed_unseen_counts(context)
