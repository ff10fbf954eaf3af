"""Checks that every `settle` call in the source names its outcome (IF-22)."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SOURCES = [path for folder in ("jmsclient", "backends") for path in (ROOT / folder).rglob("*.py")]
EXEMPT_ATTRIBUTE = "in_flight"
"""The attribute whose `settle` takes no arguments, because a trigger has already recorded the outcome of each message there."""


def calls_without_outcome(source: str) -> list[str]:
    """Return the `settle` calls with fewer than two arguments (the messages and the outcome)."""
    calls = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)]
    return [
        ast.unparse(call)
        for call in calls
        if isinstance(call.func, ast.Attribute)
        and call.func.attr == "settle"
        and len(call.args) + len(call.keywords) < 2
        and not ast.unparse(call.func.value).endswith(EXEMPT_ATTRIBUTE)
    ]


@pytest.mark.rule("IF-22")
def test_every_settlement_names_its_outcome() -> None:
    violations = {
        str(path.relative_to(ROOT)): calls for path in SOURCES if (calls := calls_without_outcome(path.read_text("utf-8")))
    }
    assert violations == {"jmsclient/trigger/state/in_flight.py": ["self.settle()"]}  # the exempt method, called from its own class


@pytest.mark.rule("IF-22")
def test_checker_detects_settle_calls_without_outcome() -> None:
    assert calls_without_outcome("receiver.settle(arrivals)\ndelivery.settle()\nreceiver.settle(arrivals, ACCEPT)") == [
        "receiver.settle(arrivals)",
        "delivery.settle()",
    ]
