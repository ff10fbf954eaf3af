"""JSON bodies: round trips of every type that a handler accepts, and errors that name the invalid field."""

from __future__ import annotations

import dataclasses
import json
import math
from collections.abc import Callable
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum
from random import Random
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient import Message, MessageFormatError, MessageKind
from jmsclient.message import json_text
from jmsclient.message.content import PlainContent
from jmsclient.message.json_text import json_type
from jmsclient.message.typed_bodies import converter
from tests.support.random_cases import tries
from tests.support.seeds import seeds


class Colour(Enum):
    RED = "red"


@dataclasses.dataclass
class Line:
    article: str
    price: Decimal = Decimal("1.10")
    seen: bool = dataclasses.field(default=False, init=False)


@dataclasses.dataclass
class Order:
    id: UUID
    when: datetime
    day: date
    at: time
    colour: Colour
    lines: list[Line]
    tags: frozenset[str]
    size: tuple[int, float]
    note: str | None = None
    raw: Any = None


ORDER = Order(
    id=UUID(int=7),
    when=datetime(2026, 1, 31, 10, 20, 30, tzinfo=UTC),
    day=date(2026, 2, 1),
    at=time(8, 30),
    colour=Colour.RED,
    lines=[Line("größe"), Line("cup", Decimal(7))],
    tags=frozenset({"a"}),
    size=(1, 2.5),
)


class StructOrder(msgspec.Struct, rename="camel"):
    order_id: int
    when: datetime
    line: Line | None = None
    raw: Any = None


class ModelLine(pydantic.BaseModel):
    article: str
    raw: bytes | None = None
    price: float = 1.0


class ModelOrder(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId")
    page: pydantic.AnyUrl
    when: datetime
    lines: list[ModelLine] = []


WHEN = datetime(2026, 1, 31, 10, 20, 30, tzinfo=UTC)
MODEL = ModelOrder(orderId=1, page=pydantic.AnyUrl("https://shop.example/"), when=WHEN, lines=[ModelLine(article="tea")])


@pytest.mark.parametrize("value", [ORDER, StructOrder(1, WHEN, Line("tea")), MODEL], ids=lambda value: type(value).__name__)
def test_structured_object_round_trips_as_json_text(value: Any) -> None:
    message = Message(value)
    assert message.kind is MessageKind.TEXT
    assert message.body == json.loads(message.text or "")
    convert = converter(type(value))
    assert convert is not None
    assert convert(message.text) == value


plain: st.SearchStrategy[Any] = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inside: st.lists(inside, max_size=4) | st.dictionaries(st.text(max_size=5), inside, max_size=4),
    max_leaves=10,
)


