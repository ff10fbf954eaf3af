"""No import forms a cycle at run time, including imports inside functions. In `jms`, imports for type checkers form none either."""

import ast
from graphlib import CycleError, TopologicalSorter

import pytest

from tests.support.source import source_trees


def runtime_imports(node):
    """Yield the import statements under `node`, except those that only a type checker reads."""
    if isinstance(node, ast.Import | ast.ImportFrom):
        yield node
    elif not isinstance(node, ast.expr):
        types_only = isinstance(node, ast.If) and getattr(node.test, "id", None) == "TYPE_CHECKING"
        for child in node.orelse if types_only else ast.iter_child_nodes(node):
            yield from runtime_imports(child)


def all_imports(tree):
    return (node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom))


def find_cycle(sources, imports=runtime_imports):
    """Return the modules of one import cycle, or an empty list. `sources` maps module names to their syntax trees."""
    graph = TopologicalSorter()
    for module, tree in sources.items():
        for statement in imports(tree):
            names = [alias.name for alias in statement.names]
            if isinstance(statement, ast.ImportFrom):
                assert not statement.level, f"{module}: use absolute imports"
                parent = statement.module
                names = [f"{parent}.{name}" if f"{parent}.{name}" in sources else parent for name in names]
            graph.add(module, *names)
    try:
        graph.prepare()
    except CycleError as error:
        return error.args[1][::-1]
    return []


def modules_in(package):
    names = {
        path.removeprefix("backends/").removesuffix(".py").removesuffix("/__init__").replace("/", "."): tree
        for path, tree in source_trees().items()
    }
    return {name: tree for name, tree in names.items() if name.startswith(package)}


def parsed(sources):
    return {name: ast.parse(text) for name, text in sources.items()}


def test_packages_have_no_import_cycle():
    sources = modules_in("jmsclient")
    assert {"jmsclient", "jmsclient_amqp.transport", "jmsclient_embedded.transport"} <= sources.keys()
    cycle = find_cycle(sources)
    assert not cycle, " imports ".join(cycle)


def test_jms_has_no_import_cycle_even_for_type_checkers():
    sources = modules_in("jmsclient.jms")
    assert "jmsclient.jms.core.session_core" in sources
    cycle = find_cycle(sources, all_imports)
    assert not cycle, " imports ".join(cycle)


def test_find_cycle_can_include_type_checking_imports():
    assert find_cycle(parsed({"app.a": "import app.b", "app.b": "if TYPE_CHECKING:\n    import app.a"}), all_imports)


@pytest.mark.parametrize(
    ("source", "cyclic"),
    [
        ("import app.a", True),
        ("from app import a", True),
        ("def load():\n    from app.a import name", True),
        ("if TYPE_CHECKING:\n    import app.a", False),
        ("if TYPE_CHECKING:\n    pass\nelse:\n    import app.a", True),
    ],
)
def test_cycle_detection_considers_only_runtime_imports(source, cyclic):
    assert bool(find_cycle(parsed({"app.a": "import app.b", "app.b": source}))) is cyclic
