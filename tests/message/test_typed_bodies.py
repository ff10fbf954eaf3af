"""A handler's parameter and `Message.get_body` accept the same body types."""

import gzip
import json
import typing
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, NotRequired, TypedDict

import msgspec
import pydantic
import pytest
import typing_extensions

from jmsclient import ConfigurationError, Delivery, Message, MessageFormatError, Worker, connect
from jmsclient.message.text_codec import decode_text


class Order(TypedDict):
    id: int
    note: NotRequired[str]


class BackportedOrder(typing_extensions.TypedDict):
    id: int


@dataclass
class Quote:
    price: Decimal


class QuoteModel(pydantic.BaseModel):
    price: Decimal


class QuoteStruct(msgspec.Struct):
    price: Decimal


@pytest.mark.parametrize("order_type", [Order, BackportedOrder])
def test_handler_takes_a_typed_dict_and_invalid_bodies_are_dead_lettered(jms, order_type):
    worker, seen = Worker(), []

    @worker.trigger("orders")
    def book(order: order_type):
        seen.append(order)

    jms.run(worker)
    jms.send("orders", {"id": 7})
    jms.send("orders", {"id": "seven"})
    assert [message.body for message in jms.dead_letters] == [{"id": "seven"}]
    assert seen == [{"id": 7}]


@pytest.mark.parametrize("quote_type", [Quote, QuoteModel, QuoteStruct])
def test_reply_arrives_as_the_type_that_the_handler_sent(jms, quote_type):
    worker = Worker()

    @worker.trigger("quotes")
    def quote(order: Order, delivery: Delivery):
        delivery.reply(quote_type(price=Decimal("1.10")))

    jms.run(worker)
    with connect(jms.url) as connection:
        assert connection.request("quotes", Order(id=7)).get_body(quote_type) == quote_type(price=Decimal("1.10"))


def test_get_body_names_the_invalid_field():
    with pytest.raises(MessageFormatError, match="field 'id' of Order is missing"):
        Message({"note": "x"}).get_body(Order)


def test_get_body_says_how_to_read_a_list_of_models():
    with pytest.raises(TypeError, match=r"use get_body\(list\)"):
        Message("[{}]").get_body(list[Order])


def test_bare_typing_containers_accept_any_values():
    basket = TypedDict("basket", {"lines": typing.List, "tags": typing.Dict})  # noqa: UP006, UP013
    body = {"lines": [1, "a"], "tags": {"a": 1}}
    assert Message(body).get_body(basket) == body
    assert Message(body).get_body(typing.Dict) == body  # noqa: UP006


def test_typed_dict_with_an_unresolvable_annotation_is_refused():
    class Broken(TypedDict):
        line: "Missing"  # noqa: F821

    with pytest.raises(ConfigurationError, match="Broken: its annotations cannot be resolved"):
        Message({}).get_body(Broken)


@pytest.mark.parametrize("value", [{"name": "Zoë"}, ["Zoë"]])
@pytest.mark.parametrize(
    ("encode", "headers"),
    [
        (str.encode, {}),
        (lambda text: text.encode("utf-8-sig"), {}),
        (lambda text: text.encode("utf-16"), {}),
        (lambda text: text.encode("latin-1"), {"content_type": "text/plain; charset=iso-8859-1"}),
        (lambda text: gzip.compress(text.encode()), {"content_encoding": "gzip"}),
    ],
)
def test_json_in_bytes_is_read_as_dict_or_list(value, encode, headers):
    message = Message(encode(json.dumps(value, ensure_ascii=False)), **headers)
    assert message.get_body(type(value)) == value
    with connect("embedded:") as connection:
        connection.send("orders", message)
        assert connection.create_session().create_consumer("orders").receive_body(type(value), 30) == value


@pytest.mark.parametrize(
    ("body", "kind"), [(b"[1]", dict), (b"{}", list), (b"7", dict), (b"{", dict), (b"\xff", list), (b"", dict)]
)
def test_other_bytes_are_not_read_as_dict_or_list(body, kind):
    with pytest.raises(MessageFormatError):
        Message(body).get_body(kind)


@pytest.mark.parametrize(
    ("text", "charset"),
    [
        ("<Job>Zoë</Job>", "utf-16-be"),
        ('{"a": "一"}', "utf-16-be"),
        ("<Job/>", "utf-16-le"),
        ("一二三", "utf-16-le"),
        ("一", "utf-16-le"),
        ("山田" + "\u3000" * 8, "utf-16-le"),
        ("0000000017", "utf-16-be"),
        ("100", "utf-16-be"),
        ("0" * 40 + "17", "utf-16-be"),
        ("一" + "\u3000" * 8, "utf-16-le"),
    ],
)
def test_utf16_without_a_byte_order_mark_is_read_in_its_order(text, charset):
    assert decode_text(text.encode(charset), "text/plain; charset=UTF-16", None) == text


@dataclass
class Quantity:
    n: Annotated[int, pydantic.Field(gt=0)]


@pydantic.dataclasses.dataclass
class CheckedLine:
    quantity: Quantity


class CheckedModel(pydantic.BaseModel):
    quantity: Quantity


def test_get_body_refuses_a_constraint_that_would_not_be_checked_and_keeps_the_message():
    with connect("embedded:") as connection:
        connection.send("lines", {"quantity": {"n": -1}})
        consumer = connection.create_session().create_consumer("lines")
        for hint in (CheckedLine, Quantity, CheckedLine | None):
            with pytest.raises(ConfigurationError, match="would not be checked"):
                consumer.receive_body(hint, 30)
        message = consumer.receive(30)
    with pytest.raises(MessageFormatError, match="greater than 0"):
        message.get_body(CheckedModel)
