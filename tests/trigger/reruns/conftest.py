import pytest

from jmsclient.testing import TestBroker
from jmsclient.trigger.pipeline import parked
from jmsclient.trigger.reruns import outlook
from tests.support.payments import DurableHistory
from tests.support.shipping import Shipping


@pytest.fixture
def shipping(monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.005)
    monkeypatch.setattr(outlook, "MAX_BACKOFF", 0.02)
    with TestBroker() as broker:
        yield Shipping(broker, DurableHistory())
