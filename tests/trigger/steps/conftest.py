import pytest

from jmsclient.testing import TestBroker
from jmsclient.trigger.pipeline import parked
from tests.support.lookups import LookedUpPayments
from tests.support.payments import DurableHistory, Payments


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    with TestBroker() as broker:
        yield broker


@pytest.fixture
def payments(broker):
    return Payments(broker, DurableHistory())


@pytest.fixture
def bank(broker):
    """Payments with a lookup, whose first transfer has an unknown outcome."""
    bank = LookedUpPayments(broker, DurableHistory())
    bank.script = [TimeoutError()]
    bank.send()
    return bank
