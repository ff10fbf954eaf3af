"""Java clients recognise a destination that the broker does not create by itself."""

from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.jvm.deployment import Deployment
from tests.support.brokers.artemis import STRICT
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, ClassicOpenWire, QpidJms

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]
CASES = Path(__file__).with_name("in_process") / "missing_destination_cases.py"


@pytest.mark.parametrize(
    ("kind", "user", "missing", "error"),
    [
        pytest.param(ArtemisCore, None, f"{STRICT}missing", "InvalidDestinationError", id="core"),
        pytest.param(QpidJms, None, f"{STRICT}missing", "InvalidDestinationError", id="qpid_jms", marks=pytest.mark.full),
        pytest.param(ClassicOpenWire, "poor", "absent.missing", "ConfigurationError", id="openwire", marks=pytest.mark.full),
    ],
)
def test_missing_destination_cases_pass(kind, user, missing, error, tmp_path, tmp_path_factory):
    with contextmanager(started)(kind, tmp_path_factory) as broker:
        broker.user = user or broker.user
        shop = Deployment(broker.url, tmp_path, MISSING=missing, ERROR=error)
        summary = shop.python("-m", "pytest", "-q", "--tb=short", "--noconftest", "-p", "no:cacheprovider", CASES)
    assert "7 passed" in summary
