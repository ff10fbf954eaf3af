"""docs/reference/events.md names every event that the library emits."""

from __future__ import annotations

import ast
import re
from functools import cache

from tests.support.docs import ROOT
from tests.support.source import source_texts, source_trees

PAGE = (ROOT / "docs" / "reference" / "events.md").read_text(encoding="utf-8")
DOCUMENTED = {name for row in re.findall(r"^\| (`[^|]+) \|", PAGE, re.MULTILINE) for name in re.findall(r"`([a-z_]+)`", row)}
CALLS = {"emit": 1, "emit_messages": 1, "add_event": 0, "add_messages_event": 1, "_emit_warning": 0}
METHODS = {"emit": 0, "_emit": 0, "_report": 0}
"""Methods that emit an event, with the position of the event's name among their arguments."""


@cache
def emitted() -> dict[str, str]:
    """Map each event name to the source location that emits it. Only string literals and module constants are recognised."""
    locations: dict[str, str] = {}
    for path, tree in source_trees().items():
        if not any(f"{name}(" in source_texts()[path] for name in CALLS | METHODS):
            continue
        constants = {
            target.id: node.value.value
            for node in tree.body
            if isinstance(node, ast.Assign) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)
            for target in node.targets
            if isinstance(target, ast.Name)
        }
        for node in ast.walk(tree):
            if not isinstance(node, ast.Call):
                continue
            called = getattr(node.func, "attr", getattr(node.func, "id", None))
            positions = CALLS | METHODS if isinstance(node.func, ast.Attribute) else CALLS
            if called not in positions or len(node.args) <= positions[called] + 1:
                continue
            argument = node.args[positions[called]]
            name = argument.value if isinstance(argument, ast.Constant) else constants.get(getattr(argument, "id", ""))
            if isinstance(name, str):
                locations.setdefault(name, f"{path}:{node.lineno}")
    return locations


def test_every_emitted_event_is_documented() -> None:
    assert {name: where for name, where in emitted().items() if name not in DOCUMENTED} == {}


def test_source_scan_finds_known_events() -> None:
    known = {"new", "completed", "history_evicts", "journal_failed", "history_unavailable", "started", "purged", "messages_deleted"}
    assert known <= emitted().keys()
