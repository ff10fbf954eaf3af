"""A JSON number reaches a `Decimal` field with all its digits, wherever a pydantic model stands."""

from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict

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


def test_strict_model_stays_strict_with_a_long_amount():
    with pytest.raises(MessageFormatError, match="due"):
        Message(transfer("1.000000000000000001", due="86400")).get_body(StrictTransfer)
