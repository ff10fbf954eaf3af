"""Checks that no loop runs in a stack frame that holds a lock (IF-40).

CPython 3.12 and 3.13 leave some backward jumps of a loop outside the exception table of the enclosing `with`. If a signal handler
raises at such a jump, the `with` does not exit and the lock is never released. If the loop is in a called function, the exception
surfaces at the call, which the table covers. Only code that never runs on the main thread is exempt.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest

from tests.support.source import source_trees

NOT_ON_MAIN = {
    "backends/jmsclient_embedded/attach/server.py",  # runs on the socket's thread
    "backends/jmsclient_embedded/store/delivery_journal.py",  # `forget` runs on the store's thread
    "backends/jmsclient_embedded/broker/executor.py",  # runs on the broker's thread or other non-main threads
    "backends/jmsclient_jvm/receivers/concurrent.py",  # `_poll` runs on the receiver's executor
    "backends/jmsclient_jvm/receivers/concurrent_read_ahead.py",  # so does `_wind_down`
    "backends/jmsclient_jvm/receivers/ordered_read_ahead.py",  # commits run on executors, like all Java calls
    "jmsclient/history/sql/watchdog.py",  # runs on the watchdog thread
    "jmsclient/supervisor/console.py",  # runs on the HTTP request threads
    "jmsclient/supervisor/slot.py",  # runs on the control socket and console threads
}
LOOPS = (ast.For, ast.While, ast.ListComp, ast.SetComp, ast.DictComp)
FRAMES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.GeneratorExp)


def in_frame(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the node and its descendants, except those that run in a separate stack frame."""
    yield node
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, FRAMES):
            yield from in_frame(child)


def loops_under_locks(tree: ast.Module) -> list[int]:
    """Return the line numbers of loops that run directly inside a `with` on a lock. Locks are recognised by name."""
    lines = []
    for block in ast.walk(tree):
        if isinstance(block, ast.With):
            subjects = [ast.unparse(item.context_expr) for item in block.items]
            if any(word in subject for subject in subjects for word in ("lock", "_transaction()")):
                lines += [node.lineno for line in block.body for node in in_frame(line) if isinstance(node, LOOPS)]
    return lines


@pytest.mark.rule("IF-40")
def test_no_loop_runs_in_a_frame_that_holds_a_lock() -> None:
    trees = {path: tree for path, tree in source_trees().items() if "/testing/" not in path}
    violations = {path: lines for path, tree in trees.items() if (lines := loops_under_locks(tree))}
    assert {path: lines for path, lines in violations.items() if path not in NOT_ON_MAIN} == {}
    assert NOT_ON_MAIN - violations.keys() == set(), "an exception that nothing needs any more"


def test_checker_detects_loops_under_locks() -> None:
    assert loops_under_locks(ast.parse("with self._lock:\n    while a:\n        b()")) == [2]
    assert loops_under_locks(ast.parse("with self._lock:\n    c = [b for b in a if b]")) == [2]
    assert loops_under_locks(ast.parse("with self._lock:\n    if a:\n        for b in a:\n            pass")) == [3]
    assert loops_under_locks(ast.parse("with self._lock:\n    c = sum(b for b in a)\nfor b in a:\n    pass")) == []
