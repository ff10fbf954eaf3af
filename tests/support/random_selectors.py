"""Generates random selectors, and messages that lack some of their properties. No value is compared with one of another type."""

import itertools

from jmsclient.message import MessageKind, PlainContent
from jmsclient.selector import compile_selector

_FIRST = ({}, {"a": 1, "s": "x", "f": True}, {"a": 2, "s": "it's", "f": False})
_SECOND = ({}, {"b": 1, "t": "x", "g": True}, {"b": 2, "t": "it's", "g": False})
PROPERTIES = [
    *(first | second for first, second in itertools.product(_FIRST, _SECOND)),
    {"a": 1, "t": "x"},
    {"b": 2, "f": True},
    {"s": "it's", "g": False},
]
_MESSAGES = [PlainContent(kind=MessageKind.TEXT, body="", properties=properties) for properties in PROPERTIES]


def selected(selector):
    """Return the positions of the `PROPERTIES` that JMS selects."""
    matches = compile_selector(selector)
    return [position for position, message in enumerate(_MESSAGES) if matches(message)]


def random_selector(rng, depth=2):
    shape = rng.choice(("plain", "not", "not", "AND", "OR")) if depth else "plain"
    if shape == "plain":
        return rng.choice(("", "", "NOT ")) + _random_condition(rng)
    if shape == "not":
        return f"NOT ({random_selector(rng, depth - 1)})"
    operands = [random_selector(rng, depth - 1) for _ in range(2)]
    return f" {shape} ".join(rng.choice(("{}", "({})")).format(operand) for operand in operands)


def _random_condition(rng):
    def number():
        return rng.choice(("a", "b", "a", "b", "1", "2", "a + 1", "a * b", "-b", "2 * (a - 1)"))

    def text():
        return rng.choice(("s", "t", "s", "t", "'x'", "'it''s'"))

    def flag():
        return rng.choice(("f", "g", "TRUE", "FALSE", "(a < 2)", "(s = t)", "(f AND b = 1)"))

    equality, negation = rng.choice(("=", "<>")), rng.choice(("", "NOT "))
    return rng.choice(
        (
            f"{number()} {equality} {number()}",
            f"{text()} {equality} {text()}",
            f"{flag()} {equality} {flag()}",
            f"{number()} {rng.choice(('<', '<=', '>', '>='))} {number()}",
            f"{number()} {negation}BETWEEN {number()} AND {number()}",
            f"{rng.choice('st')} {negation}IN ('x', 'y')",
            f"{rng.choice('st')} {negation}LIKE 'it%'",
            f"{rng.choice('abstfg')} IS {negation}NULL",
            rng.choice("fg"),
        )
    )
