"""The steps that the history checks share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from jmsclient.history import DocumentHistory, State

TRIGGER = "orders"
Test = TypeVar("Test", bound=Callable[..., Any])


def rule(*numbers: str) -> Callable[[Test], Test]:
    """Return a decorator that records which rules a check verifies. A pytest marker would have to be registered by each project."""

    def record(test: Test) -> Test:
        vars(test)["rules"] = numbers
        return test

    return record


def state(history: DocumentHistory, id: str) -> State | None:  # noqa: A002
    """Return the state of an entry, or None if there is no entry."""
    entry = history.lookup(TRIGGER, id)
    return None if entry is None else entry.state


def abandon(history: DocumentHistory, id: str, token: str = "gone") -> None:  # noqa: A002
    """Create a claim whose lease has already expired."""
    assert history.claim(TRIGGER, id, token=token, lease=0.0).claimed


def park(history: DocumentHistory, id: str, token: str = "parker") -> bool:  # noqa: A002
    """Park a message, and return whether the history has accepted that."""
    return history.park(TRIGGER, id, token=token, envelope=b"\x00\xffwhole", reason="abandoned", delivery_count=3).done
