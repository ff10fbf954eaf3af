"""Fixtures for real AMQP brokers. A broker is given by a URL in the environment, or started for the test run.

If neither is possible, the test is skipped. With JMSCLIENT_REQUIRE_REAL=1, as in CI, it fails instead.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.brokers.artemis import Artemis
from tests.support.brokers.broker_j import BrokerJ
from tests.support.brokers.classic import Classic
from tests.support.brokers.launching import Broker, NotAvailable
from tests.support.brokers.rabbitmq import RabbitMQ
from tests.support.brokers.rabbitmq4 import RabbitMQ4
from tests.support.brokers.rabbitmq42 import RabbitMQ42
from tests.support.brokers.shipped import ShippedArtemis, ShippedClassic
from tests.support.isolation import reset_after_each_test

__all__ = [
    "artemis", "artemis_url", "broker_j", "broker_j_url", "classic", "classic_url", "rabbitmq", "rabbitmq4", "rabbitmq4_url",
    "rabbitmq42", "rabbitmq42_url", "rabbitmq_url", "shipped_artemis", "shipped_classic",
]  # fmt: skip
REQUIRE_REAL = "JMSCLIENT_REQUIRE_REAL"


def started(kind: Any, factory: pytest.TempPathFactory, **options: Any) -> Iterator[Any]:
    broker = kind(factory.mktemp(kind.name), **options)
    try:
        broker.prepare()
    except NotAvailable as reason:
        text = f"{kind.name} cannot be started here: {reason}"
        if os.environ.get(REQUIRE_REAL) == "1":
            pytest.fail(f"{text}, and {REQUIRE_REAL}=1 says that it must be there", pytrace=False)
        pytest.skip(text)
    try:
        broker.start()
        yield broker
    finally:
        broker.stop()


def shared(kind: Any, request: pytest.FixtureRequest) -> Iterator[Any]:
    """Start a broker for several tests. Each finds it running, and its dead letter queues empty."""
    with contextmanager(started)(kind, request.getfixturevalue("tmp_path_factory")) as broker:
        reset_after_each_test(request, broker.reset)
        yield broker


@pytest.fixture(scope="session")
def artemis(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """An ActiveMQ Artemis broker for this test run."""
    yield from shared(Artemis, request)


@pytest.fixture(scope="session")
def broker_j(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A Qpid Broker-J broker for this test run."""
    yield from shared(BrokerJ, request)


@pytest.fixture(scope="session")
def classic(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """An ActiveMQ Classic broker for this test run."""
    yield from shared(Classic, request)


@pytest.fixture(scope="session")
def rabbitmq(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A RabbitMQ 3 broker with the AMQP 1.0 plugin for this test run."""
    yield from shared(RabbitMQ, request)


@pytest.fixture(scope="session")
def rabbitmq4(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A RabbitMQ 4 broker for this test run."""
    yield from shared(RabbitMQ4, request)


@pytest.fixture(scope="session")
def rabbitmq42(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """A single RabbitMQ 4.2 node without plugins for this test run."""
    yield from shared(RabbitMQ42, request)


@pytest.fixture(scope="session")
def shipped_artemis(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """An ActiveMQ Artemis broker with its maker's settings, for this test run."""
    yield from shared(ShippedArtemis, request)


@pytest.fixture(scope="session")
def shipped_classic(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """An ActiveMQ Classic broker with its maker's settings, for this test run."""
    yield from shared(ShippedClassic, request)


def url_of(name: str, request: pytest.FixtureRequest) -> str:
    """Return the URL in JMSCLIENT_TEST_<NAME>_URL if it is set, and otherwise the URL of a broker started for this run."""
    configured = os.environ.get(f"JMSCLIENT_TEST_{name.upper()}_URL")
    if configured:
        return configured
    broker: Broker = request.getfixturevalue(name)
    return broker.url


@pytest.fixture(scope="session")
def artemis_url(request: pytest.FixtureRequest) -> str:
    return url_of("artemis", request)


@pytest.fixture(scope="session")
def broker_j_url(request: pytest.FixtureRequest) -> str:
    return url_of("broker_j", request)


@pytest.fixture(scope="session")
def classic_url(request: pytest.FixtureRequest) -> str:
    return url_of("classic", request)


@pytest.fixture(scope="session")
def rabbitmq_url(request: pytest.FixtureRequest) -> str:
    return url_of("rabbitmq", request)


@pytest.fixture(scope="session")
def rabbitmq4_url(request: pytest.FixtureRequest) -> str:
    return url_of("rabbitmq4", request)


@pytest.fixture(scope="session")
def rabbitmq42_url(request: pytest.FixtureRequest) -> str:
    return url_of("rabbitmq42", request)
