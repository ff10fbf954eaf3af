"""The examples that promise one outside call keep that promise with a service that records late and can lose its answer."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from jmsclient import Message, Worker
from jmsclient.testing import Jms
from tests.support.docs import load_program
from tests.support.example_projects import EXAMPLES
from tests.support.late_provider import LateFiles, LateRecords, most_calls

pytestmark = pytest.mark.slow

Load = Callable[[str], ModuleType]
with_and_without_answers = pytest.mark.parametrize("loses_answers", [False, True], ids=["late", "answer lost"])


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Return a function that imports an example's module for this test, with the example's settings."""
    monkeypatch.chdir(tmp_path)

    def load(name: str) -> ModuleType:
        file = EXAMPLES / name
        for settings in file.parent.glob("*.toml"):
            monkeypatch.setenv("JMSCLIENT_CONFIG", str(settings))
        monkeypatch.setitem(sys.modules, file.stem, module := load_program(file))
        return module

    return load


def parked_reasons(jms: Jms, worker: Worker, queue: str, body: object) -> list[str]:
    jms.run(worker)
    jms.send(queue, body)
    return [parked.reason for parked in jms.in_doubt]


@with_and_without_answers
def test_shop_charges_once(jms: Jms, load: Load, loses_answers: bool) -> None:
    shop = load("shop/shop_service.py")
    shop.PAYMENTS = payments = LateFiles(loses_answers=loses_answers)
    order = ("orders", {"id": 17, "cents": 900})
    assert most_calls(jms, shop.worker, order, payments.writes, inside=[shop.charge, shop.pay], counted="pending") == 1


def test_shop_parks_a_charge_without_an_answer(jms: Jms, load: Load) -> None:
    shop = load("shop/shop_service.py")
    shop.PAYMENTS = LateFiles(loses_answers=True)
    assert parked_reasons(jms, shop.worker, "orders", {"id": 17, "cents": 900}) == ["step"]


@with_and_without_answers
def test_charge_service_charges_once(jms: Jms, load: Load, loses_answers: bool) -> None:
    service = load("request_reply/charge_service.py")
    service.results = results = LateRecords(loses_answers=loses_answers)
    request = ("payments", Message({"id": "17", "cents": 450}, reply_to="answers"))
    assert most_calls(jms, service.worker, request, results.writes, inside=[service.authorise]) == 1


def test_charge_service_parks_a_charge_without_an_answer(jms: Jms, load: Load) -> None:
    service = load("request_reply/charge_service.py")
    service.results = LateRecords(loses_answers=True)
    assert parked_reasons(jms, service.worker, "payments", {"id": "17", "cents": 450}) == ["handler"]


@with_and_without_answers
def test_ledger_service_books_once(jms: Jms, load: Load, loses_answers: bool) -> None:
    service = load("replace_java_consumer/ledger_service.py")
    service.LEDGER = ledger = LateFiles(loses_answers=loses_answers)
    order = ("orders", Message("<order/>", properties={"OrderNo": "A-1"}, reply_to="confirmations"))
    assert most_calls(jms, service.worker, order, ledger.writes, inside=[service.book]) == 1


@with_and_without_answers
def test_order_service_charges_once(jms: Jms, load: Load, loses_answers: bool) -> None:
    payments, billing, service = (load(f"orders/{name}.py") for name in ("payments", "billing", "order_service"))
    charges = []

    def charge(customer: str, amount: object) -> None:
        charges.append(customer)
        if loses_answers:
            raise payments.NoAnswerError

    payments.charge = charge
    order = ("orders", {"id": 17, "customer": "Ada", "lines": [{"article": "tea", "quantity": 2, "price": "4.50"}]})
    assert most_calls(jms, service.worker, order, charges, inside=[billing.charge]) == 1


@pytest.mark.parametrize("error", [None, TimeoutError, ConnectionResetError])
def test_welcome_mail_is_sent_once(jms: Jms, load: Load, error: type[Exception] | None) -> None:
    service = load("from_celery/welcome.py")
    mails = []

    def send_mail(address: str, text: str) -> None:
        mails.append(address)
        if error:
            raise error

    service.send_mail = send_mail
    user = ("welcome", Message({"name": "Ada", "address": "ada@example.com"}, properties={"uuid": "ada@example.com"}))
    assert most_calls(jms, service.worker, user, mails, inside=[service.welcome]) == 1
