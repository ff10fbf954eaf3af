"""Runs every pair of settings on each real broker. An unsupported feature must raise an error that names it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from jmsclient import UnsupportedFeatureError
from tests.scenarios.semantics.api_adapters import asynchronous
from tests.scenarios.semantics.cases import ASYNCIO_PAIRS, PAIRS, Case, required_features
from tests.scenarios.semantics.providers import BROKERS, Broker, BrokerProfile
from tests.scenarios.semantics.scenario import run_scenario

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # a broker's first test may download it


@pytest.fixture(scope="module", params=BROKERS)
def profile_and_url(request: pytest.FixtureRequest) -> tuple[BrokerProfile, str]:
    profile = BROKERS[request.param]
    return profile, request.getfixturevalue(profile.fixture)


@pytest.fixture(scope="module")
def broker(profile_and_url: tuple[BrokerProfile, str]) -> Iterator[Broker]:
    with closing(Broker(*profile_and_url)) as provider:
        yield provider


@pytest.fixture(scope="module")
def asyncio_broker(profile_and_url: tuple[BrokerProfile, str]) -> Iterator[Broker]:
    with closing(Broker(*profile_and_url, asynchronous)) as provider:
        yield provider


@pytest.mark.parametrize("case", PAIRS, ids=str)
def test_broker_matches_model_for_setting_pairs(broker: Broker, case: Case) -> None:
    run_or_expect_refusal(case, broker)


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("case", ASYNCIO_PAIRS, ids=str)
def test_asyncio_broker_matches_model_for_setting_pairs(asyncio_broker: Broker, case: Case) -> None:
    run_or_expect_refusal(case, asyncio_broker)


def run_or_expect_refusal(case: Case, broker: Broker) -> None:
    missing = required_features(case) & broker.unsupported
    if missing:
        with pytest.raises(UnsupportedFeatureError) as refused:
            run_scenario(case, broker)
        assert any(name in str(refused.value) for name in missing)
        return
    run_scenario(case, broker)
