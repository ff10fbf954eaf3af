"""A resolver takes the body, the Message or the request by annotation, and every earlier form keeps the request."""

import functools
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Annotated, Any, Protocol, TypeVar
from unittest.mock import Mock

import pytest

from jmsclient import ConfigurationError, Delivery, Message, ResolverRequest, Status, Worker
from jmsclient.trigger.declaration import resolver_binding
from jmsclient.trigger.declaration.resolver_binding import bind_resolver
from tests.support.recorded import named
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-55")
REQUEST = ResolverRequest(id="17", source="key", trigger="t", message=Message({"id": 17}), delivery_count=2, entry=None)
each_decoder = pytest.mark.parametrize("decode", [None, lambda message: message.body], ids=["no decoder", "decoder"])


@dataclass
class Order:
    id: int


class HasId(Protocol):
    id: str


class Plain:
    pass


@pytest.fixture(autouse=True)
def forget_warnings():
    resolver_binding._warn_of_request.cache_clear()


def taking(annotation):
    def resolver(first):
        return first

    resolver.__annotations__["first"] = annotation
    return resolver


def passing_on(function):
    return functools.wraps(function)(lambda *arguments: function(*arguments))


@each_decoder
@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        (Order, Order(17)),
        ("Order | None", Order(17)),
        (dict, {"id": 17}),
        (Message, REQUEST.message),
        (Message | None, REQUEST.message),
    ],
)
@pytest.mark.parametrize("wrap", [lambda function: function, passing_on, functools.partial])
def test_annotation_chooses_the_body_or_the_message(decode, annotation, expected, wrap):
    assert bind_resolver(wrap(taking(annotation)), decode, None)(REQUEST) == expected


@each_decoder
@pytest.mark.parametrize(
    "annotation",
    [
        *(Any, object, Hashable, HasId, HasId | None, TypeVar("T"), "only_typing.ResolverRequest", "1 / 0"),
        *(ResolverRequest, ResolverRequest | None, ResolverRequest | Order, Annotated[ResolverRequest, "why"]),
    ],
)
def test_released_annotation_keeps_the_request(decode, annotation, caplog):
    assert (bind_resolver(taking(annotation), decode, None)(REQUEST), caplog.text) == (REQUEST, "")


@each_decoder
def test_released_signature_keeps_the_request_and_its_defaults(decode):
    def with_defaults(request, ledger: dict = "own", order: Order = None, *, message: Message = None):
        return request if (ledger, order, message) == ("own", None, None) else None

    for resolver in (with_defaults, lambda request=None: request, lambda *all_: all_[0], Mock(side_effect=lambda request: request)):
        assert bind_resolver(resolver, decode, None)(REQUEST) is REQUEST


def test_decorator_that_makes_the_body_keeps_the_request(caplog):
    resolver = taking(Order)
    wrapper = functools.wraps(resolver)(lambda request: resolver(Order(int(request.id))))
    assert (bind_resolver(wrapper, None, None)(REQUEST), caplog.text) == (Order(17), "")


@pytest.mark.parametrize(
    "resolver",
    [*map(taking, [int, Plain, Delivery, "OnlyTyping", "PayRequest", [1]]), functools.wraps(taking(Order))(lambda value: value)],
)
def test_parameter_that_cannot_get_a_body_gets_the_request_with_a_warning(resolver, caplog):
    assert bind_resolver(resolver, None, None)(REQUEST) is REQUEST
    assert "gets a ResolverRequest and not the body" in caplog.text


def without_wraps(function):
    return lambda *arguments, **keywords: function(*arguments, **keywords)


@pytest.mark.parametrize("outer", [lambda function: function, passing_on, without_wraps])
@pytest.mark.parametrize(("annotation", "warns"), [(Order, True), (Message, True), (ResolverRequest, False), (Any, False)])
def test_decorator_without_wraps_keeps_the_request_and_warns_if_it_hides_a_body(outer, annotation, warns, caplog):
    assert bind_resolver(outer(without_wraps(taking(annotation))), None, None)(REQUEST) is REQUEST
    assert ("add @functools.wraps" in caplog.text) is warns


