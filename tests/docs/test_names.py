"""Class names are unique in the source."""

from __future__ import annotations

import ast
from collections import defaultdict

import jmsclient
from tests.support.source import source_trees

SHARED = {
    "Command": "a history command; the name that Django requires for a management command",
    "Session": "a session of Jakarta Messaging, as applications have it; a session of AMQP, as the protocol's engine has it",
}
"""Class names that may be used twice, each with the reason."""


def test_class_names_are_unique() -> None:
    """If this test fails, give the newer class a name that is clear without its module.

    `jmsclient.aio` is exempt, because it repeats the public names for its asyncio counterparts. So is `Migration`, the name that
    Django requires in each migration.
    """
    paths_by_name: dict[str, list[str]] = defaultdict(list)
    for path, tree in source_trees().items():
        for node in tree.body:
            if isinstance(node, ast.ClassDef) and not (path.startswith("jmsclient/aio/") and node.name in jmsclient.__all__):
                paths_by_name[node.name].append(path)
    del paths_by_name["Migration"]
    assert {name: paths for name, paths in paths_by_name.items() if len(paths) > (2 if name in SHARED else 1)} == {}
