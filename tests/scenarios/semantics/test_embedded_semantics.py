"""Runs the scenario on the embedded broker: every triple of settings in memory, and every pair with a store."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.scenarios.semantics.api_adapters import asynchronous
from tests.scenarios.semantics.cases import ASYNCIO_CASES, ASYNCIO_PAIRS, PAIRS, TRIPLES, Case
from tests.scenarios.semantics.covering import covering
from tests.scenarios.semantics.providers import embedded
from tests.scenarios.semantics.scenario import run_scenario


@pytest.mark.parametrize("case", TRIPLES, ids=str)
@pytest.mark.slow
def test_in_memory_broker_matches_model(case: Case) -> None:
    with embedded() as provider:
        run_scenario(case, provider)


@pytest.mark.parametrize("case", PAIRS, ids=str)
def test_broker_with_store_matches_model(case: Case, tmp_path: Path) -> None:
    with embedded(tmp_path / "store") as provider:
        run_scenario(case, provider)


@pytest.mark.rule("IF-41")
@pytest.mark.slow
@pytest.mark.parametrize("case", covering(ASYNCIO_CASES, strength=3), ids=str)
def test_asyncio_in_memory_broker_matches_model(case: Case) -> None:
    with embedded(adapter=asynchronous) as provider:
        run_scenario(case, provider)


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("case", ASYNCIO_PAIRS, ids=str)
def test_asyncio_broker_with_store_matches_model(case: Case, tmp_path: Path) -> None:
    with embedded(tmp_path / "store", asynchronous) as provider:
        run_scenario(case, provider)
