"""A step's result is written like a body, and read back by its function's annotation."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from jmsclient import Delivery, InDoubtError, TransientError
from jmsclient.errors import IllegalStateError
from jmsclient.history.steps import Ledger, OpenQuestion, StoredStep
from jmsclient.trigger.steps.result_types import ResultType
from jmsclient.trigger.steps.rules import misfit
from tests.support.lookups import AFTER
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-87")
ID = UUID(int=7)


@dataclass
class Receipt:
    payment: UUID
    amount: Decimal


class Model(pydantic.BaseModel):
    at: datetime


class Struct(msgspec.Struct):
    amount: Decimal


class Pair(NamedTuple):
    shelf: int
    item: str


class Row(TypedDict):
    id: int


class State(Enum):
    PAID = "paid"


RECEIPT = Receipt(ID, Decimal("19.90"))


def result_of(annotation, value):
    def function():
        return value

    function.__annotations__["return"] = annotation
    return Delivery.of("").once("pay", function)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Receipt, RECEIPT),
        ("list[Receipt] | None", [RECEIPT]),
        (Receipt | None, None),
        (Model, Model(at=datetime(2030, 1, 2, tzinfo=UTC))),
        (Struct, Struct(Decimal("0.10"))),
        (Pair, Pair(4, "tea")),
        (UUID, ID),
        (Decimal, Decimal("1.10")),
        (State, State.PAID),
        (set[int], {1, 2}),
        (dict[int, str], {7: "held"}),
    ],
    ids=str,
)
def test_typed_result_is_read_back_equal(annotation, value):
    result = result_of(annotation, value)
    assert (result, type(result)) == (value, type(value))


@pytest.mark.parametrize("annotation", [str, Row, Receipt, bytes, str | UUID, complex, "Unknown", None], ids=str)
def test_plain_json_passes_under_a_wrong_or_unsupported_annotation(annotation):
    assert result_of(annotation, {"id": (1, 2)}) == {"id": [1, 2]}


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Any, RECEIPT),
        (dict[str, Any], {"amount": Decimal(1)}),
        (str, ID),
        (str | UUID, ID),
        (bytes, b"a"),
        (list[UUID], [ID] * 2000),
    ],
    ids=lambda part: str(part)[:20],
)
def test_result_that_would_change_its_type_or_is_too_large_is_not_stored(annotation, value):
    with pytest.raises(InDoubtError, match="happened, but its result cannot be stored"):
        result_of(annotation, value)


def with_receipt(payments, receipts):
    def transfer(claim) -> Receipt:
        return payments.transfer(claim)

    def pay(claim: str, delivery: Delivery):
        receipts.append(delivery.once("pay", transfer, claim))
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", "sent")

    return pay


def test_retry_gets_the_typed_result(payments):
    payments.script, receipts = [RECEIPT], []
    payments.send()
    with payments.worker(with_receipt(payments, receipts)):
        payments.letters()
    assert (receipts, payments.calls) == ([RECEIPT, RECEIPT], ["17"])


def test_result_from_a_person_is_checked_by_the_worker(payments):
    payments.script, receipts = [TimeoutError()], []
    payments.send()
    with payments.worker(with_receipt(payments, receipts)):
        payments.parked()
        payments.decide(done=True, result={"payment": str(ID)})
        wait_until(lambda: "field 'amount' of Receipt is missing" in (payments.note() or "") and payments.history.in_doubt())
        payments.decide(done=True, result={"payment": str(ID), "amount": "19.90"})
        payments.letters()
    assert (receipts, payments.calls) == ([RECEIPT], ["17"])


class Euros(pydantic.BaseModel):
    amount: int


class Cents(pydantic.BaseModel):
    amount: int


def test_result_that_would_be_read_back_as_another_class_is_not_stored():
    result_type = ResultType(Euros | Cents)
    assert result_type.write(Euros(amount=9)) == {"amount": 9}
    with pytest.raises(ValueError, match="Cents could be read as"):
        result_type.write(Cents(amount=950))


@pytest.mark.parametrize("hint", [Any, dict[int | str, str]])
def test_result_with_keys_that_json_would_merge_is_not_stored(hint):
    with pytest.raises(ValueError, match='such as 1 and "1"'):
        ResultType(hint).write({1: "a", "1": "b"})


@pytest.mark.parametrize(
    ("hint", "value"),
    [(float, 1200), (float, 2**53 + 1), (float | None, 3), (list[float], [1, 2.0]), (dict[str, float], {"a": 1, "b": 1.0})],
)
def test_integer_under_float_stays_an_integer(hint, value):
    result_type = ResultType(hint)
    assert repr(result_type.read(result_type.write(value))) == repr(value)


def reject(payments, result=17):
    attempt = payments.history.get("pay", "17").attempt
    payments.decide(done=True, result=result)
    wait_until(lambda: any(parked.attempt > attempt for parked in payments.history.in_doubt()))


def test_rejected_result_restores_both_answers_and_waits_for_a_person(bank):
    with bank.worker(bank.handler()):
        bank.parked()
        reject(bank)
        reject(bank, [])
        assert (bank.note().count("The expected type is str"), bank.note().endswith("it ended with TimeoutError")) == (1, True)
        assert (bank.rerun(), bank.due_in(), bank.questions) == (False, None, [])
        bank.decide(done=False)
        assert bank.letters() == ["paid 17"]


def test_rejected_result_does_not_allow_repeating_a_function_that_has_returned(payments):
    payments.script = [object()]
    payments.send()
    with payments.worker(payments.handler()):
        payments.parked()
        reject(payments)
        with pytest.raises(IllegalStateError, match="has returned"):
            payments.decide(done=False)


def test_rejected_result_keeps_the_wait_after_a_repeated_call(bank):
    bank.script = [TimeoutError(), TimeoutError()]
    with bank.worker(bank.handler()):
        bank.parked()
        bank.rerun()
        bank.rerun(waited=AFTER)
        reject(bank)
        with pytest.raises(IllegalStateError, match="can arrive for another"):
            bank.decide(done=False)


@pytest.mark.parametrize(
    ("hint", "name"), [(str, "str"), (list[Euros] | None, "list[Euros] | None"), (dict[str, UUID], "dict[str, UUID]")]
)
def test_type_is_named_without_its_modules(hint, name):
    assert ResultType(hint).name == name


def answered(result, question=None):
    return StoredStep("done", 5.0, result, needs_result=True, decided_by="ada", question=question)


@pytest.mark.parametrize(
    ("question", "state"),
    [(OpenQuestion(False, None), "doubted"), (OpenQuestion(True, None), "unstored"), (None, "unstored")],
    ids=["timed out", "has returned", "answer of an earlier release"],
)
def test_rejection_doubts_a_step_only_if_its_function_has_not_returned(question, state):
    step = answered(17, question)
    assert misfit(Ledger().with_step("pay", step), "pay", step, "rejected").steps["pay"].state == state


def test_rejection_leaves_a_later_answer_alone():
    assert misfit(Ledger().with_step("pay", answered("ch_17")), "pay", answered(17), "rejected") is None
