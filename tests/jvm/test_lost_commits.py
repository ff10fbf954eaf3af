"""Runs `lost_commit_cases.py` through the Java clients of Artemis and ActiveMQ Classic."""

from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicWithAmqp
from tests.support.brokers.launching import Broker

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600), pytest.mark.rule("TR-37")]


@pytest.mark.parametrize("kind", [ArtemisCore, ClassicWithAmqp])
def test_lost_commit_cases_pass(kind, tmp_path, tmp_path_factory):
    cases = Path(__file__).with_name("in_process") / "lost_commit_cases.py"
    with (
        contextmanager(started)(kind, tmp_path_factory) as broker,
        Deployment(broker.url, tmp_path, AMQP_URL=Broker.url.fget(broker)) as shop,
    ):
        assert "6 passed" in shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", cases)
