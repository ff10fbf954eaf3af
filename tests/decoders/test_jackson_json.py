"""`jackson` reads Jackson's names, numbers and dates into each kind of class."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, TypeVar

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

from jmsclient import Message, MessageFormatError
from jmsclient.decoders import jackson
from jmsclient.message.json_text import MAX_JSON_CONTAINERS

T = TypeVar("T")
MARCH = datetime(1970, 3, 1, tzinfo=UTC)


@dataclass
class Page(Generic[T]):
    page_items: list[T]


MODELS = {
    "dataclass": lambda hint: make_dataclass("Bean", [("the_value", hint)]),
    "pydantic": lambda hint: pydantic.create_model("Bean", the_value=(hint, ...)),
    "aliases": lambda hint: pydantic.create_model("Bean", __config__={"alias_generator": to_camel}, the_value=(hint, ...)),
    "input alias": lambda hint: pydantic.create_model("Bean", the_value=(hint, pydantic.Field(None, validation_alias="theValue"))),
    "msgspec": lambda hint: msgspec.defstruct("Bean", [("the_value", hint)], rename="camel"),
}


@pytest.mark.parametrize("kind", MODELS)
@pytest.mark.parametrize(
    ("hint", "text", "expected"),
    [
        (Decimal, "12345678901234567.10", Decimal("12345678901234567.10")),
        (float, "0.1", 0.1),
        (int | float, "0.1", 0.1),
        (Any, "0.1", Decimal("0.1")),
        (float, '"-Infinity"', float("-inf")),
        (bytes, '"AQL//g=="', b"\x01\x02\xff\xfe"),
        (timedelta, "90.500000000", timedelta(seconds=90.5)),
        (timedelta, "90500", timedelta(seconds=90.5)),
        (timedelta, '"PT0S"', timedelta(0)),
        (timedelta, '"PT1H30M"', timedelta(minutes=90)),
        (timedelta, '"PT8760H0.000001999S"', timedelta(days=365, microseconds=1)),
        (timedelta, '"PT23H59M59.999999999S"', timedelta(days=1, microseconds=-1)),
        (timedelta, '"PT-1H-30M-0.5S"', -timedelta(minutes=90, seconds=0.5)),
        (timedelta, '"PT-0.000001999S"', timedelta(microseconds=-1)),
        (timedelta, '"-P2DT-6H"', timedelta(hours=-42)),
        (timedelta | None, '"P-3D"', timedelta(days=-3)),
        (dict[timedelta, int], '{"PT-1H":1}', {timedelta(hours=-1): 1}),
        (dict[time, int], '{"23:59:59.999999999":1}', {time.max: 1}),
        (time, '"23:59:59.999999999"', time.max),
        (time, '"23:59:59.9999999Z"', time.max.replace(tzinfo=UTC)),
        (datetime, '"2026-01-31T23:59:59.999999999"', datetime.combine(date(2026, 1, 31), time.max)),
        (datetime, '"2026-01-31T23:59:59.999999999+01:00"', datetime.fromisoformat("2026-01-31T23:59:59.999999+01:00")),
        (str, '"0.123456789"', "0.123456789"),
        (date, "5097600000", date(1970, 3, 1)),
        (tuple[datetime, float], "[5097600000,0.1]", (MARCH, 0.1)),
        (Page[datetime], '{"pageItems":[5097600000]}', Page([MARCH])),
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
@pytest.mark.parametrize("text", ['"secret"', "[2027,13,1]", "[]", "5094000000", '["secret"]'])
def test_invalid_date_is_reported_by_its_field_and_without_its_value(kind, text):
    with pytest.raises(MessageFormatError, match=r"the_value|theValue") as raised:
        jackson(MODELS[kind](date))(Message(f'{{"theValue":{text}}}'))
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("hint", "text", "expected"),
    [
        (pydantic.AwareDatetime, "5097600000", MARCH),
        (pydantic.PastDate, "[1970,3,1]", MARCH.date()),
        (dict[str, Annotated[date, {}]], '{"a":[1970,3,1]}', {"a": MARCH.date()}),
        (datetime | str, "5097600000", MARCH),
        (datetime | date, "[1970,3,1]", MARCH.date()),
        (pydantic.Base64Bytes, '"WVdKag=="', b"YWJj"),
        (pydantic.Base64Bytes | None, '"WVdKag=="', b"YWJj"),
        (pydantic.RootModel[list[datetime]], "[5097600000]", pydantic.RootModel[list[datetime]]([MARCH])),
    ],
)
def test_pydantic_type_is_read_exactly(hint, text, expected):
    assert jackson(MODELS["pydantic"](hint))(Message(f'{{"theValue":{text}}}')).the_value == expected


TAGGED = {
    "dataclass": lambda tag, hint: make_dataclass(tag, [("type", Literal[tag]), ("paid_at", hint, None)]),
    "pydantic": lambda tag, hint: pydantic.create_model(tag, type=(Literal[tag], ...), paid_at=(hint, None)),
    "msgspec": lambda tag, hint: msgspec.defstruct(tag, [("paid_at", hint, None)], tag=True),
}


@pytest.mark.parametrize("kind", TAGGED)
def test_member_of_a_union_keeps_its_fields(kind):
    model = MODELS[kind](list[TAGGED[kind]("Card", int) | TAGGED[kind]("Bank", datetime)])
    body = '{"theValue":[{"type":"Bank","paidAt":5097600000},{"type":"Card","paidAt":7}]}'
    assert [payment.paid_at for payment in jackson(model)(Message(body)).the_value] == [MARCH, 7]


def test_names_that_differ_only_in_case_stay_apart():
    model = make_dataclass("User", [("user_name", str, ""), ("username", str, "")])
    assert jackson(model)(Message('{"username":"b","userName":"a"}')) == model("a", "b")


def test_bytes_are_read_in_their_charset():
    message = Message('{"theValue":"Grüße"}'.encode("latin-1"), content_type="application/json; charset=ISO-8859-1")
    assert jackson(MODELS["dataclass"](str))(message).the_value == "Grüße"


def test_size_limit_of_json_applies():
    with pytest.raises(MessageFormatError, match="objects and arrays"):
        jackson(list[Any])(Message(f"[{'[],' * MAX_JSON_CONTAINERS}[]]"))


class Order(pydantic.BaseModel):
    order_lines: "list[Line]"


@pydantic.dataclasses.dataclass
class Line:
    paid: datetime | None = pydantic.Field(None, alias="paidAt")


def test_class_that_is_defined_after_its_model_is_translated():
    assert jackson(Order)(Message('{"orderLines":[{"paidAt":5097600000}]}')).order_lines[0].paid == MARCH


@pytest.mark.parametrize("kind", MODELS)
@pytest.mark.parametrize("text", ["P", "PT1X", "PT2562047788015215H30M7.999999999S"])
def test_invalid_or_oversized_duration_is_refused(kind, text):
    with pytest.raises(MessageFormatError, match=r"the_value|theValue"):
        jackson(MODELS[kind](timedelta))(Message(f'{{"theValue":"{text}"}}'))
