"""Finds out whether a broker reads a selector otherwise than JMS does, mostly for a message that lacks a property.

A part of a selector counts towards a match if it has the `wanted` value: true, or false below an odd number of NOTs. A name is
`guarded` in a part if its absence decides the match elsewhere, as in `a <> 1 AND a IS NOT NULL`.
"""

from __future__ import annotations

from enum import Flag, auto
from typing import Final, TypeAlias

from jmsclient.selector.nodes import And, Between, Comparison, Constant, Identifier, IsNull, Like, Node, Not, OneOf, Or, names_in

Names: TypeAlias = frozenset[str]
ALWAYS_PRESENT: Final = frozenset({"JMSDeliveryMode", "JMSPriority", "AMQDurable", "AMQPriority"})


class Misreading(Flag):
    """The ways in which a broker departs from JMS. In the examples, the message lacks `a`."""

    NONE = 0
    BARE_NOT = auto()
    """`NOT b = 1` is read as `(NOT b) = 1`."""
    TWO_PROPERTIES = auto()
    """`a = a` and `b <> a` are true."""
    CONSTANT_FIRST = auto()
    """`1 <> a` is true."""
    UNEQUAL_NUMBER = auto()
    """`a <> 1` and `1 <> a` are true."""
    UNEQUAL_TEXT = auto()
    """`<>` is true with `a` on either side, unless the other side is a number."""
    OUTSIDE_RANGE = auto()
    """`a BETWEEN 1 AND 2` is false, and `a NOT BETWEEN 1 AND 2` is true."""
    COMPUTED_RANGE = auto()
    """BETWEEN does not apply to the results of arithmetic, as in `b BETWEEN 1 AND c + 1`."""
    FAILED_MATCH = auto()
    """`IN`, `LIKE` and their NOT forms are false for `a`."""
    UNKNOWN_OPERAND = auto()
    """`a > 1 AND FALSE` is unknown, and `a > 1 OR FALSE` is false."""


ACTIVEMQ: Final = Misreading.BARE_NOT | Misreading.TWO_PROPERTIES | Misreading.CONSTANT_FIRST
"""The misreadings of both Artemis and Classic."""
BROKER_J: Final = Misreading.TWO_PROPERTIES | Misreading.UNEQUAL_NUMBER | Misreading.UNEQUAL_TEXT | Misreading.UNKNOWN_OPERAND
OPENMQ: Final = (
    Misreading.TWO_PROPERTIES
    | Misreading.UNEQUAL_TEXT
    | Misreading.OUTSIDE_RANGE
    | Misreading.COMPUTED_RANGE
    | Misreading.FAILED_MATCH
)


def is_misread(node: Node, broker: Misreading, wanted: bool = True, guarded: Names = ALWAYS_PRESENT) -> bool:
    """Return whether the broker may disagree with JMS about whether the node has the wanted value."""
    match node:
        case Not(operand=operand):
            return (Misreading.BARE_NOT in broker and _is_bare(operand)) or is_misread(operand, broker, not wanted, guarded)
        case And() | Or():
            guarded |= guarded_by(node, broker, wanted)
            if _mishandles_unknown(broker, wanted) and any(_may_be_unknown(operand, guarded) for operand in node.operands[:-1]):
                return True
            return any(is_misread(operand, broker, wanted, guarded) for operand in node.operands)
        case Comparison(operator="=" | "<>"):
            return _is_equality_misread(node, broker, wanted, guarded)
        case Between():
            if Misreading.COMPUTED_RANGE in broker and not all(map(_is_single_value, (node.operand, node.low, node.high))):
                return True
            if Misreading.OUTSIDE_RANGE in broker and (node.negated or not wanted):
                return _may_be_unknown(node, guarded)
            return _mishandles_unknown(broker, wanted) and _may_be_unknown(node.low, guarded)
        case OneOf() | Like():
            return Misreading.FAILED_MATCH in broker and not wanted and _may_be_unknown(node, guarded)
    return False


