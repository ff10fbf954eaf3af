"""Rewords a selector that a broker would misread, so that it selects what JMS says.

Each NOT moves inwards until it applies to one comparison. A comparison that is still misread gets `AND a IS NOT NULL`.
A trigger's subscription can store the result, and is recognised by it. The text for a given selector must therefore not change.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from jmsclient.errors import InvalidSelectorError
from jmsclient.selector.misreadings import (
    ALWAYS_PRESENT,
    Misreading,
    Names,
    guarded_by,
    is_misread,
    is_nested_condition,
    needs_all,
)
from jmsclient.selector.nodes import And, Between, Comparison, Constant, Identifier, IsNull, Node, Not, Or, names_in
from jmsclient.selector.parsing import parse
from jmsclient.selector.printing import format_node


def reword(selector: str, broker: Misreading) -> str:
    """Return an equivalent selector that the broker reads as JMS does. If it reads this one so, or that is invalid, return it."""
    if not broker:
        return selector
    try:
        tree = parse(selector)
    except InvalidSelectorError:
        return selector
    return format_node(_reworded(tree, broker, True, ALWAYS_PRESENT)) if is_misread(tree, broker) else selector


def _reworded(node: Node, broker: Misreading, wanted: bool, guarded: Names) -> Node:
    """Return a condition that the broker takes as true exactly if the node has the wanted value in JMS."""
    match node:
        case Not(operand=operand):
            return _reworded(operand, broker, not wanted, guarded)
        case And() | Or():
            guarded |= guarded_by(node, broker, wanted)
            operands = (_reworded(operand, broker, wanted, guarded) for operand in node.operands)
            return _joined(And if needs_all(node, wanted) else Or, operands)
    condition = node if wanted else Not(operand=node, column=node.column)
    if not is_misread(node, broker, wanted, guarded):
        return condition
    match node:
        case Between():
            return _reworded(_as_comparisons(node), broker, wanted, guarded)
        case Comparison() if is_nested_condition(node.left) or is_nested_condition(node.right):
            return _reworded(_by_cases(node, wanted), broker, True, guarded)
    names = (Identifier(name=name, column=node.column) for name in sorted(names_in(node) - guarded))
    return _joined(And, (condition, *(IsNull(identifier=name, negated=True, column=node.column) for name in names)))


def _as_comparisons(node: Between) -> Node:
    connective, operators = (Or, ("<", ">")) if node.negated else (And, (">=", "<="))
    bounds = zip(operators, (node.low, node.high), strict=True)
    comparisons = (Comparison(operator=symbol, left=node.operand, right=bound, column=node.column) for symbol, bound in bounds)
    return _joined(connective, comparisons)


def _by_cases(node: Comparison, wanted: bool) -> Node:
    """Return a condition for the wanted value of a comparison whose one side is a condition, and so is true, false or unknown."""
    nested, other = (node.left, node.right) if is_nested_condition(node.left) else (node.right, node.left)
    cases = {True: nested, False: Not(operand=nested, column=node.column)}
    if isinstance(other, Constant):
        return cases[bool(other.value) is ((node.operator == "=") is wanted)]
    alternatives = []
    for value, case in cases.items():
        comparison = replace(node, left=other, right=Constant(value=value, column=node.column))
        alternatives.append(_joined(And, (case, comparison if wanted else Not(operand=comparison, column=node.column))))
    return _joined(Or, alternatives)


def _joined(connective: type[And | Or], operands: Iterable[Node]) -> Node:
    """Join conditions without needless brackets or repetitions."""
    flattened = (part for operand in operands for part in (operand.operands if isinstance(operand, connective) else (operand,)))
    first, *others = {format_node(part): part for part in flattened}.values()
    return connective(operands=(first, *others), column=first.column) if others else first
