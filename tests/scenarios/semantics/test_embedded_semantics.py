"""Runs the scenario on the embedded broker: every triple of settings in memory, and every pair with a store."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.scenarios.semantics.covering import covering
from tests.scenarios.semantics.faces import asynchronous
from tests.scenarios.semantics.providers import embedded
from tests.scenarios.semantics.story import play
from tests.scenarios.semantics.table import AWAITED, AWAITED_PAIRS, PAIRS, TRIPLES, Case


@pytest.mark.parametrize("case", TRIPLES, ids=str)
def test_in_memory(case: Case) -> None:
    with embedded() as provider:
        play(case, provider)


@pytest.mark.parametrize("case", PAIRS, ids=str)
def test_with_a_store(case: Case, tmp_path: Path) -> None:
    with embedded(tmp_path / "store") as provider:
        play(case, provider)


@pytest.mark.rule("IF-41")
@pytest.mark.slow
@pytest.mark.parametrize("case", covering(AWAITED, strength=3), ids=str)
def test_asyncio_in_memory(case: Case) -> None:
    with embedded(face=asynchronous) as provider:
        play(case, provider)


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("case", AWAITED_PAIRS, ids=str)
def test_asyncio_with_a_store(case: Case, tmp_path: Path) -> None:
    with embedded(tmp_path / "store", asynchronous) as provider:
        play(case, provider)
