"""A JSON number reaches a `Decimal` field with all its digits, wherever a pydantic model stands."""

from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from typing import NamedTuple

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, create_model

from jmsclient import Message, MessageFormatError

each_amount = pytest.mark.parametrize("amount", ["19.99", "1.000000000000000001", "123456789.123456789", "1234567890123456789e-2"])


class Transfer(BaseModel):
    amount: Decimal
    rate: float
    due: date


class StrictTransfer(Transfer):
    model_config = ConfigDict(strict=True)


class Note(BaseModel):
    text: str


def transfer(amount, due='"2027-03-01"'):
    return f'{{"amount": {amount}, "rate": 0.10000000000000001, "due": {due}}}'


@each_amount
@pytest.mark.parametrize("hint", [Transfer, StrictTransfer, Note | Transfer, Transfer | None])
@pytest.mark.parametrize("encode", [str, str.encode])
def test_model_gets_the_exact_amount(amount, hint, encode):
    body = Message(encode(transfer(amount))).get_body(hint)
    assert (body.amount, body.rate, body.due) == (Decimal(amount), 0.1, date(2027, 3, 1))


@each_amount
@pytest.mark.parametrize("inner", [Transfer, StrictTransfer])
@pytest.mark.parametrize("define", [make_dataclass, msgspec.defstruct])
def test_nested_model_gets_the_exact_amount(amount, inner, define):
    outer = define("Outer", [("transfers", list[inner])])
    assert Message(f'{{"transfers": [{transfer(amount)}]}}').get_body(outer).transfers[0].amount == Decimal(amount)


@pytest.mark.parametrize("amount", ["1.000000000000000001", "12345678901234567.89"])
def test_long_amount_does_not_pass_for_an_int(amount):
    hint = create_model("Payment", amount=(int | Decimal, ...), rate=(float, ...))
    body = Message(f'{{"amount": {amount}, "rate": {amount}}}').get_body(hint)
    assert (body.amount, body.rate) == (Decimal(amount), float(amount))


def test_named_tuple_in_a_model_gets_the_exact_amount():
    class Price(NamedTuple):
        amount: Decimal

    body = Message('{"price": [1.000000000000000001]}').get_body(create_model("Offer", price=(Price, ...)))
    assert body.price.amount == Decimal("1.000000000000000001")


def test_long_text_of_digits_does_not_change_how_other_fields_are_read():
    hint = create_model("Payment", amount=(Decimal, ...), card=(str, ...), due=(date | str, ...))
    body = Message('{"amount": 1.5, "card": "4111111111111111", "due": "2027-03-01"}').get_body(hint)
    assert body.due == date(2027, 3, 1)


def test_strict_model_stays_strict_with_a_long_amount():
    with pytest.raises(MessageFormatError, match="due"):
        Message(transfer("1.000000000000000001", due="86400")).get_body(StrictTransfer)
