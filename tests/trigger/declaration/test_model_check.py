"""A model that cannot be completed stops the start if every message needs it, and otherwise gets a warning."""

import sys
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Annotated, ClassVar, Generic, NamedTuple, NotRequired, TypedDict, TypeVar

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict
from pydantic_xml import BaseXmlModel

from jmsclient import ConfigurationError, Worker, connect
from jmsclient.cli.main import main

T = TypeVar("T")
PROBLEM = "its annotations cannot be resolved: name 'Money' is not defined"


class Order(BaseModel):
    total: "Money"  # noqa: F821


class Basket(BaseModel):
    orders: list[Order]


class Envelope(BaseModel, Generic[T]):
    content: T


class XmlOrder(BaseXmlModel):
    total: "Money"  # noqa: F821


class PackedOrder(msgspec.Struct):
    total: "Money"  # noqa: F821


class PackedBasket(msgspec.Struct):
    order: Order


class Pair(NamedTuple):
    order: Order


class Index(TypedDict):
    pairs: dict[str, Pair]


@dataclass
class Shipment:
    parts: "list[Shipment]"
    orders: list[Order]


@dataclass
class Note:
    order: Order | None = None


@dataclass
class Cart:
    orders: list[Order] = field(default_factory=list)


class Wish(TypedDict):
    order: NotRequired[Order]


class Offer(NamedTuple):
    orders: tuple[Order, ...] = ()


class Offers(TypedDict):
    best: Offer


class Row(tuple):
    """Has the `_fields` of a named tuple, but no `_field_defaults`."""

    _fields = ("content",)
    content: int

    def __new__(cls, content):
        return super().__new__(cls, (content,))


class OrderRow(Row):
    _field_defaults = None
    content: Order


class Table(TypedDict):
    row: Row


class OrderTable(TypedDict):
    row: OrderRow


class PackedCart(msgspec.Struct):
    orders: list[Order] = []


@dataclass
class Unconverted:
    template: ClassVar[Order]
    order: Order = field(init=False)


class Deferred(BaseModel):
    model_config = ConfigDict(defer_build=True)
    amount: int


def taking(hint):
    def function(body): ...

    function.__annotations__["body"] = hint
    return function


def worker_for(hint, **settings):
    worker = Worker("embedded:models", history="memory:")
    worker.trigger("orders", **settings)(taking(hint))
    return worker


@pytest.mark.parametrize(
    ("hint", "settings"),
    [
        *((hint, {}) for hint in (Order, Basket, Envelope[Order], XmlOrder, PackedOrder, PackedBasket, Index, Shipment)),
        (OrderTable, {}),
        (Annotated[Order, "note"], {}),
        (list[Order], {"batch": 5}),
        (dict, {"id_from": taking(Order)}),
        (dict, {"order_by": taking(Order)}),
    ],
)
def test_incomplete_model_stops_the_start_and_leaves_the_messages(hint, settings):
    with connect("embedded:models") as connection:
        connection.send("orders", {"total": 5})
        with pytest.raises(ConfigurationError, match=f"trigger 'orders': .*{PROBLEM}.*TYPE_CHECKING"):
            worker_for(hint, **settings).start()
        message = connection.create_session().create_consumer("orders").receive(30)
        assert (message.body, message.redelivered) == ({"total": 5}, False)


@pytest.mark.parametrize(
    ("hint", "settings"),
    [
        *((hint, {}) for hint in (Order | None, Deferred | Order, Shipment | None, Note, Cart, Wish, Offers, PackedCart)),
        (Order, {"decode": str}),
        (dict, {"resolver": taking(Order)}),
    ],
)
def test_incomplete_model_that_messages_may_not_need_gets_a_warning(hint, settings, caplog):
    with worker_for(hint, **settings):
        assert caplog.text.count(f"Order: {PROBLEM}") == 1


@pytest.mark.filterwarnings("ignore:.*cannot be converted")
@pytest.mark.parametrize("hint", [Deferred, Unconverted, Table])
def test_usable_type_gets_no_warning(hint, caplog):
    with worker_for(hint):
        assert "cannot be resolved" not in caplog.text


def test_lifespan_may_complete_a_model(jms, monkeypatch):
    class Late(BaseModel):
        total: "Cents"  # noqa: F821

    @contextmanager
    def lifespan(_):
        monkeypatch.setitem(globals(), "Cents", int)
        yield

    worker, totals = Worker(lifespan=lifespan), []

    @worker.trigger("orders")
    def book(order: Late):
        totals.append(order.total)

    jms.run(worker)
    jms.send("orders", {"total": 5})
    assert (jms.dead_letters, totals) == ([], [5])


def test_config_only_warns_because_it_runs_no_lifespan(monkeypatch, capsys):
    monkeypatch.setattr(sys.modules[__name__], "worker", worker_for(Order), raising=False)
    assert main(["config", f"{__name__}:worker"]) == 0
    assert f"Order: {PROBLEM}" in capsys.readouterr().err
