"""The definition of a conformance check, the list of all checks, and their shared steps.

Checks depend on capabilities, never on products. Without a capability, they verify the behaviour that the core then relies on.
No check waits for time to pass.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from jmsclient.testing.conformance.trial import CheckContext
from jmsclient.transport.contract import Arrival, Receiver


@dataclass(frozen=True, slots=True)
class Check:
    """One check: the rule, a name for its test, the function."""

    rule: str
    name: str
    run: Callable[[CheckContext], None]

    def __str__(self) -> str:
        return f"{self.rule}-{self.name}"


CHECKS: list[Check] = []


def check(rule: str) -> Callable[[Callable[[CheckContext], None]], Callable[[CheckContext], None]]:
    """Add a function to the list, under the rule it comes from."""

    def register(run: Callable[[CheckContext], None]) -> Callable[[CheckContext], None]:
        CHECKS.append(Check(rule, run.__name__, run))
        return run

    return register


def send_and_receive(context: CheckContext, *bodies: str, persistent: bool = True) -> tuple[Receiver, list[Arrival]]:
    """Send these, and a receiver that got them all; nothing is settled or handed over."""
    context.send(*bodies, persistent=persistent)
    receiver, sink = context.open_receiver()
    receiver.request(len(bodies))
    return receiver, context.wait_for_arrivals(sink, len(bodies))


def allowed_counts(context: CheckContext, failures: int) -> list[int]:
    """What a delivery count may be after so many counted deliveries."""
    accuracy = context.capabilities.delivery_count
    if accuracy == "none":
        return [-1]
    return [failures + 1] if accuracy == "exact" else [min(failures + 1, 2), failures + 1]


def allowed_unseen_counts(context: CheckContext) -> list[int]:
    """What the count of one that came back unseen may be: unchanged, where the provider can give back without counting."""
    return allowed_counts(context, 0) + ([] if context.capabilities.release_without_count else allowed_counts(context, 1))


def assert_only_seen_is_counted(context: CheckContext) -> None:
    """Both came back, and only the one that was handed over has a higher count (IF-9)."""
    remaining = context.consume_remaining()
    counts = dict(zip(remaining.bodies, remaining.counts, strict=True))
    assert counts.keys() == {"seen", "unseen"}
    assert counts["seen"] in allowed_counts(context, 1)
    assert counts["unseen"] in allowed_unseen_counts(context)
