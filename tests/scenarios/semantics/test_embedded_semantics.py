"""Runs the scenario on the embedded broker with a store, for every compatible pair of settings."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.scenarios.semantics.api_adapters import asynchronous
from tests.scenarios.semantics.cases import ASYNCIO_PAIRS, PAIRS, Case
from tests.scenarios.semantics.providers import embedded
from tests.scenarios.semantics.scenario import run_scenario


@pytest.mark.parametrize("case", PAIRS, ids=str)
@pytest.mark.slow_except(8)
def test_broker_with_store_matches_model(case: Case, tmp_path: Path) -> None:
    with embedded(tmp_path / "store") as provider:
        run_scenario(case, provider)


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("case", ASYNCIO_PAIRS, ids=str)
@pytest.mark.slow
def test_asyncio_broker_with_store_matches_model(case: Case, tmp_path: Path) -> None:
    with embedded(tmp_path / "store", asynchronous) as provider:
        run_scenario(case, provider)
