"""Runs every pair of settings on each real broker. An unsupported feature must raise an error that names it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from jmsclient import UnsupportedFeatureError
from tests.scenarios.semantics.faces import asynchronous
from tests.scenarios.semantics.providers import BROKERS, Broker, Row
from tests.scenarios.semantics.story import play
from tests.scenarios.semantics.table import AWAITED_PAIRS, PAIRS, Case, needs

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # a broker's first test may download it


@pytest.fixture(scope="module", params=BROKERS)
def place(request: pytest.FixtureRequest) -> tuple[Row, str]:
    row = BROKERS[request.param]
    return row, request.getfixturevalue(row.fixture)


@pytest.fixture(scope="module")
def broker(place: tuple[Row, str]) -> Iterator[Broker]:
    with closing(Broker(*place)) as provider:
        yield provider


@pytest.fixture(scope="module")
def awaited_broker(place: tuple[Row, str]) -> Iterator[Broker]:
    with closing(Broker(*place, asynchronous)) as provider:
        yield provider


@pytest.mark.parametrize("case", PAIRS, ids=str)
def test_pairs(broker: Broker, case: Case) -> None:
    play_unless_refused(case, broker)


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("case", AWAITED_PAIRS, ids=str)
def test_asyncio_pairs(awaited_broker: Broker, case: Case) -> None:
    play_unless_refused(case, awaited_broker)


def play_unless_refused(case: Case, broker: Broker) -> None:
    missing = needs(case) & broker.lacks
    if missing:
        with pytest.raises(UnsupportedFeatureError) as refused:
            play(case, broker)
        assert any(name in str(refused.value) for name in missing)
        return
    play(case, broker)
