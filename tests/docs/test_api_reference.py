"""The API reference lists every exported name, and everything that it lists has a complete docstring.

The source is parsed instead of imported, so the checks need neither Sphinx nor optional packages such as Django.
"""

import ast
import importlib
import re
from functools import cache
from itertools import pairwise

import pytest

from tests.support.docs import ROOT

PACKAGES = ["jmsclient", "jmsclient.aio", "jmsclient.decoders", "jmsclient.history", "jmsclient.outbox", "jmsclient.testing"]
DIRECTIVE = re.compile(r"^\.\. ([\w:]+):: ([\w.]+)(\(\))?\n(?:   :members:(.*\n(?:      .*\n)*))?", re.MULTILINE)
INTERNAL = re.compile(
    r"\b(?:(?:RA|TR|IF|DO|OP)-\d+|T\d\d?|[A-Z]0\d|JMS? \d+\.\d+)\b|rules\.md|docs/contributing/rules|not for applications"
)
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def directives():
    """Yield the kind, module, name, constructor visibility and `:members:` text of each entry."""
    for page in ("api.md", "errors.md"):
        current = None
        for match in DIRECTIVE.finditer((ROOT / "docs" / "reference" / page).read_text(encoding="utf-8")):
            kind, path, no_constructor, members = match.groups()
            if kind.endswith("module"):
                current = path
            else:
                module, _, name = path.rpartition(".")
                yield kind, module or current, name, not no_constructor, members


@cache
def statements(module):
    path = ROOT.joinpath(*module.split("."))
    path = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
    body = ast.parse(path.read_text(encoding="utf-8")).body
    lazy = [node for node in body if isinstance(node, ast.If) and node.orelse and ast.unparse(node.test) == "TYPE_CHECKING"]
    return [child for node in lazy for child in node.body if isinstance(child, ast.ImportFrom)] + body


def definition(module, name):
    """Return the defining module and the node of a name, following re-exports."""
    for node in reversed(statements(module)):
        if getattr(node, "name", None) == name:
            return module, node
        if isinstance(node, ast.ImportFrom) and name in [alias.name for alias in node.names]:
            return definition(node.module, name)
    return definition(getattr(importlib.import_module(module), name).__module__, name)


@cache
def own_members(cls):
    """Map the methods and documented attributes of a class to their node and docstring."""
    members = {}
    for node in cls.body:
        if isinstance(node, FUNCTIONS) and not decorators(node) & {"overload", f"{node.name}.setter"}:
            members[node.name] = node, ast.get_docstring(node)
    constructor = members["__init__"][0].body if "__init__" in members else []
    for node, following in [*pairwise(cls.body), *pairwise(constructor)]:
        match node, following:
            case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target), ast.Expr(value=ast.Constant(value=str(text))):
                members[ast.unparse(target).removeprefix("self.")] = node, text
    return members


def member(module, cls, name):
    own = own_members(cls)
    if name in own or not cls.bases:
        return own.get(name, (None, None))
    return member(*definition(module, cls.bases[0].id), name)


def decorators(function):
    return {ast.unparse(decorator) for decorator in function.decorator_list}


def problems(node, text):
    if not text:
        yield "no docstring"
        return
    yield from (f"mentions {members}" for members in INTERNAL.findall(text))
    if not isinstance(node, FUNCTIONS) or decorators(node) & {"property", "cached_property"}:
        return
    parameters = {child.arg for child in ast.walk(node.args) if isinstance(child, ast.arg)} - {"self", "cls"}
    section = text.partition("\nArgs:\n")[2].partition("\n\n")[0]
    if difference := parameters ^ set(re.findall(r"^    \**(\w+):", section, re.MULTILINE)):
        yield f"Args and the signature differ in {sorted(difference)}"
    if ast.unparse(node.returns) not in ("None", "Coroutine[Any, Any, None]") and "\nReturns:\n" not in text:
        yield "no Returns"
    if any(isinstance(child, ast.Raise) and child.exc for child in ast.walk(node)) and "\nRaises:\n" not in text:
        yield "no Raises"


@pytest.mark.parametrize("package", PACKAGES)
def test_reference_lists_exactly_the_exported_names(package):
    listed = [name for _, module, name, *_ in directives() if module == package]
    assert sorted(listed) == sorted(importlib.import_module(package).__all__)


def test_every_listed_name_has_a_complete_docstring():
    listed = {}
    for kind, module, name, shows_constructor, members in directives():
        if kind == "py:data":
            continue
        defining_module, node = definition(module, name)
        own = own_members(node) if isinstance(node, ast.ClassDef) else {}
        signature = own["__init__"][0] if shows_constructor and "__init__" in own else node
        listed[f"{module}.{name}"] = signature, ast.get_docstring(node)
        if members is not None:
            names = re.findall(r"\w+", members) or [member_name for member_name in own if not member_name.startswith("_")]
            listed |= {f"{module}.{name}.{member_name}": member(defining_module, node, member_name) for member_name in names}
    assert {"jmsclient.Session.commit", "jmsclient.Retry.times", "jmsclient.transport.contract.Receiver.settle"} <= set(listed)
    assert [f"{name}: {problem}" for name, entry in listed.items() for problem in problems(*entry)] == []
