"""A resolver takes the body, the Message or the request by annotation, and is refused if its signature does not say which."""

import functools
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Annotated, Any, Protocol, TypeVar
from unittest.mock import Mock

import pytest

from jmsclient import ConfigurationError, Delivery, Message, ResolverRequest, Status, Worker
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


def taking(annotation, name="first"):
    resolver = (lambda request: request) if name == "request" else (lambda first: first)
    resolver.__annotations__[name] = annotation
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
    [ResolverRequest, ResolverRequest | None, ResolverRequest | Order, Annotated[ResolverRequest, "why"], "typed.ResolverRequest"],
)
def test_annotation_chooses_the_request(decode, annotation):
    assert bind_resolver(taking(annotation), decode, None)(REQUEST) is REQUEST


@each_decoder
@pytest.mark.parametrize("annotation", [Any, object, Hashable, HasId, HasId | None, TypeVar("T")])
def test_parameter_without_a_usable_annotation_must_be_named_request(decode, annotation):
    assert bind_resolver(taking(annotation, "request"), decode, None)(REQUEST) is REQUEST
    with pytest.raises(ConfigurationError, match=r"'first' cannot be filled.*name the first one `request`"):
        bind_resolver(taking(annotation), decode, None)


@each_decoder
def test_name_chooses_the_request_and_other_parameters_keep_their_defaults(decode):
    def with_defaults(request, ledger: dict = "own", order: Order = None, *, message: Message = None):
        return request if (ledger, order, message) == ("own", None, None) else None

    lambdas = (lambda request=None: request, lambda _: _, lambda _request: _request, lambda *_: _[0])
    for resolver in (with_defaults, *lambdas, Mock(side_effect=lambda request: request)):
        assert bind_resolver(resolver, decode, None)(REQUEST) is REQUEST


@pytest.mark.parametrize("name", ["first", "request"])
@pytest.mark.parametrize("annotation", ["OnlyTyping", "PayRequest", "PayRequest | None"])
def test_annotation_that_only_type_checkers_import_is_refused_with_the_advice_to_import_it(annotation, name):
    with pytest.raises(ConfigurationError, match=r"is not defined.*import that name at run time") as refusal:
        bind_resolver(taking(annotation, name), None, None)
    assert "name the first one" not in str(refusal.value)


@pytest.mark.parametrize("name", ["first", "request"])
@pytest.mark.parametrize("annotation", [int, Plain, Delivery, [1], "1 / 0"])
def test_annotation_that_no_body_can_satisfy_is_refused(annotation, name):
    with pytest.raises(ConfigurationError, match="annotate each parameter"):
        bind_resolver(taking(annotation, name), None, None)


def without_wraps(function):
    return lambda *arguments, **keywords: function(*arguments, **keywords)


@pytest.mark.parametrize("outer", [lambda function: function, passing_on, without_wraps])
def test_decorator_without_wraps_is_refused(outer):
    with pytest.raises(ConfigurationError, match=r"add @functools\.wraps"):
        bind_resolver(outer(without_wraps(taking(Order))), None, None)


def test_decorator_that_makes_the_body_gets_the_request_only_without_wraps():
    resolver = taking(Order)

    def wrapper(request):
        return resolver(Order(int(request.id)))

    assert bind_resolver(wrapper, None, None)(REQUEST) == Order(17)
    with pytest.raises(ConfigurationError, match=r"remove its @functools\.wraps"):
        bind_resolver(functools.wraps(resolver)(wrapper), None, None)


@pytest.mark.parametrize("outer", [lambda function: function, passing_on])
def test_decorator_gets_the_body_whatever_its_code_mentions(outer):
    resolver, audit = taking(Order), Mock()
    for wrapper in (lambda *arguments: audit.message() and resolver(*arguments), lambda body: resolver(body)):
        assert bind_resolver(outer(functools.wraps(resolver)(wrapper)), None, None)(REQUEST) == Order(17)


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
        (lambda order: None, "'order' cannot be filled"),
        (lambda request, ledger: None, "'ledger' cannot be filled"),
        (functools.wraps(with_request)(lambda order: None), "its decorator"),
        ("was_booked", "expected a function"),
    ],
)
def test_unusable_resolver_is_refused(resolver, problem):
    with pytest.raises(ConfigurationError, match=problem):
        bind_resolver(resolver, None, None)


@pytest.mark.parametrize(("kind", "annotation", "expected"), [("and", list[Order], [Order(1), Order(2)]), ("xor", Order, Order(2))])
@pytest.mark.slow_except(1)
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
