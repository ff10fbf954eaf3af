"""No import forms a cycle at run time, including imports inside functions. In `jms`, imports for type checkers form none either."""

import ast
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent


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
    """Return the modules of one import cycle, or an empty list. `sources` maps module names to their text."""
    graph = TopologicalSorter()
    for module, source in sources.items():
        for statement in imports(ast.parse(source)):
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


def read_sources(pattern):
    return {
        ".".join(path.relative_to(folder).with_suffix("").parts).removesuffix(".__init__"): path.read_text(encoding="utf-8")
        for folder in (ROOT, ROOT / "backends")
        for path in folder.glob(pattern)
    }


def test_packages_have_no_import_cycle():
    sources = read_sources("jmsclient*/**/*.py")
    assert {"jmsclient", "jmsclient_amqp.transport", "jmsclient_embedded.transport"} <= sources.keys()
    cycle = find_cycle(sources)
    assert not cycle, " imports ".join(cycle)


def test_jms_has_no_import_cycle_even_for_type_checkers():
    sources = read_sources("jmsclient/jms/**/*.py")
    assert "jmsclient.jms.core.session_core" in sources
    cycle = find_cycle(sources, all_imports)
    assert not cycle, " imports ".join(cycle)


def test_find_cycle_can_include_type_checking_imports():
    assert find_cycle({"app.a": "import app.b", "app.b": "if TYPE_CHECKING:\n    import app.a"}, all_imports)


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
    assert bool(find_cycle({"app.a": "import app.b", "app.b": source})) is cyclic
