"""Class names are unique in the source, and no docstring begins with a pronoun."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator

import jmsclient
from tests.support.docs import ROOT

TREES = {
    path.relative_to(ROOT).as_posix(): ast.parse(path.read_text(encoding="utf-8"))
    for folder in ("jmsclient", "backends")
    for path in sorted((ROOT / folder).rglob("*.py"))
}
SHARED = {
    "Command": "a history command; the name that Django requires for a management command",
    "Session": "a session of Jakarta Messaging, as applications have it; a session of AMQP, as the protocol's engine has it",
}
"""Class names that may be used twice, each with the reason."""
LEADING_PRONOUN = re.compile(r"(It|Its|They|Them|Their|Those|These|That|Of them|As that|The same)\b")


def test_class_names_are_unique() -> None:
    """If this test fails, give the newer class a name that is clear without its module.

    `jmsclient.aio` is exempt, because it repeats the public names for its asyncio counterparts. So is `Migration`, the name that
    Django requires in each migration.
    """
    paths_by_name: dict[str, list[str]] = defaultdict(list)
    for path, tree in TREES.items():
        for node in tree.body:
            if isinstance(node, ast.ClassDef) and not (path.startswith("jmsclient/aio/") and node.name in jmsclient.__all__):
                paths_by_name[node.name].append(path)
    del paths_by_name["Migration"]
    assert {name: paths for name, paths in paths_by_name.items() if len(paths) > (2 if name in SHARED else 1)} == {}


def docstrings(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each docstring of a module, class, function or attribute."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            for part in node.body:
                if isinstance(part, ast.Expr) and isinstance(part.value, ast.Constant) and isinstance(part.value.value, str):
                    yield part.lineno, part.value.value


def test_docstrings_do_not_begin_with_a_pronoun() -> None:
    """If this test fails, replace the pronoun with its noun, such as the message, the thread or the receiver."""
    offenders = [
        f"{path}:{line}: {text:.60}"
        for path, tree in TREES.items()
        for line, text in docstrings(tree)
        if LEADING_PRONOUN.match(text)
    ]
    assert offenders == []
