"""Defines the immutable nodes of a parsed selector. `building.py` validates them, and `evaluation.py` compiles them.

See Jakarta Messaging 3.1 section 3.8.1.1.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Literal as Choice
from typing import TypeAlias

Kind: TypeAlias = Choice["condition", "number", "text", "any"]
"""The static type of a node. An identifier's type is "any", because it depends on the message."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Node:
    """The base class of all nodes. `column` is the node's position in the text, from 1, and `depth` is its subtree's height."""

    column: int
    depth: int = 1
    is_bracketed: bool = False

    @property
    def kind(self) -> Kind:
        return "condition"


@dataclass(frozen=True, kw_only=True, slots=True)
class Constant(Node):
    """A literal: a string, an exact number (an int in the range of a Java long), an approximate number (a float), TRUE or FALSE."""

    value: bool | int | float | str

    @property
    def kind(self) -> Kind:
        if isinstance(self.value, str):
            return "text"
        return "condition" if isinstance(self.value, bool) else "number"


@dataclass(frozen=True, kw_only=True, slots=True)
class Identifier(Node):
    """A property or a header field."""

    name: str

    @property
    def kind(self) -> Kind:
        return "any"


@dataclass(frozen=True, kw_only=True, slots=True)
class Signed(Node):
    """The expression `-operand` or `+operand`. Its value is unknown if the operand is not a number."""

    negative: bool
    operand: Node

    @property
    def kind(self) -> Kind:
        return "number"


@dataclass(frozen=True, kw_only=True, slots=True)
class Arithmetic(Node):
    """An operand followed by pairs of an operator (`+`, `-`, `*` or `/`) and an operand, evaluated from left to right."""

    first: Node
    rest: tuple[tuple[str, Node], ...]

    @property
    def kind(self) -> Kind:
        return "number"


@dataclass(frozen=True, kw_only=True, slots=True)
class Comparison(Node):
    """The condition `left operator right`, with one of the operators `=`, `<>`, `<`, `<=`, `>` and `>=`."""

    operator: str
    left: Node
    right: Node


@dataclass(frozen=True, kw_only=True, slots=True)
class Between(Node):
    """The condition `operand [NOT] BETWEEN low AND high`."""

    operand: Node
    low: Node
    high: Node
    negated: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class OneOf(Node):
    """The condition `identifier [NOT] IN ('a', 'b')`."""

    identifier: Identifier
    texts: frozenset[str]
    negated: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class Like(Node):
    """The condition `identifier [NOT] LIKE 'pattern' [ESCAPE 'c']`."""

    identifier: Identifier
    pattern: str
    escape: str | None
    negated: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class IsNull(Node):
    """The condition `identifier IS [NOT] NULL`."""

    identifier: Identifier
    negated: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class Not(Node):
    """The condition `NOT operand`."""

    operand: Node


@dataclass(frozen=True, kw_only=True, slots=True)
class And(Node):
    """A condition that is true if all of its operands are true."""

    operands: tuple[Node, ...]


@dataclass(frozen=True, kw_only=True, slots=True)
class Or(Node):
    """A condition that is true if any of its operands is true."""

    operands: tuple[Node, ...]


def names_in(node: Node) -> frozenset[str]:
    """Return the names of the identifiers in a node and its descendants."""
    names = set()
    stack: list[object] = [node]
    while stack:
        item = stack.pop()
        if isinstance(item, Identifier):
            names.add(item.name)
        elif isinstance(item, Node):
            stack += [getattr(item, field.name) for field in fields(item)]
        elif isinstance(item, tuple):
            stack += item
    return frozenset(names)
