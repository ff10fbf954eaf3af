"""Any callable is a handler, its defaults work, and a signature that cannot work is refused at declaration."""

from __future__ import annotations

import dataclasses
import functools
from typing import TYPE_CHECKING

import pytest
from asgiref.sync import async_to_sync
from fastapi import Depends

from jmsclient import ConfigurationError, Delivery, Message, Worker
from jmsclient.trigger.declaration.binding import BatchCall, bind, bind_key_function

if TYPE_CHECKING:
    from decimal import Context

ORDER = {"id": 1}


def flag(order: dict, dry_run: bool = False):
    return order, dry_run


def region(message: Message, region: str = "eu"):
    return message.body, region


def placeholder(message: Message, order: dict | None = None):
    return order, "filled"


def two_defaults(region: str = "eu", order: dict | None = None):
    return order, region


def gap(order: dict, limit=3, delivery: Delivery | None = None):
    return delivery.message.body, limit


def positional_gap(order: dict, limit=3, delivery: Delivery = None, /):
    return delivery.message.body, limit


def keywords(*, order: dict, delivery: Delivery, region: str = "eu"):
    return order, region


def unresolvable(order: dict, context: Context | None = None) -> Context:
    return order, context


def with_database(database: Context, order: dict):
    return order, database


async def awaited(order: dict):
    return order, "awaited"


@dataclasses.dataclass
class Unhashable:
    region: str

    def __call__(self, order: dict):
        return order, self.region


class ClassDecorator:
    def __init__(self, function):
        functools.update_wrapper(self, function)

    def __call__(self, *arguments):
        return self.__wrapped__(*arguments)


def without_wraps(function):
    return lambda *arguments, **keywords: function(*arguments, **keywords)


@pytest.mark.parametrize(
    ("handler", "second"),
    [
        (flag, False),
        (region, "eu"),
        (placeholder, "filled"),
        (two_defaults, "eu"),
        (gap, 3),
        (positional_gap, 3),
        (keywords, "eu"),
        (unresolvable, None),
        (functools.partial(with_database, "db"), "db"),
        (functools.partial(with_database, database="db"), "db"),
        (async_to_sync(awaited), "awaited"),
        (Unhashable("eu"), "eu"),
        (ClassDecorator(flag), False),
    ],
)
@pytest.mark.slow_except(3)
def test_handler_gets_the_body_and_keeps_its_defaults(handler, second, jms):
    delivery = Delivery.of(ORDER)
    assert bind(handler)(delivery.message, delivery) == (ORDER, second)
    worker = Worker()
    worker.trigger("orders")(handler)
    jms.run(worker)


def test_only_parameter_gets_the_body_despite_its_default():
    def handler(text: str = "none"):
        return text

    assert bind(handler)(Message("tea"), None) == "tea"


def test_batch_handler_and_key_function_keep_their_defaults():
    def handler(orders: list[dict], region: str = "eu"):
        return orders, region

    call, delivery = BatchCall(handler), Delivery.of(ORDER)
    assert call([call.row(delivery.message, delivery)]) == ([ORDER], "eu")
    assert bind_key_function("id_from", lambda message, field="id": message.body[field])(delivery.message) == 1


@pytest.mark.parametrize("handler", [lambda: "ran", lambda *_: "ran"])
def test_handler_may_take_no_argument(handler):
    assert bind(handler)(Message("tea"), None) == "ran"


def with_fallback(function, fallback=lambda: None):
    return lambda *arguments: function(*arguments) or fallback()


def injected(order: dict, database: Context = Depends(dict)): ...  # noqa: B008


class Generating:
    def __call__(self, order: dict):
        yield


@pytest.mark.parametrize(
    ("handler", "text"),
    [
        (without_wraps(flag), "add @functools.wraps"),
        (without_wraps(without_wraps(flag)), "add @functools.wraps"),
        (with_fallback(flag), "add @functools.wraps"),
        (lambda *arguments: None, "name its parameters"),
        (functools.wraps(gap)(lambda order: None), "its decorator does not take its parameters"),
        (with_database, "name 'Context' is not defined"),
        (injected, "handler injected"),
        (Generating(), "is a generator"),
        (max, "handler max: no signature found.*; wrap it in a function with annotations"),
    ],
)
def test_signature_that_cannot_work_is_refused_at_declaration(handler, text):
    with pytest.raises(ConfigurationError, match=text):
        Worker().trigger("orders")(handler)


def test_assigned_annotations_count():
    def handler(order):
        return order

    wrapper = functools.wraps(handler)(without_wraps(handler))
    wrapper.__annotations__ = {"order": dict}
    assert bind(wrapper)(Message(ORDER), None) == ORDER
