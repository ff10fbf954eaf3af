"""Run with `pytest examples/orders`. No broker is needed."""

from decimal import Decimal
from pathlib import Path
from unittest.mock import Mock

import payments
import pytest
from order_service import worker

from jmsclient.testing import Jms


def order(quantity: int = 2) -> dict[str, object]:
    line = {"article": "tea", "quantity": quantity, "price": "4.50"}
    return {"id": 17, "customer": "Ada", "lines": [line]}


@pytest.fixture(autouse=True)
def settings_file(monkeypatch: pytest.MonkeyPatch) -> None:
    """Find jmsclient.toml, wherever pytest was started."""
    monkeypatch.chdir(Path(__file__).parent)


@pytest.fixture
def charge(jms: Jms, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Start the worker and record its calls to the payment provider."""
    spy = Mock(wraps=payments.charge)
    monkeypatch.setattr(payments, "charge", spy)
    jms.run(worker)
    return spy


def test_an_order_is_charged_and_invoiced(jms: Jms, charge: Mock) -> None:
    jms.send("orders", order())
    assert jms.receive("invoices").body == {"order": 17, "total": "9.00"}
    charge.assert_called_once_with("Ada", Decimal("9.00"))


def test_a_duplicate_is_not_charged(jms: Jms, charge: Mock) -> None:
    for _ in range(2):
        jms.send("orders", order())
    assert len(jms.sent("invoices")) == 1
    assert charge.call_count == 1


def test_a_short_outage_is_retried(jms: Jms, charge: Mock) -> None:
    charge.side_effect = [payments.UnavailableError, None]
    jms.send("orders", order())
    assert len(jms.sent("invoices")) == 1
    assert charge.call_count == 2


def test_a_long_outage_is_dead_lettered(jms: Jms, charge: Mock) -> None:
    charge.side_effect = payments.UnavailableError
    jms.send("orders", order())
    assert [dead.body for dead in jms.dead_letters] == [order()]
    assert charge.call_count == 4  # the first attempt and three retries
    assert jms.sent("invoices") == []


def test_a_charge_without_an_answer_is_parked(jms: Jms, charge: Mock) -> None:
    charge.side_effect = payments.NoAnswerError
    jms.send("orders", order())
    assert [parked.reason for parked in jms.in_doubt] == ["handler"]
    assert charge.call_count == 1


def test_a_declined_card_is_not_retried(jms: Jms, charge: Mock) -> None:
    jms.send("orders", order(quantity=500))
    (dead,) = jms.dead_letters
    assert dead.properties["JMS_jmsclient_error_type"] == "CardDeclinedError"
    assert charge.call_count == 1


def test_an_invalid_order_is_not_charged(jms: Jms, charge: Mock) -> None:
    jms.send("orders", order(quantity=0))
    (dead,) = jms.dead_letters
    assert "lines.0.quantity" in str(dead.properties["JMS_jmsclient_error_text"])
    charge.assert_not_called()


def test_a_requeued_dead_letter_runs_again(jms: Jms, charge: Mock) -> None:
    charge.side_effect = [payments.CardDeclinedError, None]
    jms.send("orders", order())
    jms.send("orders", jms.receive("DLQ"))
    assert len(jms.sent("invoices")) == 1
