"""Builds the syntax tree of a selector, and makes the checks that the grammar cannot express.

The parser calls one `NodeBuilder` method per grammar rule. Tokens are used only as strings with a type and a position, so this
module does not import `lark`. See Jakarta Messaging 3.1 section 3.8.1.1.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from jmsclient.selector.arithmetic import LONG_MAX
from jmsclient.selector.headers import HEADERS, is_reserved
from jmsclient.selector.nodes import (
    And,
    Arithmetic,
    Between,
    Comparison,
    Constant,
    Identifier,
    IsNull,
    Kind,
    Like,
    Node,
    Not,
    OneOf,
    Or,
    Signed,
)
from jmsclient.selector.pattern import PatternError, compile_pattern

MAX_DEPTH = 100
"""The maximum nesting depth of conditions. It is far more than real selectors need, and well below Python's recursion limit."""

_KIND_NAMES: dict[Kind, str] = {"condition": "a condition", "number": "a number", "text": "a string", "any": "an identifier"}


class SelectorSyntaxError(Exception):
    """An error in a selector, with its column counted from 1."""

    def __init__(self, text: str, column: int) -> None:
        super().__init__(text, column)
        self.text = text
        self.column = column


class NodeBuilder:
    """Builds nodes, with one method per rule of selector.lark. Stateless and thread-safe. Methods raise SelectorSyntaxError."""

    def start(self, children: list[Any]) -> Node:
        (node,) = children
        return _require_condition(node)

    def disjunction(self, children: list[Any]) -> Node:
        if len(children) == 1:
            return children[0]  # type: ignore[no-any-return]
        operands = tuple(_require_condition(child) for child in children)
        return Or(operands=operands, column=operands[0].column, depth=_depth(*operands))

    def conjunction(self, children: list[Any]) -> Node:
        if len(children) == 1:
            return children[0]  # type: ignore[no-any-return]
        operands = tuple(_require_condition(child) for child in children)
        return And(operands=operands, column=operands[0].column, depth=_depth(*operands))

    def negation(self, children: list[Any]) -> Node:
        *not_tokens, node = children
        if not not_tokens:
            return node  # type: ignore[no-any-return]
        column = not_tokens[0].start_pos + 1
        negated = Not(operand=_require_condition(node), column=column, depth=_depth(node))
        return negated if len(not_tokens) % 2 else Not(operand=negated, column=column, depth=_depth(negated))

    # -- conditions ------------------------------------------------------------------------------------------------

    def comparison(self, children: list[Any]) -> Node:
        left, symbol, right = children
        if symbol not in ("=", "<>"):
            for operand in (left, right):
                _require_number(operand, f"{symbol} compares numbers only")
        elif "condition" in (left.kind, right.kind):  # the literals TRUE and FALSE also have the kind "condition"
            for operand in (left, right):
                if operand.kind not in ("condition", "any"):
                    description = _KIND_NAMES[operand.kind]
                    raise SelectorSyntaxError(
                        f"a condition never equals {description}: expected TRUE, FALSE or an identifier", operand.column
                    )
        return Comparison(operator=str(symbol), left=left, right=right, column=left.column, depth=_depth(left, right))

    def between(self, children: list[Any]) -> Node:
        operand, negated, low, high = children
        for node in (operand, low, high):
            _require_number(node, "BETWEEN compares numbers only")
        depth = _depth(operand, low, high)
        return Between(operand=operand, low=low, high=high, negated=negated is not None, column=operand.column, depth=depth)

    def one_of(self, children: list[Any]) -> Node:
        operand, negated, *texts = children
        identifier = _require_identifier(operand, "IN")
        values = frozenset(_unquoted(text) for text in texts)
        return OneOf(identifier=identifier, texts=values, negated=negated is not None, column=operand.column, depth=2)

    def like(self, children: list[Any]) -> Node:
        operand, negated, pattern_token, escape_token = children
        identifier = _require_identifier(operand, "LIKE")
        pattern = _unquoted(pattern_token)
        escape = None if escape_token is None else _unquoted(escape_token)
        if escape is not None and len(escape) != 1:
            raise SelectorSyntaxError(f"ESCAPE takes one character, not {len(escape)}", escape_token.start_pos + 1)
        try:
            compile_pattern(pattern, escape)
        except PatternError as error:
            quotes = pattern[: error.offset].count("'")  # each quote is doubled in the selector's text
            raise SelectorSyntaxError(
                f"{error}: write it before _, % or itself only", pattern_token.start_pos + 2 + error.offset + quotes
            ) from None
        is_negated = negated is not None
        return Like(identifier=identifier, pattern=pattern, escape=escape, negated=is_negated, column=operand.column, depth=2)

    def is_null(self, children: list[Any]) -> Node:
        operand, negated = children
        identifier = _require_identifier(operand, "IS NULL")
        return IsNull(identifier=identifier, negated=negated is not None, column=operand.column, depth=2)

    # -- values ----------------------------------------------------------------------------------------------------

    def addition(self, children: list[Any]) -> Node:
        if len(children) == 1:
            return children[0]  # type: ignore[no-any-return]
        first, *others = children
        symbols, operands = others[::2], others[1::2]
        for symbol, operand in zip([symbols[0], *symbols], [first, *operands], strict=True):
            _require_number(operand, f"{symbol} is for numbers only")
        rest = tuple((str(symbol), operand) for symbol, operand in zip(symbols, operands, strict=True))
        return Arithmetic(first=first, rest=rest, column=first.column, depth=_depth(first, *operands))

    multiplication = addition

    def signed(self, children: list[Any]) -> Node:
        *signs, operand = children
        node = operand if isinstance(operand, Node) else _leaf(operand)
        negative = sum(sign == "-" for sign in signs) % 2 == 1
        column = signs[0].start_pos + 1 if signs else node.column
        if signs:
            _require_number(node, f"{signs[-1]} is for numbers only")
        if isinstance(node, Constant) and node is not operand and node.kind == "number":  # fold the sign into a numeric literal
            value = -node.value if negative else node.value  # type: ignore[operator]  # `kind` guarantees a number
            if isinstance(value, int) and value > LONG_MAX:
                raise _too_large_error(node.column)
            return Constant(value=value, column=column)
        if not signs:
            return replace(node, is_bracketed=True) if node is operand else node
        return Signed(negative=negative, operand=node, column=column, depth=_depth(node))


