"""Strict models, unions and decimal numbers as handler parameters."""

import gzip
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from jmsclient import Message, MessageKind, Worker
from jmsclient.testing import Jms


class Placed(pydantic.BaseModel, strict=True):
    kind: Literal["placed"] = "placed"
    due: date


class Paid(pydantic.BaseModel, strict=True):
    kind: Literal["paid"] = "paid"
    total: Decimal


class Refund(msgspec.Struct):
    amount: Decimal


@dataclass
class Price:
    net: Decimal
    extra: Any = None


DUE, PLACED = '{"due": "2030-01-01"}', Placed(due=date(2030, 1, 1))
DIGITS = "12345678901234567890.10"


def handled(hint, body):
    worker, received = Worker(history="memory:"), []

    @worker.trigger("q")
    def handle(value: hint):
        received.append(value)

    with Jms() as jms:
        jms.send("q", body)
        jms.run(worker)
        dead = jms.dead_letters  # waits for the worker
        return received[0] if received else dead[0].properties["JMS_jmsclient_error_text"]


@pytest.mark.parametrize(
    ("hint", "body", "expected"),
    [
        (Placed, PLACED, PLACED),
        (Placed, DUE.encode("utf-8-sig"), PLACED),
        (Placed, Message(gzip.compress(DUE.encode()), content_encoding="gzip"), PLACED),
        (Placed, Message({"due": "2030-01-01"}, kind=MessageKind.MAP), PLACED),
        (Placed | Paid, '{"total": 19.99}', Paid(total=Decimal("19.99"))),
        (Annotated[Paid | Placed, pydantic.Field(discriminator="kind")], PLACED, PLACED),
        (Price | Refund, f'{{"amount": {DIGITS}}}', Refund(Decimal(DIGITS))),
        (Refund | Price, f'{{"net": {DIGITS}}}', Price(Decimal(DIGITS))),
        (Price, Message({"net": 0.1}, kind=MessageKind.MAP), Price(Decimal("0.1"))),
        (Price | None, "null", None),
        (Price | str, "hello", "hello"),
    ],
)
@pytest.mark.slow_except(3)
def test_valid_body_is_converted_to_annotated_type(hint, body, expected):
    assert handled(hint, body) == expected


@pytest.mark.parametrize("hint", [Placed, Placed | Paid, Price | Refund, Price | None])
@pytest.mark.parametrize("body", ['{"due": "hush"}', '{"net": NaN}'])
@pytest.mark.slow_except(2)
def test_error_for_an_invalid_body_names_the_field_but_not_its_value(hint, body):
    text = handled(hint, body)
    assert "field" in text
    assert "hush" not in text


def test_floats_next_to_decimal_field_stay_floats():
    assert type(handled(Price, '{"net": 1.5, "extra": {"a": [2.5]}}').extra["a"][0]) is float