def test_decorator_without_wraps_may_hide_an_annotation_that_raises():
    @dataclass
    class Broken:
        total: "functools.Missing"

    assert bind_resolver(without_wraps(taking(Broken)), None, None)(REQUEST) is REQUEST


def test_decorator_without_wraps_may_fill_further_parameters():
    def resolver(ledger, request):
        return request

    assert bind_resolver(lambda *arguments: resolver({}, *arguments), None, None)(REQUEST) is REQUEST


@pytest.mark.parametrize("outer", [lambda function: function, passing_on])
def test_decorator_that_reads_the_requests_message_keeps_the_request(outer):
    resolver = taking(Message)
    for wrapper in (lambda *arguments: resolver(arguments[0].message), lambda first: resolver(first.message)):
        assert bind_resolver(outer(functools.wraps(resolver)(wrapper)), None, None)(REQUEST) is REQUEST.message


def test_request_and_message_can_stand_beside_the_body():
    def resolver(request: ResolverRequest, order: Order, ledger: dict = "own", *, message: Message):
        return request, order, ledger, message

    assert bind_resolver(resolver, None, None)(REQUEST) == (REQUEST, Order(17), "own", REQUEST.message)


def two_bodies(order: Order, ledger: dict): ...


def with_request(order: Order, request: ResolverRequest): ...


@pytest.mark.parametrize(
    ("resolver", "problem"),
    [
        (two_bodies, "only one parameter"),
        (lambda: None, "takes no argument"),
        (lambda request, ledger: None, "'ledger' cannot be filled"),
        (functools.wraps(with_request)(lambda order: None), "its decorator"),
        ("was_booked", "expected a function"),
    ],
)
def test_unusable_resolver_is_refused(resolver, problem):
    with pytest.raises(ConfigurationError, match=problem):
        bind_resolver(resolver, None, None)


@pytest.mark.parametrize(("kind", "annotation", "expected"), [("and", list[Order], [Order(1), Order(2)]), ("xor", Order, Order(2))])
def test_resolver_of_a_join_takes_what_its_handler_takes(jms, kind, annotation, expected):
    def handle(orders):
        handled.append(orders)

    def resolve(orders):
        resolved.append(orders)
        return Status.DUPLICATE

    handle.__annotations__["orders"] = resolve.__annotations__["orders"] = annotation
    worker, handled, resolved = Worker(history="redis://history.example.com"), [], []
    worker.join(["a", "b"], kind, "order", name="j", resolver=resolve)(handle)
    sent = [(queue, Message({"id": number}, properties={"order": "17"})) for queue, number in (("b", 2), ("a", 1))]
    jms.crash_everywhere(worker, sent if kind == "and" else sent[:1], prepare=lambda: None, check=lambda _: None)
    assert resolved
    assert all(argument == expected for argument in (*handled, *resolved))


def was_booked(order: Order):
    order.id += 100
    return Status.DUPLICATE if order.id == 117 else Status.NEW


async def was_booked_async(order: dict, request: ResolverRequest):
    return Status.DUPLICATE if order.pop("id") == 17 and request.delivery_count == 2 else Status.NEW


@pytest.mark.parametrize("resolver", [was_booked, was_booked_async])
@pytest.mark.parametrize("is_in_settings", [False, True])
def test_worker_asks_with_the_body_and_leaves_an_unreadable_one_in_doubt(backend, events, monkeypatch, resolver, is_in_settings):
    def book(order: Order):
        booked.append(order.id)

    if is_in_settings:
        monkeypatch.setenv("JMSCLIENT_TRIGGERS__ORDERS__RESOLVER", f"{__name__}:{resolver.__name__}")
    worker, booked = Worker(backend.url, history=None), []
    worker.trigger("orders", in_doubt="acknowledge", **({} if is_in_settings else {"resolver": resolver}))(book)
    backend.deliver("orders", [Message({"id": 17}), Message("no order"), Message({"id": 18})], delivery_count=2)
    with worker:
        wait_until(lambda: booked)
    assert (booked, len(named(events, "resolver_failed")), len(named(events, "in_doubt"))) == ([18], 1, 1)
