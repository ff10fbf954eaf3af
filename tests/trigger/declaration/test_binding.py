"""Tests the conversion of message bodies to a handler's annotated parameter type.

An invalid body is dead-lettered with the name of the invalid field. The error never contains a value from the body, because errors
are written to logs and message properties (TR-45).
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, Literal, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from jmsclient import Delivery, Message, MessageKind, Worker
from jmsclient.errors import ConfigurationError, MessageFormatError
from jmsclient.history import HistoryTransaction
from jmsclient.testing import ScriptedBackend, TestBroker
from jmsclient.trigger.declaration.binding import BatchCall, SetCall, bind, bind_handler
from tests.support.waiting import wait_until

Q = "queue:///orders"
SECRET = "4711-secret"


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Line:
    article: str
    price: float
    colour: Colour = Colour.RED


@dataclasses.dataclass(frozen=True, kw_only=True, slots=True)
class Order:
    id: int
    lines: list[Line] = dataclasses.field(default_factory=list)
    note: str | None = None
    kind: Literal["sale", "return"] = "sale"
    tags: dict[str, int] = dataclasses.field(default_factory=dict)
    replaces: Order | None = None
    anything: Any = None
    total: float = dataclasses.field(init=False, default=0.0)

    def __post_init__(self) -> None:
        if self.id < 0:
            raise ValueError("an id is never negative")


class StructLine(msgspec.Struct):
    article: str


class StructOrder(msgspec.Struct):
    id: int
    lines: list[StructLine] = []


class ModelLine(pydantic.BaseModel):
    article: str


class ModelOrder(pydantic.BaseModel):
    id: int
    lines: list[ModelLine] = []


def converter_for(annotation: Any) -> Callable[[Any], Any]:
    """Return a function that converts a body for a handler parameter with this annotation. A dict is sent as a MAP message."""

    def handler(body: Any) -> Any:
        return body

    handler.__annotations__["body"] = annotation
    call = bind(handler)
    kinds = {dict: MessageKind.MAP}
    return lambda body: call(Message(body, kind=kinds.get(type(body))), Delivery.__new__(Delivery))


def test_str_bytes_and_dict_bodies_are_passed_to_handler() -> None:
    assert converter_for(str)("é") == "é"
    assert converter_for(bytes)(b"\0") == b"\0"
    assert converter_for(bytes)("é") == "é".encode()
    assert converter_for(dict)({"a": 1}) == {"a": 1}
    assert converter_for(dict)('{"a": [1]}') == {"a": [1]}
    assert converter_for(dict)(b'{"a": null}') == {"a": None}
    assert converter_for(dict[str, int])({"a": 1}) == {"a": 1}


ORDER = {
    "id": 1,
    "lines": [{"article": "tea", "price": 2}, {"article": "cup", "price": 7.5, "colour": "blue"}],
    "note": None,
    "kind": "return",
    "tags": {"urgent": 1},
    "replaces": {"id": 2, "note": "wrong"},
    "anything": [1, {"x": None}],
}


def test_dataclass_is_built_from_nested_json() -> None:
    order = converter_for(Order)(json.dumps(ORDER))
    assert order == Order(
        id=1,
        lines=[Line("tea", 2.0), Line("cup", 7.5, Colour.BLUE)],
        kind="return",
        tags={"urgent": 1},
        replaces=Order(id=2, note="wrong"),
        anything=[1, {"x": None}],
    )
    assert type(order.lines[0].price) is float
    assert converter_for(Order)({"id": 3}) == Order(id=3)  # a MAP message


@dataclasses.dataclass
class Bill:
    """A dataclass whose field types are represented as strings in JSON."""

    id: UUID
    when: datetime
    day: date | None = None
    at: time = time(12)
    amount: Decimal = Decimal(0)


BILL = {"id": "12345678-1234-5678-1234-567812345678", "when": "2026-01-31T10:20:30+01:00"}


def test_dates_times_decimals_and_uuids_are_read_from_text() -> None:
    bill = converter_for(Bill)(json.dumps({**BILL, "day": "2026-02-01", "at": "08:30", "amount": "1.10"}))
    when = datetime(2026, 1, 31, 10, 20, 30, tzinfo=timezone(timedelta(hours=1)))
    assert bill == Bill(UUID(BILL["id"]), when, date(2026, 2, 1), time(8, 30), Decimal("1.10"))
    assert converter_for(Bill)({**BILL, "amount": 7}).amount == Decimal(7)  # a MAP message


class Place(TypedDict):
    x: int
    name: NotRequired[str]
    inside: NotRequired[Place]


@dataclasses.dataclass
class Route:
    places: tuple[Place, ...] = ()
    size: tuple[int, float] | None = None
    tags: set[str] = dataclasses.field(default_factory=set)
    days: frozenset[date] = frozenset()
    rest: tuple = ()  # type: ignore[type-arg]  # the element type is deliberately omitted


def test_tuples_sets_and_typed_dicts_are_read_from_json() -> None:
    """JSON has only arrays and objects, so these fields need a conversion."""
    text = {"places": [{"x": 1, "inside": {"x": 2, "name": "b"}}], "size": [1, 2], "tags": ["a", "a"], "days": ["2026-02-01"]}
    assert converter_for(Route)(json.dumps({**text, "rest": [1, "x"]})) == Route(
        ({"x": 1, "inside": {"x": 2, "name": "b"}},), (1, 2.0), {"a"}, frozenset({date(2026, 2, 1)}), (1, "x")
    )


@pytest.mark.parametrize("kind", [StructOrder, ModelOrder])
def test_msgspec_struct_and_pydantic_model_are_built_from_body(kind: Any) -> None:
    order = converter_for(kind)('{"id": 1, "lines": [{"article": "tea"}]}')
    assert type(order) is kind
    assert (order.id, order.lines[0].article) == (1, "tea")
    assert converter_for(kind)({"id": 1}).lines == []


@pytest.mark.parametrize(
    ("annotation", "body", "expected_text"),
    [
        (str, b"\xff", "the text of this message is not utf-8"),
        (bytes, {"a": 1}, "the body is a dict; expected bytes"),
        (str, None, "the body is a None; expected str"),
        (dict, SECRET, "the body is not a JSON object"),
        (dict, f'["{SECRET}"]', "the body is a JSON list; expected an object"),
        (dict, "null", "the body is a JSON null; expected an object"),
        pytest.param(Order, "[" * 100_000, "the body is not a JSON object: ", id="nested too deeply"),
        (Bill, {**BILL, "id": SECRET}, "field 'id' of Bill is not a valid UUID"),
        (Bill, {**BILL, "when": SECRET}, "field 'when' of Bill is not a valid datetime"),
        (Bill, {**BILL, "when": 1767225600}, "field 'when' of Bill is an int, expected datetime as text"),
        (Bill, {**BILL, "day": SECRET}, "field 'day' of Bill is a str, expected date or None"),
        (Bill, {**BILL, "at": SECRET}, "field 'at' of Bill is not a valid time"),
        (Bill, {**BILL, "amount": SECRET}, "field 'amount' of Bill is not a valid Decimal"),
        (Bill, {**BILL, "amount": True}, "field 'amount' of Bill is a bool, expected Decimal as text"),
        (dict[str, int], {"a": SECRET}, "field 'a' is a str, expected int"),
        (Order, SECRET.encode(), "the body is not a JSON object"),
        (Order, {}, "field 'id' of Order is missing"),
        (Order, {"id": SECRET}, "field 'id' of Order is a str, expected int"),
        (Order, {"id": True}, "field 'id' of Order is a bool, expected int"),
        (Order, {"id": None}, "field 'id' of Order is a None, expected int"),
        (Order, {"id": 1, "total": 3.0}, "field 'total' of Order is not defined in Order"),
        (Order, '{"id": 1, "lines": {}}', "field 'lines' of Order is a dict, expected list"),
        (Order, '{"id": 1, "lines": [{"article": "a", "price": 1}, 2]}', "field 'lines[1]' of Order is an int, expected Line"),
        (
            Order,
            f'{{"id": 1, "lines": [{{"article": "a", "price": "{SECRET}"}}]}}',
            "field 'lines[0].price' of Order is a str, expected float",
        ),
        (Order, '{"id": 1, "lines": [{"price": 1}]}', "field 'lines[0].article' of Order is missing"),
        (
            Order,
            f'{{"id": 1, "lines": [{{"article": "a", "price": 1, "colour": "{SECRET}"}}]}}',
            "field 'lines[0].colour' of Order is not a valid Colour",
        ),
        (Order, {"id": 1, "note": 2}, "field 'note' of Order is an int, expected str or None"),
        (Order, {"id": 1, "kind": SECRET}, "field 'kind' of Order is not one of 'sale', 'return'"),
        (Order, f'{{"id": 1, "tags": {{"x": "{SECRET}"}}}}', "field 'tags.x' of Order is a str, expected int"),
        (Order, '{"id": 1, "replaces": {"id": "2"}}', "field 'replaces.id' of Order is a str, expected int"),
        (Order, '{"id": 1, "replaces": {"id": -2}}', "field 'replaces' of Order is not a valid Order: an id is never negative"),
        (Order, {"id": -1}, "the body is not a valid Order: an id is never negative"),
        (Route, json.dumps({"places": [{}]}), "field 'places[0].x' of Route is missing"),
        (Route, json.dumps({"places": [{"x": 1, "y": 2}]}), "field 'places[0].y' of Route is not defined in Place"),
        (
            Route,
            json.dumps({"places": [{"x": 1, "inside": {"x": SECRET}}]}),
            "field 'places[0].inside.x' of Route is a str, expected int",
        ),
        (Route, json.dumps({"places": [3]}), "field 'places[0]' of Route is an int, expected Place"),
        (Route, json.dumps({"tags": SECRET}), "field 'tags' of Route is a str, expected list"),
        (Route, json.dumps({"tags": [1]}), "field 'tags[0]' of Route is an int, expected str"),
        (Route, json.dumps({"size": [1]}), "field 'size' of Route is a list, expected tuple or None"),
        (Route, json.dumps({"rest": {}}), "field 'rest' of Route is a dict, expected list"),
        (StructOrder, f'{{"id": "{SECRET}"}}', "the body is invalid: Expected `int`, got `str` - at `$.id`"),
        (StructOrder, "{}", "missing required field `id`"),
        (StructOrder, '{"id": 1, "lines": [{}]}', "$.lines[0]"),
        (ModelOrder, f'{{"id": "{SECRET}"}}', "the body is invalid: field 'id': Input should be a valid integer"),
        (ModelOrder, "{}", "field 'id': Field required"),
        (ModelOrder, f'{{"id": 1, "lines": [{{"article": ["{SECRET}"]}}]}}', "field 'lines.0.article'"),
    ],
)
def test_invalid_body_error_names_field_but_not_value(annotation: Any, body: Any, expected_text: str) -> None:
    with pytest.raises(MessageFormatError) as caught:
        converter_for(annotation)(body)
    assert expected_text in str(caught.value)
    assert SECRET not in str(caught.value)


@dataclasses.dataclass
class Unresolved:
    field: Missing  # type: ignore[name-defined]  # noqa: F821  # the name is deliberately undefined


@pytest.mark.parametrize("annotation", [int, list[str], object, Order | int, set, Unresolved])
def test_unsupported_annotation_is_rejected_at_declaration(annotation: Any) -> None:
    with pytest.raises(ConfigurationError, match="annotat"):
        converter_for(annotation)


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize("kind", [Order, StructOrder, ModelOrder])
@pytest.mark.parametrize("is_async", [False, True])
def test_invalid_body_is_dead_lettered_and_trigger_continues(kind: Any, is_async: bool) -> None:
    booked: list[int] = []
    worker = Worker(history="memory:")

    def book(order: Any, delivery: Delivery) -> None:
        booked.append(order.id)

    async def book_async(order: Any, delivery: Delivery) -> None:
        booked.append(order.id)

    handler = book_async if is_async else book
    handler.__annotations__["order"] = kind
    worker.trigger(Q, retry=5)(handler)  # a conversion error is not retried
    with TestBroker(worker) as broker:
        broker.send(Q, '{"id": "x"}')
        broker.send(Q, '{"id": 2}')
        broker.send(Q, b"\xff\xfe")
        broker.send(Q, {"id": 3})
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 4)
        dead = broker.messages("queue:///DLQ")
        assert (worker.triggers[Q].counters["failed"], worker.triggers[Q].counters["retrying"]) == (2, 0)
    assert booked == [2, 3]
    assert [letter.body for letter in dead] == ['{"id": "x"}', b"\xff\xfe"]
    assert [letter.properties["JMS_jmsclient_error_type"] for letter in dead] == ["MessageFormatError"] * 2
    assert "id" in str(dead[0].properties["JMS_jmsclient_error_text"])


def test_body_is_not_decoded_if_the_handler_has_no_body_parameter(backend: ScriptedBackend) -> None:
    """An undecodable body causes no error if the handler does not take the body."""
    calls: list[int] = []
    worker = Worker(backend.url)

    @worker.trigger(Q)
    def count(delivery: Delivery) -> None:
        calls.append(delivery.delivery_count)

    with worker:
        backend.deliver(Q, [b"\xff", "text"])
        wait_until(lambda: calls == [1, 1])


@pytest.mark.parametrize("kind", [BatchCall, SetCall])
def test_batch_and_join_handlers_take_no_list_of_history_transactions(kind):
    def handle(transaction: list[HistoryTransaction]): ...

    with pytest.raises(ConfigurationError) as refused:
        kind(handle)
    assert "HistoryTransaction" not in str(refused.value).partition("list[…] of ")[2]
    assert "HistoryTransaction, or list[…] of" in str(refused.value)


@pytest.mark.parametrize(
    ("annotation", "batch", "advice"),
    [
        (list[dict], 1, r"list\[dict\]: set batch="),
        (dict, 10, r"write list\[dict\]"),
        (complex, 1, "no dependency injection"),
        (list[complex], 10, r"expected HistoryTransaction, or list\[…\] of Message"),
    ],
)
def test_unsuitable_annotation_gets_the_likely_remedy(annotation: Any, batch: int, advice: str) -> None:
    def handle(value):
        pass

    handle.__annotations__["value"] = annotation
    with pytest.raises(ConfigurationError, match=advice):
        bind_handler(handle, batch=batch, join=None, transacted=False)
