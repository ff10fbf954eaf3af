"""Checks that the source handles deeply nested JSON from other processes, and does not use `select.select`.

For deeply nested input, `json.loads` raises RecursionError, which is not a ValueError and could end a shared thread.
`select.select` raises if the process has more than 1,024 open files.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
EXEMPT_FILES = {
    "backends/jmsclient_amqp/links/stream_position.py",  # reads the position that this library wrote
    "backends/jmsclient_jvm/codec/writer.py",  # reads the flat list that its own Java class wrote
    "jmsclient/cli/demo.py",  # reads the journal that its own workers write
    "jmsclient/cli/parked_selection.py",  # reads the temporary file that it wrote
    "jmsclient/history/entry_sorter.py",  # reads the temporary database that it wrote
    "jmsclient/history/sql/marks.py",  # reads marks that this library wrote
    "jmsclient/history/sql/rows.py",  # reads rows that this library wrote
    "jmsclient/supervisor/assignment.py",  # reads data that the parent process wrote
    "jmsclient/system/polling.py",  # select on Windows, which has no poll and no limit on descriptor numbers
}


def calls(node: ast.AST, guarded: bool = False) -> Iterator[tuple[str, int, bool]]:
    """Yield the name and line of each attribute call, and whether a RecursionError from that call is caught."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
        yield ast.unparse(node.func), node.lineno, guarded
    caught = isinstance(node, ast.Try) and any("RecursionError" in ast.unparse(handler.type or node) for handler in node.handlers)
    caught |= isinstance(node, ast.With) and any("RecursionError" in ast.unparse(item) for item in node.items)  # suppress(...)
    for name, value in ast.iter_fields(node):
        for child in value if isinstance(value, list) else [value]:
            if isinstance(child, ast.AST):
                yield from calls(child, guarded or (caught and name == "body"))


def unsafe_calls(source: str) -> list[str]:
    if "json.load" not in source and "select.select" not in source:
        return []
    return [
        f"{line}: {name}"
        for name, line, guarded in calls(ast.parse(source))
        if name == "select.select" or (name in ("json.loads", "json.load") and not guarded)
    ]


def test_source_code_has_no_unguarded_json_parsing_or_select_calls() -> None:
    sources = {
        path.relative_to(ROOT).as_posix(): path for folder in ("jmsclient", "backends") for path in (ROOT / folder).rglob("*.py")
    }
    violations = {
        name: unsafe_calls(path.read_text(encoding="utf-8")) for name, path in sources.items() if name not in EXEMPT_FILES
    }
    assert {name: lines for name, lines in violations.items() if lines} == {}


def test_checker_detects_unguarded_json_and_select_calls() -> None:
    assert unsafe_calls("import json\ntry:\n    json.loads(a)\nexcept ValueError:\n    json.loads(b)\n") == [
        "3: json.loads",
        "5: json.loads",
    ]
    assert unsafe_calls("try:\n    json.loads(a)\nexcept (ValueError, RecursionError):\n    pass\n") == []
    assert unsafe_calls("select.select([], [], [])") == ["1: select.select"]
