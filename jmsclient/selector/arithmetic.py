"""Implements Java's arithmetic and comparisons for selector values, which may be missing or of any type.

An exact number is a Java long: sums and products wrap at 64 bits, and division truncates towards zero. An approximate number is a
Java double. In a mixed operation, the long is converted to a double first.

No operation raises. A non-numeric operand or a division by zero makes the result unknown (None). Every comparison between values of
different types is false. See Jakarta Messaging 3.1 sections 3.8.1.1 and 3.8.1.2, and docs/howto/messages.md.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, TypeAlias

Number: TypeAlias = int | float
LONG_MIN, LONG_MAX = -(2**63), 2**63 - 1
COMPARISONS: dict[str, Callable[[Any, Any], bool]] = {
    "=": operator.eq,
    "<>": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def number(value: Any) -> Number | None:
    """Return the value as a plain int or float, or None if it is not a number. A boolean is not a number."""
    kind = type(value)
    if kind is int or kind is float:
        return value  # type: ignore[no-any-return]
    if kind is bool or value is None:
        return None
    if isinstance(value, int):  # a subclass, such as a protocol library's typed integer
        return int(value)
    return float(value) if isinstance(value, float) else None


def wrap(value: int) -> int:
    """Wrap an integer to the range of a Java long."""
    return value if LONG_MIN <= value <= LONG_MAX else ((value - LONG_MIN) & (2**64 - 1)) + LONG_MIN


def double(value: Number) -> float:
    """Convert a number to a Java double. A value that is too large becomes infinite."""
    try:
        return float(value)
    except OverflowError:
        return float("inf") if value > 0 else float("-inf")


def negate(value: Any) -> Number | None:
    """Return `-value`, or None if the value is not a number."""
    operand = number(value)
    if operand is None or isinstance(operand, float):
        return None if operand is None else -operand
    return wrap(-operand)


def _divide(left: Number, right: Number) -> Number | None:
    if right == 0:
        return None
    if isinstance(left, float) or isinstance(right, float):
        return double(left) / double(right)
    quotient = abs(left) // abs(right)
    return wrap(quotient if (left < 0) == (right < 0) else -quotient)


def _java_operation(operation: Callable[[Any, Any], Any]) -> Callable[[Number, Number], Number | None]:
    def operate(left: Number, right: Number) -> Number | None:
        if isinstance(left, float) or isinstance(right, float):
            return operation(double(left), double(right))  # type: ignore[no-any-return]
        return wrap(operation(left, right))

    return operate


OPERATIONS: dict[str, Callable[[Number, Number], Number | None]] = {
    "+": _java_operation(operator.add),
    "-": _java_operation(operator.sub),
    "*": _java_operation(operator.mul),
    "/": _divide,
}


def compare(symbol: str, left: Any, right: Any) -> bool | None:
    """Compare two values with the operator `symbol`. Return None if either value is unknown."""
    if left is None or right is None:
        return None
    comparison = COMPARISONS[symbol]
    left_number, right_number = number(left), number(right)
    if left_number is not None and right_number is not None:
        if type(left_number) is not type(right_number):
            left_number, right_number = double(left_number), double(right_number)
        return comparison(left_number, right_number)
    return symbol in ("=", "<>") and _same_type(left, right) and comparison(left, right)


def _same_type(left: Any, right: Any) -> bool:
    return any(isinstance(left, kind) and isinstance(right, kind) for kind in (str, bool))
