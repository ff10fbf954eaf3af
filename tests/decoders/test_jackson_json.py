"""`jackson` reads Jackson's names, numbers and dates into each kind of class."""

from dataclasses import make_dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

from jmsclient import Message, MessageFormatError
from jmsclient.decoders import jackson

MODELS = {
    "dataclass": lambda hint: make_dataclass("Bean", [("the_value", hint)]),
    "pydantic": lambda hint: pydantic.create_model("Bean", the_value=(hint, ...)),
    "aliases": lambda hint: pydantic.create_model("Bean", __config__={"alias_generator": to_camel}, the_value=(hint, ...)),
    "msgspec": lambda hint: msgspec.defstruct("Bean", [("the_value", hint)], rename="camel"),
}


@pytest.mark.parametrize("kind", MODELS)
@pytest.mark.parametrize(
    ("hint", "text", "expected"),
    [
        (Decimal, "12345678901234567.10", Decimal("12345678901234567.10")),
        (float, "0.1", 0.1),
        (date, '"2027-03-01"', date(2027, 3, 1)),
        (date | None, "null", None),
        (list[date] | None, "[[2027,3,1]]", [date(2027, 3, 1)]),
        (dict[str, date], '{"dueOn":[2027,3,1]}', {"dueOn": date(2027, 3, 1)}),
        (list[int], "[2027,3,1]", [2027, 3, 1]),
        (time, "[9,30,1,5000]", time(9, 30, 1, 5)),
        (datetime, "[2027,3,1,9,30]", datetime.fromisoformat("2027-03-01T09:30")),
        (datetime, "[2027,3,1,9,30,0,123456789]", datetime.fromisoformat("2027-03-01T09:30:00.123456")),
        (datetime, "5097600000", datetime(1970, 3, 1, tzinfo=UTC)),
        (datetime, "5097600.000001000", datetime(1970, 3, 1, 0, 0, 0, 1, tzinfo=UTC)),
    ],
)
def test_value_is_read_exactly(kind, hint, text, expected):
    model, body = MODELS[kind](hint), f'{{"theValue":{text}}}'
    assert jackson(model)(Message(body)).the_value == expected
    assert jackson(list[model])(Message(f"[{body}]".encode()))[0].the_value == expected


@pytest.mark.parametrize("kind", MODELS)
@pytest.mark.parametrize("text", ['"secret"', "[2027,13,1]", "[]", '["secret"]'])
def test_invalid_date_is_reported_by_its_field_and_without_its_value(kind, text):
    with pytest.raises(MessageFormatError, match=r"the_value|theValue") as raised:
        jackson(MODELS[kind](date))(Message(f'{{"theValue":{text}}}'))
    assert "secret" not in str(raised.value)
