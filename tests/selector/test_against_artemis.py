"""Compares selector results with Artemis's selector classes. Every difference must be listed in `DIFFERENCES`.

Needs a Java 17 compiler and Maven. A failure prints the random seed and the case.
"""

from __future__ import annotations

import base64
import random
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from jmsclient.errors import InvalidSelectorError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.selector import compile_selector
from tests.support.brokers.jms_providers import ARTEMIS_SELECTOR, fetch

JAVA = Path(__file__).parent / "java"
CASES = 1500
SEED = 20260301
pytestmark = [pytest.mark.real, pytest.mark.slow]

Verdicts = Callable[[list["Case"]], list[str]]


@dataclass(frozen=True, slots=True)
class Case:
    """A selector and the message properties to evaluate it against."""

    selector: str
    properties: dict[str, Any]

    def line(self) -> str:
        """Return the case in the input format of SelectorPeer.java."""
        parts = [_encoded(self.selector)]
        for name, value in self.properties.items():
            if isinstance(value, bool):
                parts.append(f"{name}=b:{str(value).lower()}")
            elif isinstance(value, str):
                parts.append(f"{name}=s:{_encoded(value)}")
            else:
                parts.append(f"{name}={'l' if isinstance(value, int) else 'd'}:{value!r}")
        return " ".join(parts)

    def evaluate(self) -> str:
        """Return jmsclient's result: T for a match, F for no match, or E for an invalid selector."""
        try:
            selector = compile_selector(self.selector)
        except InvalidSelectorError:
            return "E"
        assert selector is not None
        return "T" if selector(PlainContent(kind=MessageKind.TEXT, body="", properties=self.properties)) else "F"


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode("ascii")


@pytest.fixture(scope="module")
def evaluate_with_artemis(java: None, tmp_path_factory: pytest.TempPathFactory) -> Verdicts:
    """Compile SelectorPeer.java and return a function that evaluates a list of cases with Artemis in one process."""
    folder = tmp_path_factory.mktemp("artemis-selector")
    classes = f"{fetch(ARTEMIS_SELECTOR)}/*"
    _run("javac", "-cp", classes, "-d", str(folder), str(JAVA / "SelectorPeer.java"))

    def evaluate_all(cases: list[Case]) -> list[str]:
        lines = "".join(case.line() + "\n" for case in cases)
        return _run("java", "-cp", f"{folder}:{classes}", "SelectorPeer", stdin=lines).split()

    return evaluate_all


def _run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, f"{command[0]} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
    return done.stdout


# -- the cases -------------------------------------------------------------------------------------------------------------

NUMBERS = ("a", "b")
TEXTS = ("s", "t")
FLAGS = ("f", "g")
LONGS = (-3, 0, 1, 2, 7, 100, 2**31, 2**53 + 1)
DOUBLES = (-1.5, 0.0, 0.5, 2.0, 100.0, 1e15)
WORDS = ("", "a", "A", "ab", "a.c", "100%", "_key", "it's", "x\ny", "größe")
PATTERNS = (("a%", None), ("_", None), ("%", None), ("a.c", None), ("100\\%", "\\"), ("$_%", "$"), ("%b%", None), ("it's", None))


