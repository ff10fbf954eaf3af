"""Property-based tests that compare compiled selectors with a simple reference interpreter, and compile arbitrary text.

The interpreter follows Jakarta Messaging 3.1 section 3.8.1 and is independent of the compiler. It evaluates its own syntax trees
without optimisations and matches LIKE by brute force.
"""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient.errors import InvalidSelectorError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.selector import compile_selector

NAMES = ("a", "b", "c", "s", "nope")
LONGS = st.one_of(st.integers(-5, 5), st.sampled_from([2**63 - 1, -(2**63), 2**62, 2**53 + 1, 10**10]))
DOUBLES = st.one_of(
    st.sampled_from([0.0, -0.0, 0.5, -1.5, 2.0, 9007199254740992.0, 1e300]), st.floats(allow_nan=False, allow_infinity=False)
)
TEXTS = st.text("ab%_'$\n", max_size=6)
PROPERTIES = st.dictionaries(st.sampled_from(NAMES[:-1]), st.one_of(LONGS, DOUBLES, TEXTS, st.booleans(), st.none()))

# -- syntax trees: tuples whose first element is the node type --

IDENTIFIERS = st.tuples(st.just("name"), st.sampled_from(NAMES))
NUMBERS = st.tuples(st.just("literal"), st.one_of(LONGS, DOUBLES))
ARITHMETIC = st.recursive(
    st.one_of(IDENTIFIERS, NUMBERS),
    lambda inner: st.one_of(
        st.tuples(st.sampled_from(["+", "-", "*", "/"]), inner, inner),
        st.tuples(st.sampled_from(["minus", "plus"]), inner),
    ),
    max_leaves=5,
)
TEXT_LITERALS = st.tuples(st.just("literal"), TEXTS)
# Booleans are compared only with booleans and identifiers.
FLAGS = st.one_of(IDENTIFIERS, st.tuples(st.just("literal"), st.booleans()))
NEGATED = st.booleans()


def patterns() -> st.SearchStrategy[tuple[str, str | None]]:
    """Generate valid pairs of a LIKE pattern and its escape character."""
    plain = st.tuples(st.text("ab%_'\n", max_size=8), st.sampled_from([None, "$"]))
    escaped = st.lists(st.sampled_from(["a", "b", "%", "_", "$%", "$_", "$$"]), max_size=6).map(lambda parts: ("".join(parts), "$"))
    return st.one_of(plain, escaped)


SIMPLE = st.one_of(
    IDENTIFIERS,
    st.tuples(st.just("literal"), st.booleans()),
    st.tuples(st.sampled_from(["=", "<>", "<", "<=", ">", ">="]), ARITHMETIC, ARITHMETIC),
    st.tuples(st.sampled_from(["=", "<>"]), st.one_of(ARITHMETIC, TEXT_LITERALS), st.one_of(ARITHMETIC, TEXT_LITERALS)),
    st.tuples(st.sampled_from(["=", "<>"]), FLAGS, FLAGS),
    st.tuples(st.just("between"), ARITHMETIC, ARITHMETIC, ARITHMETIC, NEGATED),
    st.tuples(st.just("in"), IDENTIFIERS, st.lists(TEXTS, min_size=1, max_size=3), NEGATED),
    st.tuples(st.just("like"), IDENTIFIERS, patterns(), NEGATED),
    st.tuples(st.just("null"), IDENTIFIERS, NEGATED),
)
CONDITIONS = st.recursive(
    SIMPLE,
    lambda inner: st.one_of(
        st.tuples(st.sampled_from(["and", "or"]), inner, inner),
        st.tuples(st.just("not"), inner),
        st.tuples(st.sampled_from(["=", "<>"]), inner, inner),
    ),
    max_leaves=8,
)
# -- rendering a tree as text --


def quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def render(tree: Any) -> str:
    """Return the tree as a fully parenthesised selector."""
    node_type = tree[0]
    negated = " NOT" if tree[-1] is True and node_type in ("between", "in", "like") else ""
    if node_type == "name":
        return str(tree[1])
    if node_type == "literal":
        value = tree[1]
        return quoted(value) if isinstance(value, str) else str(value).upper()
    if node_type in ("minus", "plus"):
        return f"{'-' if node_type == 'minus' else '+'}({render(tree[1])})"
    if node_type == "not":
        return f"NOT ({render(tree[1])})"
    if node_type == "between":
        operand, low, high = (render(child) for child in tree[1:4])
        return f"({operand}){negated} BETWEEN ({low}) AND ({high})"
    if node_type == "in":
        return f"{tree[1][1]}{negated} IN ({', '.join(quoted(text) for text in tree[2])})"
    if node_type == "like":
        pattern, escape = tree[2]
        return f"{tree[1][1]}{negated} LIKE {quoted(pattern)}{'' if escape is None else ' ESCAPE ' + quoted(escape)}"
    if node_type == "null":
        return f"{tree[1][1]} IS {'NOT ' if tree[2] else ''}NULL"
    return f"({render(tree[1])}) {node_type.upper()} ({render(tree[2])})"


# -- evaluating a tree --


def is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def as_long(value: int) -> int:
    return (value + 2**63) % 2**64 - 2**63