def _depth(*nodes: Node) -> int:
    deepest = max(nodes, key=lambda node: node.depth)
    if deepest.depth >= MAX_DEPTH:
        raise SelectorSyntaxError(f"more than {MAX_DEPTH} nested conditions: reduce the nesting", deepest.column)
    return deepest.depth + 1


def _require_condition(node: Node) -> Node:
    if node.kind not in ("condition", "any"):
        raise SelectorSyntaxError(f"found {_KIND_NAMES[node.kind]}, expected a condition, such as a comparison", node.column)
    return node


def _require_number(node: Node, requirement: str) -> None:
    if node.kind not in ("number", "any"):
        raise SelectorSyntaxError(f"{requirement}: found {_KIND_NAMES[node.kind]}, expected a number or an identifier", node.column)


def _require_identifier(node: Node, operator: str) -> Identifier:
    if not isinstance(node, Identifier):
        raise SelectorSyntaxError(f"{operator} tests an identifier: found {_KIND_NAMES[node.kind]}", node.column)
    return node


def _leaf(token: Any) -> Node:
    column = token.start_pos + 1
    if token.type == "IDENTIFIER":
        if is_reserved(token):
            raise SelectorSyntaxError(
                f"{token} is not a header field that a selector can use: expected {', '.join(HEADERS)}", column
            )
        return Identifier(name=str(token), column=column)
    return Constant(value=_LITERAL_PARSERS[token.type](token), column=column)


def _unquoted(token: Any) -> str:
    return str(token[1:-1]).replace("''", "'")


def _parse_integer(token: Any) -> int:
    """Parse a Java integer literal.

    `LONG_MAX + 1` is accepted because its negation is a valid long. `signed` rejects it if it has no minus sign.
    """
    digits = token.rstrip("lL")
    base = 10
    if digits[:2] in ("0x", "0X"):
        base = 16
    elif len(digits) > 1 and digits[0] == "0":
        base = 8
    try:
        value = int(digits, base)
    except ValueError:
        if base == 8:
            raise SelectorSyntaxError(
                "a number that begins with 0 is octal: expected digits from 0 to 7", token.start_pos + 1
            ) from None
        raise _too_large_error(token.start_pos + 1) from None  # the literal exceeds Python's limit on the digits of an int
    if value > LONG_MAX + 1:
        raise _too_large_error(token.start_pos + 1)
    return value


def _parse_float(token: Any) -> float:
    value = float(token.rstrip("fFdD"))
    if value == float("inf"):
        raise SelectorSyntaxError("a number too large for a double", token.start_pos + 1)
    return value


def _too_large_error(column: int) -> SelectorSyntaxError:
    return SelectorSyntaxError(
        f"a number too large for a long: expected at most {LONG_MAX}, or an approximate number such as 1E19", column
    )


_LITERAL_PARSERS: dict[str, Any] = {
    "TEXT": _unquoted,
    "INTEGER": _parse_integer,
    "FLOAT": _parse_float,
    "TRUE": lambda token: True,
    "FALSE": lambda token: False,
}
