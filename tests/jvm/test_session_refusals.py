"""Runs `session_refusal_cases.py` through each open-source Java client."""

from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire, OpenMq, QpidJms

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize("kind", [ArtemisCore, ClassicOpenWire, OpenMq, QpidJms])
def test_session_refusal_cases_pass(kind, tmp_path, tmp_path_factory):
    cases = Path(__file__).with_name("in_process") / "session_refusal_cases.py"
    with contextmanager(started)(kind, tmp_path_factory) as broker, Deployment(broker.url, tmp_path) as shop:
        assert "3 passed" in shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", cases)


def test_unnamed_refusal_cases_pass(tmp_path, tmp_path_factory):
    cases = Path(__file__).with_name("in_process") / "unnamed_refusal_cases.py"
    with contextmanager(started)(ClassicOpenWire, tmp_path_factory) as broker, Deployment(broker.url, tmp_path) as shop:
        assert "16 passed" in shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", cases)
