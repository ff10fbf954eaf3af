"""The in-flight reference and its diagram agree with the embedded broker's tables."""

from __future__ import annotations

import importlib.util
import re
from types import ModuleType

import pytest

from jmsclient_embedded.pauses import PAUSE_TABLE
from jmsclient_embedded.states import CURRENT, PENDING, SETTLEMENT, TRANSITIONS, MessageState
from tests.support.docs import ROOT

RULES = (ROOT / "docs" / "reference" / "in-flight.md").read_text(encoding="utf-8")


@pytest.fixture(scope="module")
def tables() -> ModuleType:
    spec = importlib.util.spec_from_file_location("in_flight_diagram", ROOT / "docs" / "in_flight_diagram.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def rows(head: str) -> list[list[str]]:
    """Return the rows of the reference table whose first column has the heading `head`."""
    lines = RULES[RULES.index(f"| {head} |") :].splitlines()[2:]
    table = []
    for line in lines:
        if not line.startswith("|"):
            break
        table.append([cell.strip() for cell in line.strip("|").split("|")])
    return table


def test_diagram_is_up_to_date(tables: ModuleType) -> None:
    assert tables.DIAGRAM.read_text(encoding="utf-8") == tables.diagram(), "run: python docs/in_flight_diagram.py"


@pytest.mark.rule("IF-7")
def test_documented_states_match_the_code() -> None:
    for name, current, pending, *_ in rows("State (name shown)"):
        for word in re.findall(r"`([a-z-]+)`", name):
            if word != "transaction":
                state = MessageState(word)
                assert (state in CURRENT, state in PENDING) == (current == "1", pending == "1"), name


def test_documented_transitions_exist_in_the_code() -> None:
    numbers = {transition.rule for transition in TRANSITIONS}
    blocked = {"T1", "T2", "T3"}  # transitions of a blocked send, which has no message yet
    assert {number for number, *_ in rows("#")} - blocked <= numbers


def test_pause_table_lists_the_documented_events_in_order() -> None:
    def plain(event: str) -> str:
        return event.replace("*", "").removesuffix(" (error, expiry)")

    assert [plain(event) for event, *_ in rows("Event")] == [effect.event for effect in PAUSE_TABLE]


@pytest.mark.parametrize("effect", PAUSE_TABLE, ids=lambda effect: effect.event)
def test_pause_table_matches_the_documented_effects(effect: object) -> None:
    (row,) = [cells for event, *cells in rows("Event") if event.replace("*", "").removesuffix(" (error, expiry)") == effect.event]
    for cell, actual in zip(row, (effect.production, effect.insertion, effect.consumption), strict=True):
        refused = "error" in cell.lower() or cell == "refused"
        assert refused == (actual in ("DestinationPausedError", "refused")), f"{cell!r} is not {actual!r}"
        assert ("`paused`" in cell) == (actual == "paused"), f"{cell!r} is not {actual!r}"


def test_settlement_table_matches_the_code():
    counts = {True: "yes", False: "no", None: "if the application saw it"}
    listed = {verb.strip("`"): (rule, counted, fate.startswith("leaves")) for verb, rule, counted, fate in rows("verb")}
    assert listed == {
        verb.value: (settlement.rule, counts[settlement.counted], settlement.leaves) for verb, settlement in SETTLEMENT.items()
    }