def needs_all(node: And | Or, wanted: bool) -> bool:
    """Return whether the node has the wanted value only if all of its operands have it."""
    return isinstance(node, And) is wanted


def is_nested_condition(node: Node) -> bool:
    """Return whether a side of a comparison is itself a condition, as in `(a > 1) = TRUE`."""
    return node.kind == "condition" and not isinstance(node, Constant)


def guarded_by(node: And | Or, broker: Misreading, wanted: bool) -> Names:
    """Return the names whose absence gives the node its right value, however the broker reads its other operands."""
    return _names_that_exclude(node, broker, wanted) | _names_that_include(node, broker, wanted)


def _is_single_value(node: Node) -> bool:
    return isinstance(node, Identifier | Constant)


def _is_bare(operand: Node) -> bool:
    return not (operand.is_bracketed or _is_single_value(operand) or isinstance(operand, Not))


def _mishandles_unknown(broker: Misreading, wanted: bool) -> bool:
    """Return whether an unknown operand, other than the last, can change a match. It cannot make AND or OR true."""
    return Misreading.UNKNOWN_OPERAND in broker and not wanted


def _may_be_unknown(node: Node, guarded: Names) -> bool:
    match node:
        case IsNull():
            return False
        case Not(operand=operand):
            return _may_be_unknown(operand, guarded)
        case And() | Or():
            return any(_may_be_unknown(operand, guarded) for operand in node.operands)
    return not names_in(node) <= guarded


def _is_equality_misread(node: Comparison, broker: Misreading, wanted: bool, guarded: Names) -> bool:
    sides = node.left, node.right
    if any(is_misread(side, broker, value, guarded) for side in filter(is_nested_condition, sides) for value in (True, False)):
        return True
    may_lack_left, may_lack_right = (_may_be_unknown(side, guarded) for side in sides)
    if (node.operator == "=") is wanted:
        return Misreading.TWO_PROPERTIES in broker and may_lack_left and may_lack_right
    has_number = any(side.kind == "number" for side in sides)
    if (Misreading.UNEQUAL_NUMBER if has_number else Misreading.UNEQUAL_TEXT) in broker:
        return may_lack_left or may_lack_right
    return (Misreading.TWO_PROPERTIES if names_in(node.left) else Misreading.CONSTANT_FIRST) in broker and may_lack_right


def _names_that_exclude(node: Node, broker: Misreading, wanted: bool) -> Names:
    """Return the names without which the node cannot have the wanted value on the broker."""
    match node:
        case Not(operand=operand):
            return _names_that_exclude(operand, broker, not wanted)
        case IsNull():
            return names_in(node) if node.negated is wanted else frozenset()
        case And() | Or() if not needs_all(node, wanted):
            return frozenset.intersection(*(_names_that_exclude(operand, broker, wanted) for operand in node.operands))
        case And() | Or():
            operands = node.operands
            if _mishandles_unknown(broker, wanted):
                operands = (*(operand for operand in operands if not _may_be_unknown(operand, frozenset())), operands[-1])
            return frozenset().union(*(_names_that_exclude(operand, broker, wanted) for operand in operands))
        case Comparison() if is_nested_condition(node.left) or is_nested_condition(node.right):
            return frozenset()
    if is_misread(node, broker, wanted):
        return frozenset()
    return names_in(node.operand if isinstance(node, Between) else node)


def _names_that_include(node: Node, broker: Misreading, wanted: bool) -> Names:
    """Return the names without which the node certainly has the wanted value on the broker."""
    match node:
        case Not(operand=operand):
            return _names_that_include(operand, broker, not wanted)
        case IsNull() if node.negated is not wanted:
            return names_in(node)
        case And() | Or() if not needs_all(node, wanted):
            operands = node.operands[:1] if _mishandles_unknown(broker, wanted) else node.operands
            return frozenset().union(*(_names_that_include(operand, broker, wanted) for operand in operands))
    return frozenset()
