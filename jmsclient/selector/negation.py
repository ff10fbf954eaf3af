"""Adds the brackets that Artemis and ActiveMQ Classic need after NOT.

In JMS, `NOT a = 1` negates the comparison. Both brokers apply NOT to the next value alone, and so read `(NOT a) = 1`.
"""

from __future__ import annotations

from dataclasses import dataclass

from jmsclient.errors import InvalidSelectorError
from jmsclient.selector.parsing import tokenize

_COMPARISONS = frozenset({"COMPARISON", "_BETWEEN", "_IN", "_LIKE", "_IS"})
_CONDITION_ENDS = frozenset({"_AND", "_OR", "_CLOSE", "$END"})


@dataclass(slots=True)
class _Condition:
    """The part of a selector that reaches to the next AND, OR or closing bracket."""

    is_negated: bool = False
    start: int | None = None
    """The position after any leading NOTs."""
    compares: bool = False
    awaits_upper_bound: bool = False
    """Whether the next AND belongs to BETWEEN."""


def bracket_negations(selector: str) -> str:
    """Return the selector with brackets around each comparison that follows NOT. An invalid selector stays unchanged."""
    if "not" not in selector.lower():
        return selector
    try:
        tokens = tokenize(selector)
    except InvalidSelectorError:
        return selector
    pieces = [*selector, ""]
    for start, end in _negated_comparisons(tokens):
        pieces[start] = f"({pieces[start]}"
        pieces[end] = f"){pieces[end]}"
    return "".join(pieces)


def _negated_comparisons(tokens: list[tuple[str, int, int]]) -> list[tuple[int, int]]:
    """Return the start and end positions of the comparisons that directly follow NOT."""
    spans = []
    nesting = [_Condition()]  # the current condition, and those whose brackets enclose it
    previous_end = 0
    for kind, start, end in (*tokens, ("$END", 0, 0)):
        condition = nesting[-1]
        if kind == "_AND" and condition.awaits_upper_bound:
            condition.awaits_upper_bound = False
        elif kind in _CONDITION_ENDS:
            if condition.is_negated and condition.compares and condition.start is not None:
                spans.append((condition.start, previous_end))
            nesting.pop()
            if kind != "_CLOSE":
                nesting.append(_Condition())
        elif kind == "NOT" and condition.start is None:
            condition.is_negated = True
        else:
            if condition.start is None:
                condition.start = start
            condition.compares |= kind in _COMPARISONS
            condition.awaits_upper_bound |= kind == "_BETWEEN"
            if kind == "_OPEN":
                nesting.append(_Condition())
        previous_end = end
    return spans
