"""The API reference lists every exported name, everything that it lists has a complete docstring, and its summary is current."""

import ast
import importlib
import re

import pytest

from tests.support.docs import generator

API = generator("api_reference")
ENTRIES = [entry for section in API.sections() for entry in API.entries(section)]
PACKAGES = ["jmsclient", "jmsclient.aio", "jmsclient.decoders", "jmsclient.history", "jmsclient.outbox", "jmsclient.testing"]
INTERNAL = re.compile(
    r"\b(?:(?:RA|TR|IF|DO|OP)-\d+|T\d\d?|[A-Z]0\d|JMS? \d+\.\d+)\b|rules\.md|docs/contributing/rules|not for applications"
)


def problems(node, text):
    if not text:
        yield "no docstring"
        return
    yield from (f"mentions {members}" for members in INTERNAL.findall(text))
    if not isinstance(node, API.FUNCTIONS) or API.decorators(node) & {"property", "cached_property"}:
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
    listed = [name for module, name, *_ in ENTRIES if module == package]
    assert sorted(listed) == sorted(importlib.import_module(package).__all__)


def test_every_listed_name_has_a_complete_docstring():
    listed = {}
    for module, name, shows_constructor, members, text in ENTRIES:
        if text is None:
            (_, *entry), *rest = API.documented(module, name, shows_constructor, members)
            listed[f"{module}.{name}"] = entry
            listed |= {f"{module}.{name}.{member}": entry for member, *entry in rest}
    assert {"jmsclient.Session.commit", "jmsclient.Retry.times", "jmsclient.transport.contract.Receiver.settle"} <= set(listed)
    assert [f"{name}: {problem}" for name, entry in listed.items() for problem in problems(*entry)] == []


def test_summary_is_current():
    assert API.PAGE.read_text(encoding="utf-8") == API.page(), "run: python docs/api_reference.py"