def calculate(symbol: str, left: Any, right: Any) -> Any:
    if not is_number(left) or not is_number(right):
        return None
    if symbol == "/" and right == 0:
        return None
    if isinstance(left, float) or isinstance(right, float):
        left, right = float(left), float(right)
        return {"+": lambda: left + right, "-": lambda: left - right, "*": lambda: left * right, "/": lambda: left / right}[
            symbol
        ]()
    if symbol == "/":
        return as_long(int(math.copysign(1, left) * math.copysign(1, right)) * (abs(left) // abs(right)))
    return as_long({"+": left + right, "-": left - right, "*": left * right}[symbol])


def compare(symbol: str, left: Any, right: Any) -> bool | None:
    if left is None or right is None:
        return None
    if is_number(left) and is_number(right):
        if isinstance(left, float) or isinstance(right, float):
            left, right = float(left), float(right)
    elif type(left) is not type(right) or symbol not in ("=", "<>"):
        return False
    results = {"=": left == right, "<>": left != right}
    if is_number(left):
        results |= {"<": left < right, "<=": left <= right, ">": left > right, ">=": left >= right}
    return results[symbol]


def like_matches(value: str, pattern: str, escape: str | None) -> bool:
    """Return whether the value matches the LIKE pattern, by brute force."""
    if not pattern:
        return not value
    if pattern[0] == escape:
        return value[:1] == pattern[1] and like_matches(value[1:], pattern[2:], escape)
    if pattern[0] == "%":
        return any(like_matches(value[start:], pattern[1:], escape) for start in range(len(value) + 1))
    return bool(value) and pattern[0] in ("_", value[0]) and like_matches(value[1:], pattern[1:], escape)


def three_valued_not(value: bool | None) -> bool | None:
    return {True: False, False: True, None: None}[value]


def three_valued_and(left: bool | None, right: bool | None) -> bool | None:
    if left is False or right is False:
        return False
    return None if left is None or right is None else True


def three_valued_or(left: bool | None, right: bool | None) -> bool | None:
    return three_valued_not(three_valued_and(three_valued_not(left), three_valued_not(right)))


def as_condition(value: Any) -> bool | None:
    return value if value is None or isinstance(value, bool) else False


def evaluate(tree: Any, properties: dict[str, Any]) -> Any:
    """Evaluate the tree to a value, or to True, False or None (unknown)."""
    node_type = tree[0]
    if node_type == "name":
        return properties.get(tree[1])
    if node_type == "literal":
        return tree[1]
    if node_type in ("and", "or", "not"):
        conditions = [as_condition(evaluate(child, properties)) for child in tree[1:]]
        return {"and": three_valued_and, "or": three_valued_or, "not": three_valued_not}[node_type](*conditions)
    if node_type == "null":
        return (properties.get(tree[1][1]) is None) != tree[2]
    if node_type == "in":
        value = properties.get(tree[1][1])
        return (value in tree[2]) != tree[3] if isinstance(value, str) else None
    if node_type == "like":
        value = properties.get(tree[1][1])
        return None if value is None else (isinstance(value, str) and like_matches(value, *tree[2])) != tree[3]
    operands = [evaluate(child, properties) for child in tree[1:] if isinstance(child, tuple)]
    if node_type == "minus":
        return calculate("-", 0, operands[0]) if isinstance(operands[0], int) else calculate("*", -1.0, operands[0])
    if node_type == "plus":
        return operands[0] if is_number(operands[0]) else None
    if node_type == "between":
        value, low, high = operands
        if tree[4]:
            return three_valued_or(compare("<", value, low), compare(">", value, high))
        return three_valued_and(compare(">=", value, low), compare("<=", value, high))
    return (calculate if node_type in ("+", "-", "*", "/") else compare)(node_type, *operands)


@given(CONDITIONS, PROPERTIES)
def test_compiled_selector_agrees_with_the_interpreter(tree: Any, properties: dict[str, Any]) -> None:
    content = PlainContent(kind=MessageKind.TEXT, body="", properties=properties)
    text, expected = render(tree), as_condition(evaluate(tree, properties))
    selector, unless, opposite = compile_selector(text), compile_selector(f"NOT ({text})"), compile_selector(f"({text}) OR TRUE")
    assert selector is not None
    assert unless is not None
    assert opposite is not None
    verdicts = (selector(content), unless(content), opposite(content))
    assert verdicts == (expected is True, expected is False, True)


@given(st.text("ab\n", max_size=12), patterns())
def test_like_agrees_with_brute_force_matcher(value: str, like_arguments: tuple[str, str | None]) -> None:
    pattern, escape = like_arguments
    selector = compile_selector(render(("like", ("name", "s"), like_arguments, False)))
    assert selector is not None
    content = PlainContent(kind=MessageKind.TEXT, body="", properties={"s": value})
    assert selector(content) is like_matches(value, pattern, escape)


WORDS = "a and OR not ( ) = <> < >= + - * / , 'x' 'it''s' ' \" 1 2.5 .5 1E3 0x1f 09 99999999999999999999 like in IS null between"
WORDS += " escape true FALSE JMSType JMSFoo x-y x.y ; # \x00 ß 🙂 '%' \ud800"


@given(st.one_of(st.text(), st.lists(st.sampled_from(WORDS.split(" ")), max_size=14).map(" ".join)))
def test_arbitrary_text_is_refused_or_evaluates_without_error(text: str) -> None:
    refusal, selector = "", None
    try:
        selector = compile_selector(text)
    except InvalidSelectorError as error:
        refusal = str(error)
    if selector is None:
        assert refusal.startswith("selector, column ") if text.strip() else not refusal
        assert refusal.isprintable() or "\ud800" in refusal
    else:
        for a in (None, 1, -(2**63), 10**400, 2.5, float("nan"), "x", True):
            selector(PlainContent(kind=MessageKind.TEXT, body="", properties={"a": a, "x": a, "y": a}))


@pytest.mark.parametrize("special", ["a LIKE '%'", "a = 1", "a BETWEEN 1 AND 2"])
def test_reference_interpreter_yields_true_false_and_unknown(special: str) -> None:
    """Check the reference interpreter itself: each condition must be able to yield all three results."""
    trees = {
        "a LIKE '%'": ("like", ("name", "a"), ("%", None), False),
        "a = 1": ("=", ("name", "a"), ("literal", 1)),
        "a BETWEEN 1 AND 2": ("between", ("name", "a"), ("literal", 1), ("literal", 2), False),
    }
    seen = {evaluate(trees[special], {"a": value}) for value in (None, 1, 5, "x")}
    assert seen == {True, False, None}