@given(st.lists(plain) | st.dictionaries(st.text(max_size=5), plain))
def test_json_values_round_trip(value: Any) -> None:
    assert Message(value).body == value


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"a": b"x"}, "field 'a' is bytes"),
        ({"a": {"b": [1, bytearray(b"x")]}}, "field 'a.b[1]' is bytes"),
        ([1, memoryview(b"x")], "field '[1]' is bytes"),
        ({"a": math.nan}, "field 'a' is NaN or infinite"),
        ([{"a": -math.inf}], "field '[0].a' is NaN or infinite"),
        ({"a": Decimal("NaN")}, "field 'a' is NaN or infinite"),
        (dataclasses.replace(ORDER, raw={"x": b"x"}), "field 'raw.x' is bytes"),
        (StructOrder(1, WHEN, raw=[b"x"]), "field 'raw[0]' is bytes"),
        (StructOrder(1, WHEN, raw=math.nan), "field 'raw' is NaN or infinite"),
        (MODEL.model_copy(update={"lines": [ModelLine(article="a", raw=b"\xff")]}), "field 'lines[0].raw' is bytes"),
        ({"order": ModelLine(article="a", price=math.nan)}, "field 'order.price' is NaN or infinite"),
        ({"a": object()}, "field 'a' holds a value of type object; expected"),
        ({"a": {UUID(int=1): 1}}, "field 'a' has a key of type UUID; expected string keys"),
        ([10**5000], "the body cannot be written as JSON"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_non_json_value_is_refused_with_field_name(body: Any, expected: str) -> None:
    with pytest.raises(MessageFormatError) as caught:
        Message(body)
    assert expected in str(caught.value)


def deeply_nested_list() -> list[Any]:
    value: list[Any] = []
    for _ in range(100_000):
        value = [value]
    return value


def circular_dict() -> dict[str, Any]:
    value: dict[str, Any] = {}
    value["a"] = value
    return value


@pytest.mark.parametrize("create_body", [deeply_nested_list, circular_dict])
def test_circular_or_deeply_nested_body_is_refused(create_body: Callable[[], Any]) -> None:
    with pytest.raises(MessageFormatError, match="nested too deeply"):
        Message(create_body())


# -- reading -------------------------------------------------------------------------------------------------------------


def received(text: str, content_type: str | None = "application/json") -> Message:
    return Message.received(PlainContent(kind=MessageKind.TEXT, body=text, content_type=content_type), delivery_count=1)


def test_each_read_of_received_body_returns_a_copy() -> None:
    message = received('{"a": [1]}')
    body = message.body
    assert isinstance(body, dict)
    body["a"].append(2)
    assert (message.body, message.text) == ({"a": [1]}, '{"a": [1]}')
    message.correlation_id = "c"  # the first write makes the message copy its content
    assert (message.body, message.text) == ({"a": [1]}, '{"a": [1]}')


def test_text_is_parsed_as_json_only_with_json_content_type() -> None:
    assert received('{"a": 1}', None).body == '{"a": 1}'
    assert (received("7").body, received(" 7").body, received("").body) == ("7", " 7", "")
    broken = received("{tea")
    with pytest.raises(MessageFormatError, match="TEXT body is not valid JSON"):
        _ = broken.body
    assert broken.text == "{tea"


@pytest.mark.parametrize("content_type", [None, "application/json"])
def test_get_body_returns_the_requested_type(content_type: str | None) -> None:
    message = received('{"a": 1}', content_type)
    assert (message.get_body(dict), message.get_body(str)) == ({"a": 1}, '{"a": 1}')
    for other in (list, bytes):
        with pytest.raises(MessageFormatError, match=f"the body is TEXT, not {other.__name__}"):
            message.get_body(other)
    assert Message({"a": b"x"}, kind=MessageKind.MAP).get_body(dict) == {"a": b"x"}


def test_cleared_body_accepts_json_or_text() -> None:
    message = received('{"a": 1}')
    message.clear_body()
    assert message.body is None
    message.body = "{tea"
    assert message.body == "{tea"
    message.body = {"b": [2]}
    assert (message.body, message.text) == ({"b": [2]}, '{"b":[2]}')


def test_unsent_json_body_can_be_changed_in_place() -> None:
    message = Message({"a": {}})
    assert isinstance(message.body, dict)
    message.body["a"]["b"] = 1
    assert (message.body, message.text, message.content.body()) == ({"a": {"b": 1}}, '{"a":{"b":1}}', '{"a":{"b":1}}')


@pytest.mark.parametrize(
    ("content_type", "expected"),
    [
        ("application/json", "application/json"),
        ("Application/JSON; charset=utf-8", "application/json"),
        ("application/cloudevents+json", "application/cloudevents+json"),
        ("text/plain", None),
        ("", None),
        ("é+json", None),
    ],
)
def test_json_content_types_are_recognised(content_type: str, expected: str | None) -> None:
    assert json_type(content_type) == expected


class Stock(pydantic.BaseModel):
    counts: dict[int | str, int]


@pytest.mark.parametrize(
    "body",
    [
        {1: "a", "1": "b"},
        {"lines": [{"-17": "a", -17: "b"}]},
        {1.5: "a", "1.5": "b"},
        {"true": "a", True: "b"},
        {"null": "a", None: "b"},
        Stock(counts={1: 2, "1": 3}),
    ],
)
def test_keys_that_json_would_merge_are_refused(body: object) -> None:
    with pytest.raises(MessageFormatError, match='such as 1 and "1"'):
        Message(body)


def test_keys_of_several_types_are_sent_if_their_names_differ() -> None:
    assert Message([{1: "a", "2": "b"}, {"1": '"1":'}], kind=MessageKind.TEXT).text == '[{"1":"a","2":"b"},{"1":"\\"1\\":"}]'


class Holder(pydantic.BaseModel):
    value: Any = None
    price: float = 0.0
    text: str = pydantic.Field("", serialization_alias="Text")


WRITABLE = (
    None,
    True,
    7,
    2**70,
    1e-7,
    0.00001,
    1e16,
    -0.0,
    "größe\x1f",
    "*" * 10,
    Decimal("1.10"),
    Colour.RED,
    ORDER.when,
    ORDER.id,
)
REFUSED = (b"", b"tea", bytearray(b"\xff"), math.nan, -math.inf, pydantic.SecretStr("key"), {1: "a", "1": "b"}, object())


def random_value(random: Random, depth: int) -> Any:
    if not depth or random.random() < 0.3:
        return random.choice(REFUSED if random.random() < 0.05 else WRITABLE)
    parts = [random_value(random, depth - 1) for _ in range(random.randrange(4))]
    price = random.choice([1.5, 1e-5, 1e22, 2.0, math.inf] if random.random() < 0.2 else [1e-7])
    hashable = frozenset(part for part in parts if isinstance(part, bytes | str))
    named = {f"field{number}": part for number, part in enumerate(parts)}
    return random.choice([parts, tuple(parts), hashable, named, dict(enumerate(parts)), Holder(value=parts, price=price)])


def has_bytes_simply(value: object) -> bool:
    if isinstance(value, dict | list | tuple | set | frozenset):
        return any(map(has_bytes_simply, value.values() if isinstance(value, dict) else value))
    return isinstance(value, bytes | bytearray | memoryview)


def text_or_refusal(value: object) -> tuple[bool, str]:
    try:
        return True, json_text.to_json(value)
    except (MessageFormatError, ValueError) as error:
        return False, repr(error)


@pytest.mark.parametrize("seed", seeds(tries(10)))
def test_model_has_the_same_text_or_refusal_as_after_a_simple_search(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(seed)
    models = [Holder(value=random_value(random, 4)) for _ in range(200)]
    results = list(map(text_or_refusal, models))
    monkeypatch.setattr(json_text, "_has_bytes", has_bytes_simply)
    assert results == list(map(text_or_refusal, models))
    assert {is_written for is_written, _ in results} == {True, False}
    for model, (is_written, text) in zip(models, results, strict=True):
        if is_written:
            assert text == json.dumps(model.model_dump(mode="json", by_alias=True), ensure_ascii=False, separators=(",", ":"))


@pytest.mark.parametrize("value", [{b"tea"}, frozenset([b"tea"])])
def test_model_with_bytes_in_a_set_is_refused(value: object) -> None:
    with pytest.raises(MessageFormatError, match="bytes"):
        json_text.to_json(Holder(value=value))


def test_model_with_an_infinite_field_is_refused() -> None:
    with pytest.raises(MessageFormatError, match="infinite"):
        json_text.to_json(Holder(price=math.inf))


def test_model_keeps_the_spelling_of_small_and_large_floats() -> None:
    assert json_text.to_json(Holder(value=[0.00001, 1e16], price=1e-7)) == '{"value":[1e-05,1e+16],"price":1e-07,"Text":""}'


@pytest.mark.parametrize("extra", [None, b"tea"])
def test_model_that_contains_itself_is_refused(extra: object) -> None:
    with pytest.raises((MessageFormatError, ValueError), match=r"contains itself|Circular reference"):
        json_text.to_json(Holder(value=[circular_dict(), extra]))
