"""Compiles the nodes of a selector to closures, which get the values of identifiers from a `Reader`.

A condition's closure returns True, False, or None for unknown (Jakarta Messaging 3.1 section 3.8.1.2). It raises only if the reader
does. The closures run for every message, so the common comparison of an identifier with a literal has specialized versions. See
also docs/howto/messages.md.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable
from typing import Any, TypeAlias

from jmsclient.selector.arithmetic import COMPARISONS, OPERATIONS, compare, double, negate, number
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
from jmsclient.selector.pattern import compile_pattern

Reader: TypeAlias = Callable[[str], Any]
"""A function that returns an identifier's value in one message, or None if the message lacks it."""
Test: TypeAlias = Callable[[Reader], bool | None]
Value: TypeAlias = Callable[[Reader], Any]

_MIRRORED_OPERATORS = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


@functools.singledispatch
def condition(node: Node) -> Test:
    """Compile a node that is used as a condition. A value that is neither boolean nor unknown counts as false."""
    read = value(node)

    def test(reader: Reader) -> bool | None:
        actual = read(reader)
        return actual if actual is None or actual is True else False

    return test


@functools.singledispatch
def value(node: Node) -> Value:
    """Compile a node that is used as a value."""
    return condition(node)


@value.register
def _(node: Constant) -> Value:
    constant = node.value
    return lambda reader: constant


@value.register
def _(node: Identifier) -> Value:
    name = node.name
    return lambda reader: reader(name)


@value.register
def _(node: Signed) -> Value:
    operand = value(node.operand)
    sign = negate if node.negative else number
    return lambda reader: sign(operand(reader))


@value.register
def _(node: Arithmetic) -> Value:
    first = value(node.first)
    rest = [(OPERATIONS[symbol], value(operand)) for symbol, operand in node.rest]

    def calculate(reader: Reader) -> Any:
        result = number(first(reader))
        for operation, operand in rest:
            other = number(operand(reader))
            if result is None or other is None:
                return None
            result = operation(result, other)
        return result

    return calculate


# -- logic ---------------------------------------------------------------------------------------------------------------


@condition.register
def _(node: Not) -> Test:
    operand = condition(node.operand)

    def test(reader: Reader) -> bool | None:
        actual = operand(reader)
        return None if actual is None else not actual

    return test


@condition.register
def _(node: And) -> Test:
    tests = tuple(condition(operand) for operand in node.operands)

    def test(reader: Reader) -> bool | None:
        result: bool | None = True
        for operand_test in tests:
            actual = operand_test(reader)
            if actual is False:
                return False
            if actual is None:
                result = None
        return result

    return test


@condition.register
def _(node: Or) -> Test:
    tests = tuple(condition(operand) for operand in node.operands)

    def test(reader: Reader) -> bool | None:
        result: bool | None = False
        for operand_test in tests:
            actual = operand_test(reader)
            if actual is True:
                return True
            if actual is None:
                result = None
        return result

    return test


# -- comparisons ---------------------------------------------------------------------------------------------------------


@condition.register
def _(node: Comparison) -> Test:
    symbol = node.operator
    left = node.left
    right = node.right
    if isinstance(left, Constant) and isinstance(right, Identifier):
        symbol, left, right = _MIRRORED_OPERATORS[symbol], right, left
    if isinstance(left, Identifier) and isinstance(right, Constant):
        return _compare_with(left.name, symbol, right.value)
    read_left, read_right = value(left), value(right)
    return lambda reader: compare(symbol, read_left(reader), read_right(reader))


def _compare_with(name: str, symbol: str, constant: bool | int | float | str) -> Test:
    """Compile the comparison of an identifier with a literal. This case is common, so each literal type has its own closure."""
    comparison = COMPARISONS[symbol]
    if isinstance(constant, str):

        def test_text(reader: Reader) -> bool | None:
            actual = reader(name)
            return None if actual is None else isinstance(actual, str) and comparison(actual, constant)

        return test_text
    if isinstance(constant, bool):
        return lambda reader: compare(symbol, reader(name), constant)
    is_integer = type(constant) is int
    as_double = double(constant)

    def test_number(reader: Reader) -> bool | None:
        actual = reader(name)
        kind = type(actual)
        if kind is int and is_integer:
            return comparison(actual, constant)
        if kind is float:
            return comparison(actual, as_double)
        return compare(symbol, actual, constant)

    return test_number


@condition.register
def _(node: Between) -> Test:
    """Compile BETWEEN as `a >= b AND a <= c`, and NOT BETWEEN as `a < b OR a > c`."""
    operand = value(node.operand)
    low = value(node.low)
    high = value(node.high)
    low_operator, high_operator, short_circuit = ("<", ">", True) if node.negated else (">=", "<=", False)

    def test(reader: Reader) -> bool | None:
        actual = operand(reader)
        low_result = compare(low_operator, actual, low(reader))
        if low_result is short_circuit:
            return short_circuit
        high_result = compare(high_operator, actual, high(reader))
        if high_result is short_circuit:
            return short_circuit
        return None if low_result is None or high_result is None else not short_circuit

    return test


# -- IN, LIKE and IS NULL ------------------------------------------------------------------------------------------------


@condition.register
def _(node: OneOf) -> Test:
    """Compile IN. For a value that is not a string, both IN and NOT IN are unknown."""
    name = node.identifier.name
    texts = node.texts
    negated = node.negated

    def test(reader: Reader) -> bool | None:
        actual = reader(name)
        return (actual in texts) is not negated if isinstance(actual, str) else None

    return test


@condition.register
def _(node: Like) -> Test:
    """Compile LIKE. A value that is not a string matches no pattern, so NOT LIKE is true for it."""
    name = node.identifier.name
    matches = compile_pattern(node.pattern, node.escape)
    negated = node.negated

    def test(reader: Reader) -> bool | None:
        actual = reader(name)
        return None if actual is None else (isinstance(actual, str) and matches(actual)) is not negated

    return test


@condition.register
def _(node: IsNull) -> Test:
    name = node.identifier.name
    identity_test = operator.is_not if node.negated else operator.is_
    return lambda reader: identity_test(reader(name), None)
