"""Runs the scenario on the in-memory embedded broker, for every compatible triple of settings."""

from __future__ import annotations

import pytest

from tests.scenarios.semantics.api_adapters import asynchronous
from tests.scenarios.semantics.cases import ALL_CASES, ASYNCIO_CASES, Case
from tests.scenarios.semantics.covering import covering
from tests.scenarios.semantics.providers import embedded
from tests.scenarios.semantics.scenario import run_scenario

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("case", covering(ALL_CASES, strength=3), ids=str)
def test_in_memory_broker_matches_model(case: Case) -> None:
    with embedded() as provider:
        run_scenario(case, provider)


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("case", covering(ASYNCIO_CASES, strength=3), ids=str)
def test_asyncio_in_memory_broker_matches_model(case: Case) -> None:
    with embedded(adapter=asynchronous) as provider:
        run_scenario(case, provider)