class CaseGenerator:
    """Generates random selectors and properties from a seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)

    def case(self) -> Case:
        return Case(self.condition(self.rng.randint(0, 3)), self.properties())

    def properties(self) -> dict[str, Any]:
        rng = self.rng
        values: dict[str, Any] = {}
        for names, pool in ((NUMBERS, (*LONGS, *DOUBLES)), (TEXTS, WORDS), (FLAGS, (True, False))):
            for name in names:
                if rng.random() < 0.75:
                    values[name] = rng.choice(pool)
        return values

    def condition(self, depth: int) -> str:
        rng = self.rng
        if depth == 0:
            return rng.choice((self.comparison, self.equality, self.between, self.in_list, self.like, self.null, self.flag))()
        shape = rng.choice(("and", "or", "not", "bare"))
        if shape == "not":
            return f"NOT ({self.condition(depth - 1)})"
        if shape == "bare":
            return self.condition(depth - 1)
        return f"({self.condition(depth - 1)}) {shape.upper()} ({self.condition(depth - 1)})"

    def number(self, depth: int = 1) -> str:
        rng = self.rng
        if depth and rng.random() < 0.4:
            return f"({self.number(depth - 1)} {rng.choice('+-*')} {self.number(depth - 1)})"
        return rng.choice((*NUMBERS, self.literal()))

    def literal(self) -> str:
        return self.rng.choice((str(self.rng.choice(LONGS[1:-1])), repr(self.rng.choice(DOUBLES[1:5]))))

    def text(self) -> str:
        return "'" + self.rng.choice(WORDS).replace("'", "''") + "'"

    def negated(self) -> str:
        return self.rng.choice(("", "NOT "))

    def comparison(self) -> str:
        return f"{self.number()} {self.rng.choice(('<', '<=', '>', '>='))} {self.number()}"

    def equality(self) -> str:
        operator = self.rng.choice(("=", "<>"))
        kind = self.rng.choice(("number", "text", "flag"))
        if kind == "number":
            return f"{self.number()} {operator} {self.literal()}"  # Artemis differs if the right operand is NULL (see DIFFERENCES)
        if kind == "text":
            return f"{self.rng.choice(TEXTS)} {operator} {self.text()}"
        return f"{self.rng.choice(FLAGS)} {operator} {self.rng.choice(('TRUE', 'FALSE'))}"

    def between(self) -> str:
        return f"{self.rng.choice(NUMBERS)} {self.negated()}BETWEEN {self.number(0)} AND {self.number(0)}"

    def in_list(self) -> str:
        words = ", ".join(self.text() for _ in range(self.rng.randint(1, 3)))
        return f"{self.rng.choice(TEXTS)} {self.negated()}IN ({words})"

    def like(self) -> str:
        pattern, escape = self.rng.choice(PATTERNS)
        quoted = "'" + pattern.replace("'", "''") + "'"
        return f"{self.rng.choice(TEXTS)} {self.negated()}LIKE {quoted}" + (f" ESCAPE '{escape}'" if escape else "")

    def null(self) -> str:
        return f"{self.rng.choice((*NUMBERS, *TEXTS, *FLAGS))} IS {self.negated()}NULL"

    def flag(self) -> str:
        return self.rng.choice(FLAGS)


def test_generated_selectors_evaluate_as_in_artemis(evaluate_with_artemis: Verdicts) -> None:
    generator = CaseGenerator(SEED)
    cases = [generator.case() for _ in range(CASES)]
    differing = [
        f"{case.selector!r} on {case.properties}: Artemis {artemis_result}, ours {case.evaluate()}"
        for case, artemis_result in zip(cases, evaluate_with_artemis(cases), strict=True)
        if artemis_result != case.evaluate()
    ]
    assert not differing, f"seed {SEED}: {len(differing)} of {CASES} differ:\n" + "\n".join(differing[:20])


MESSAGE = {"city": "Oslo", "load": 70, "unit": "kg", "t": True, "f": False, "n": 5}
UNKNOWN_IS_NOT_UNEQUAL = (
    "JM 3.8.1.2: a comparison with NULL is unknown; Artemis takes it for unequal where the NULL is on the right"
)
UNLIKE_TYPES = "JM 3.8.1.1: a comparison of unlike types is false; Artemis takes it for unequal"
NO_NUMBER = "a division by zero is unknown here; Artemis compares with infinity"
NEVER_EQUAL = "a condition and a number are never equal; Artemis refuses that only where a boolean literal is on the left"
ORDER_OF_BOOLEANS = "JM 3.8.1.1: booleans have no order"
ESCAPED_ORDINARY = "an escape before an ordinary character, or at the end, is refused here; Artemis takes it for no match"
NOT_IN_THE_GRAMMAR = "not in the grammar of JM 3.8.1"
DIFFERENCES = {  # selector: (Artemis's result, jmsclient's result, reason)
    "load <> nope": ("T", "F", UNKNOWN_IS_NOT_UNEQUAL),
    "NOT (load = nope)": ("T", "F", UNKNOWN_IS_NOT_UNEQUAL),
    "city <> nope": ("T", "F", UNKNOWN_IS_NOT_UNEQUAL),
    "t <> nope": ("T", "F", UNKNOWN_IS_NOT_UNEQUAL),
    "city <> 70": ("T", "F", UNLIKE_TYPES),
    "load <> '70'": ("T", "F", UNLIKE_TYPES),
    "load / 0 <> 1": ("T", "F", NO_NUMBER),
    "0 = TRUE": ("F", "E", NEVER_EQUAL),
    "t > f": ("T", "F", ORDER_OF_BOOLEANS),
    "city LIKE 'a$' ESCAPE '$'": ("F", "E", ESCAPED_ORDINARY),
    "city LIKE 'Os$lo' ESCAPE '$'": ("F", "E", ESCAPED_ORDINARY),
    'city = "Oslo"': ("F", "E", NOT_IN_THE_GRAMMAR),
    "load = 70 /* note */": ("T", "E", NOT_IN_THE_GRAMMAR),
    "load % 2 = 0": ("T", "E", NOT_IN_THE_GRAMMAR),
    "NULL": ("F", "E", NOT_IN_THE_GRAMMAR),
    "load = 70.0f": ("E", "T", "Java's float literals are literals of the grammar"),
}
AGREED = (
    *("load = nope", "nope = load", "nope <> load", "t = nope", "load / 0 = 1", "n LIKE '5'", "n NOT LIKE '5'", "n IN ('5')"),
    *("n NOT IN ('5')", "NOT (n IN ('5'))", "TRUE = 0", "TRUE <> 'x'", "t = (n > 1)", "TRUE = TRUE"),
    *("city = 70", "load = '70'", "t = 'true'", "load > '5'", "city > 'A'", "load", "city", "NOT city", "nope", "TRUE", "FALSE"),
    *("9223372036854775807 + 1 < 0", "load = 70L", "load = 0x46", "load = 7e1", "load = 70.", "- load = -70", "+load = 70"),
    *("load == 70", "load != 70", "3 + 5", "city IN ()", "load = 70 -- note", "(load = 70", "city = 'Oslo' junk AND load = 1"),
    *("load BETWEEN 'a' AND 'b'", "city LIKE '%' ESCAPE 'ab'", "load IS NULL OR TRUE", "city LIKE nope", "load = 70 AND"),
)


def test_edge_case_selectors_evaluate_as_in_artemis(evaluate_with_artemis: Verdicts) -> None:
    cases = [Case(text, MESSAGE) for text in AGREED]
    assert {case.selector: case.evaluate() for case in cases} == dict(zip(AGREED, evaluate_with_artemis(cases), strict=True))


def test_documented_differences_from_artemis_still_hold(evaluate_with_artemis: Verdicts) -> None:
    cases = [Case(text, MESSAGE) for text in DIFFERENCES]
    actual = {
        case.selector: (artemis_result, case.evaluate())
        for case, artemis_result in zip(cases, evaluate_with_artemis(cases), strict=True)
    }
    assert actual == {text: (artemis_result, ours) for text, (artemis_result, ours, _) in DIFFERENCES.items()}
