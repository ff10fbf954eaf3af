"""Writes the summary `reference/api.md` from `reference/api/*.rst` and the docstrings: `python docs/api_reference.py`.

Sphinx builds the full reference from the same entries. This script parses the source instead of importing it, so it needs neither
Sphinx nor optional packages such as Django.
"""

from __future__ import annotations

import ast
import importlib
import re
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs" / "reference" / "api.md"
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_BEGINS = "## Contents\n"
_DIRECTIVE = re.compile(
    r"^\.\. ([\w:]+):: ([\w.]+(?:\([^)]+\))?)(\(\))?\n(?:   :members:(.*\n(?:      .*\n|   :inherited-members:\n)*)|\n   (.+))?",
    re.MULTILINE,
)


def sections() -> list[str]:
    """Return the texts of the reference's files, in the order of their index."""
    folder = PAGE.with_suffix("")
    names = re.findall(r"^   ([\w-]+)$", (folder / "index.rst").read_text(encoding="utf-8"), re.MULTILINE)
    return [(folder / f"{name}.rst").read_text(encoding="utf-8") for name in names]


def entries(section: str) -> Iterator[tuple[str, str, bool, str | None, str | None]]:
    """Yield each entry's module, name, constructor visibility and `:members:` text, and its own text if it has any."""
    current = ""
    for match in _DIRECTIVE.finditer(section):
        kind, path, no_constructor, members, text = match.groups()
        if kind.endswith("module"):
            current = path
        else:
            module, _, name = path.rpartition(".")
            yield module or current, name, not no_constructor, members, text


def source_file(module: str) -> Path:
    path = ROOT.joinpath(*module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


@cache
def statements(module: str) -> list[ast.stmt]:
    body = ast.parse(source_file(module).read_text(encoding="utf-8")).body
    lazy = [node for node in body if isinstance(node, ast.If) and node.orelse and ast.unparse(node.test) == "TYPE_CHECKING"]
    return [child for node in lazy for child in node.body if isinstance(child, ast.ImportFrom)] + body


def definition(module: str, name: str) -> tuple[str, Any]:
    """Return the defining module and the node of a name, following re-exports."""
    for node in reversed(statements(module)):
        if getattr(node, "name", None) == name:
            return module, node
        if isinstance(node, ast.ImportFrom) and name in [alias.name for alias in node.names]:
            return definition(node.module or "", name)
    return definition(getattr(importlib.import_module(module), name).__module__, name)


@cache
def own_members(cls: ast.ClassDef) -> dict[str, tuple[Any, str | None]]:
    """Map the methods and documented attributes of a class to their node and docstring."""
    members: dict[str, tuple[Any, str | None]] = {}
    for node in cls.body:
        if isinstance(node, FUNCTIONS) and not decorators(node) & {"overload", f"{node.name}.setter"}:
            members[node.name] = node, ast.get_docstring(node)
    constructor = members["__init__"][0].body if "__init__" in members else []
    for node, following in [*pairwise(cls.body), *pairwise(constructor)]:
        match node, following:
            case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target), ast.Expr(value=ast.Constant(value=str(text))):
                members[ast.unparse(target).removeprefix("self.")] = node, text
    return members


def member(module: str, cls: Any, name: str) -> tuple[Any, str | None]:
    own = own_members(cls)
    if name in own or not cls.bases:
        return own.get(name, (None, None))
    return member(*definition(module, cls.bases[0].id), name)


def decorators(function: ast.FunctionDef | ast.AsyncFunctionDef) -> set[str]:
    return {ast.unparse(decorator) for decorator in function.decorator_list}


def documented(module: str, name: str, shows_constructor: bool, members: str | None) -> Iterator[tuple[str, Any, str | None]]:
    """Yield the name, the node with the signature and the docstring of an entry, and then those of its listed members."""
    defining_module, node = definition(module, name)
    own = own_members(node) if isinstance(node, ast.ClassDef) else {}
    yield name, own["__init__"][0] if shows_constructor and "__init__" in own else node, ast.get_docstring(node)
    if members is not None:
        if ":inherited-members:" in members:
            members, own = "", own_members(definition(defining_module, node.bases[0].id)[1]) | own
        for member_name in re.findall(r"\w+", members) or [own_name for own_name in own if not own_name.startswith("_")]:
            yield member_name, *member(defining_module, node, member_name)


def signature(name: str, node: Any) -> str:
    """Return the name with its parameters or its default, without annotations."""
    if isinstance(node, ast.AnnAssign) and isinstance(node.value, ast.Constant):
        return f"{name} = {ast.unparse(node.value)}"
    if not isinstance(node, FUNCTIONS) or decorators(node) & {"property", "cached_property"}:
        return name
    arguments = ast.parse(f"def f({ast.unparse(node.args)}): pass").body[0].args  # type: ignore[attr-defined]  # a copy
    for child in ast.walk(arguments):
        if isinstance(child, ast.arg):
            child.annotation = None
    parameters = re.sub(r"^(self|cls)\b(, /)?(, )?", "", ast.unparse(arguments))
    return f"{'async ' * isinstance(node, ast.AsyncFunctionDef)}{name}({parameters})"


def summary(text: str | None, node: Any = None) -> str:
    """Return the first paragraph of a docstring, or all of it for a field such as a setting."""
    text = re.sub(r":\w+:(?=`)", "", text or "")
    return " ".join((text if isinstance(node, ast.AnnAssign) else text.partition("\n\n")[0]).split())


def paragraphs() -> Iterator[str]:
    titles = {section.partition("\n")[0]: section for section in sections()}
    yield "<!-- Generated from api/*.rst and the docstrings. After changing those, run: python docs/api_reference.py -->"
    yield " · ".join(f"[{title}](#{title.lower().replace(' ', '-')})" for title in titles)
    for title, section in titles.items():
        yield f"## {title}"
        for module, name, shows_constructor, members, text in entries(section):
            if text:
                yield f"`{module}.{name}`: {summary(text)}"
                continue
            (_, node, text), *rest = documented(module, name, shows_constructor, members)
            defining_module, defined = definition(module, name)
            link = f"../../{source_file(defining_module).relative_to(ROOT).as_posix()}"
            base = f" (extends `{ast.unparse(defined.bases[0])}`)" if title == "Errors" else ""
            yield f"[`{signature(f'{module}.{name}', node)}`]({link}){base}: {summary(text)}"
            if rest:
                yield "\n".join(f"- `{signature(name, node)}`: {summary(text, node)}" for name, node, text in rest)


def page() -> str:
    """Return the page with its introduction as it is, and with the current entries."""
    introduction, begins, _ = PAGE.read_text(encoding="utf-8").partition(_BEGINS)
    return f"{introduction}{begins}\n" + "\n\n".join(paragraphs()) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
