"""The definition of a conformance check, the list of all checks, and their shared steps.

Checks depend on capabilities, never on broker products. If a backend lacks a capability, the check verifies the fallback behaviour
that the library relies on. No check sleeps for a fixed time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from jmsclient.errors import UnsupportedFeatureError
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


class NotApplicableError(Exception):
    """Ends a check that needs a feature which the backend or its harness lacks."""


def check(rule: str) -> Callable[[Callable[[CheckContext], None]], Callable[[CheckContext], None]]:
    """Return a decorator that registers a function as a check of this rule. The function's name becomes part of the test id."""

    def register(run: Callable[[CheckContext], None]) -> Callable[[CheckContext], None]:
        def run_if_applicable(context: CheckContext) -> None:
            try:
                run(context)
            except NotApplicableError as reason:
                context.report_properties.append(("not_applicable", str(reason)))

        CHECKS.append(Check(rule, run.__name__, run_if_applicable))
        return run

    return register


def require(is_available: object, feature: str) -> None:
    """End the check as not applicable unless the feature is available."""
    if not is_available:
        raise NotApplicableError(f"needs {feature}")


@contextmanager
def optional_feature(refusal: type[Exception] = UnsupportedFeatureError, *, declared: bool = False) -> Iterator[None]:
    """End the check as not applicable if the block is refused, unless the backend has declared the feature."""
    try:
        yield
    except (UnsupportedFeatureError, refusal) as error:
        if declared:
            raise
        raise NotApplicableError(error) from error


def send_and_receive(context: CheckContext, *bodies: str, persistent: bool = True) -> tuple[Receiver, list[Arrival]]:
    """Send and receive these bodies. Return the receiver and the arrivals, which are unsettled and unseen by the application."""
    context.send(*bodies, persistent=persistent)
    return context.receive(len(bodies))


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
