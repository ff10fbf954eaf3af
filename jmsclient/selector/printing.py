"""Prints the nodes of a selector as text, with one spelling for each tree. Parsing that text gives the same tree."""

from __future__ import annotations

import functools

from jmsclient.selector.nodes import (
    And,
    Arithmetic,
    Between,
    Comparison,
    Constant,
    Identifier,
    IsNull,
    Like,
    Node,
    Not,
    OneOf,
    Or,
    Signed,
)
from jmsclient.selector.parsing import parse


def canonical_selector(text: str | None) -> str:
    """Return one text for the selectors that differ only in spacing, brackets or the case of keywords. Empty for no selector.

    Raises InvalidSelectorError.
    """
    return format_node(parse(text)) if text and text.strip() else ""


@functools.singledispatch
def format_node(node: Node) -> str:
    """Return the text of a node. The operand of NOT is in brackets, unless it is a name or a literal."""
    raise TypeError(f"{type(node).__name__} is not a node of a selector")


@format_node.register
def _(node: Constant) -> str:
    if isinstance(node.value, str):
        return _quoted(node.value)
    return str(node.value).upper()


@format_node.register
def _(node: Identifier) -> str:
    return node.name


@format_node.register
def _(node: Signed) -> str:
    return ("-" if node.negative else "+") + _operand(node.operand, Identifier)


@format_node.register
def _(node: Arithmetic) -> str:
    rest = "".join(f" {symbol} {_operand(operand, Identifier, Constant, Signed)}" for symbol, operand in node.rest)
    return _operand(node.first, Identifier, Constant, Signed) + rest


@format_node.register
def _(node: Comparison) -> str:
    return f"{_value(node.left)} {node.operator} {_value(node.right)}"


@format_node.register
def _(node: Between) -> str:
    return f"{_value(node.operand)} {_negation(node)}BETWEEN {_value(node.low)} AND {_value(node.high)}"


@format_node.register
def _(node: OneOf) -> str:
    return f"{node.identifier.name} {_negation(node)}IN ({', '.join(map(_quoted, sorted(node.texts)))})"


@format_node.register
def _(node: Like) -> str:
    escape = "" if node.escape is None else f" ESCAPE {_quoted(node.escape)}"
    return f"{node.identifier.name} {_negation(node)}LIKE {_quoted(node.pattern)}{escape}"


@format_node.register
def _(node: IsNull) -> str:
    return f"{node.identifier.name} IS {_negation(node)}NULL"


@format_node.register
def _(node: Not) -> str:
    return f"NOT {_operand(node.operand, Identifier, Constant)}"


@format_node.register
def _(node: And) -> str:
    return " AND ".join(map(_connected, node.operands))


@format_node.register
def _(node: Or) -> str:
    return " OR ".join(map(_connected, node.operands))


def _connected(node: Node) -> str:
    return f"({format_node(node)})" if isinstance(node, And | Or) else format_node(node)


def _value(node: Node) -> str:
    return _operand(node, Identifier, Constant, Signed, Arithmetic)


def _operand(node: Node, *bare_types: type[Node]) -> str:
    """Return the node's text, in brackets unless it has one of these types."""
    return format_node(node) if isinstance(node, bare_types) else f"({format_node(node)})"


def _negation(node: Between | OneOf | Like | IsNull) -> str:
    return "NOT " if node.negated else ""


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
