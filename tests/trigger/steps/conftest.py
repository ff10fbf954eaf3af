import pytest

from jmsclient.testing import TestBroker
from jmsclient.trigger.pipeline import parked
from tests.support.payments import DurableHistory, Payments


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    with TestBroker() as broker:
        yield broker


@pytest.fixture
def payments(broker):
    return Payments(broker, DurableHistory())
