"""Rule numbers are unique, and every cited rule or sub-rule exists."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from tests.support.docs import ROOT

NUMBER = r"(?:RA|TR|IF|DO|OP)-\d+"
RULES = "\n".join(page.read_text(encoding="utf-8") for page in sorted((ROOT / "docs" / "contributing" / "rules").glob("*.md")))
NUMBERS = re.findall(rf"^## ({NUMBER}) ", RULES, re.MULTILINE)
SUB_RULES = re.findall(rf"^\*\*({NUMBER}\.\d+)\*\*", RULES, re.MULTILINE)
WITHDRAWN = {"IF": {38}}
"""The numbers of withdrawn rules, which must not be reused."""
CITED = re.compile(rf"\b({NUMBER}(?:\.\d+)?)\b")
SOURCES = [
    path
    for folder in ("jmsclient", "backends", "tests", "docs")
    for path in sorted((ROOT / folder).rglob("*"))
    if path.suffix in (".py", ".md") and "_build" not in path.parts
]


def test_rule_numbers_are_unique_and_consecutive() -> None:
    assert [number for number, times in Counter(NUMBERS).items() if times > 1] == []
    for prefix, last in (("RA", 27), ("TR", 84), ("IF", 49), ("DO", 3), ("OP", 12)):
        numbers = sorted(int(number[3:]) for number in NUMBERS if number.startswith(prefix))
        assert numbers[-1] >= last
        expected = [number for number in range(numbers[0], numbers[-1] + 1) if number not in WITHDRAWN.get(prefix, ())]
        assert numbers == expected, "a number was dropped or reused"


def test_sub_rules_are_unique_and_under_their_rule() -> None:
    assert [number for number, times in Counter(SUB_RULES).items() if times > 1] == []
    for section in re.split(r"^## ", RULES, flags=re.MULTILINE):
        assert set(re.findall(rf"^\*\*({NUMBER})\.", section, re.MULTILINE)) <= {section.partition(" ")[0]}


def test_each_rule_has_a_link_anchor() -> None:
    for number in NUMBERS:
        assert f"({number.lower()})=\n\n## {number} " in RULES


def test_every_cited_rule_exists() -> None:
    known = {*NUMBERS, *SUB_RULES}
    cited = {str(path.relative_to(ROOT)): set(CITED.findall(path.read_text(encoding="utf-8"))) for path in SOURCES}
    assert {path: sorted(unknown) for path, numbers in cited.items() if (unknown := numbers - known)} == {}


def test_citation_pattern_finds_rules_and_sub_rules() -> None:
    assert CITED.findall("as RA-6 and IF-7 say") == ["RA-6", "IF-7"]
    assert CITED.findall("See TR-45.2 and TR-46.") == ["TR-45.2", "TR-46"]
    assert Path(__file__) in SOURCES
