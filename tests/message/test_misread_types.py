"""A body type that would give a handler a wrong value is refused, and its harmless neighbours are not."""

from dataclasses import field, make_dataclass
from typing import Annotated, Literal, NewType, TypedDict

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, Discriminator, Field, PositiveInt, StrictInt, StringConstraints, Tag

from jmsclient import ConfigurationError, Worker
from jmsclient.decoders import by_type


def data(name="Data", /, **fields):
    return make_dataclass(name, fields.items())


def model(name="Model", /, **fields):
    return pydantic.create_model(name, **{key: (hint, ...) for key, hint in fields.items()})


def struct(name="Struct", tag=None, **fields):
    return msgspec.defstruct(name, list(fields.items()), tag=tag)


BOOKING = model(kind=Literal["booking"], entry=model("Credit", cents=int) | model("Debit", cents=int))


def taking(hint):
    def function(body): ...

    function.__annotations__["body"] = hint
    return function


def start(handler, **settings):
    worker = Worker("embedded:")
    worker.trigger("in", **settings)(handler)
    with worker:
        return worker.running


@pytest.mark.parametrize(
    "hint",
    [
        data("Credit", cents=int) | data("Debit", cents=int),
        data("Credit", cents=float) | data("Debit", cents=int),
        data("Credit", cents=int | None) | data("Debit", cents=NewType("Cents", int)) | None,
        data("Credit", kind=str) | data("Debit", kind=Literal["debit"]),
        model("Credit", cents=int) | data("Debit", cents=int, reason=str),
        struct("Credit", cents=int) | struct("Debit", cents=int, reason=str),
        TypedDict("Credit", {"cents": int}) | data("Debit", cents=int),
        data(entries=list[data("Credit", cents=int) | data("Debit", cents=int)]),
        model(entry=data("Credit", cents=int) | data("Debit", cents=int)),
        data("Credit", entry=data(cents=int)) | data("Debit", entry=data(cents=int)),
        model("Credit", entries=list[model(cents=int)]) | model("Debit", entries=list[model(cents=int)]),
        model("Credit") | model("Debit"),
        data("Credit") | data("Debit"),
        model(entry=Annotated[BOOKING | model(kind=Literal["note"]), Field(discriminator="kind")]),
    ],
)
def test_union_that_hides_a_member_is_refused(hint):
    with pytest.raises(ConfigurationError, match=r"Debit would be read as a .*Credit; .*by_type"):
        Worker().trigger("in")(taking(hint))


@pytest.mark.parametrize(
    "hint",
    [
        data(cents=Annotated[int, Field(gt=0)]),
        data(cents=list[PositiveInt | None]),
        data(name=Annotated[str, StringConstraints(max_length=3)]),
        data(name=Annotated[str, Field(pattern="^a")]),
        data(cents=Annotated[int, msgspec.Meta(gt=0)]),
        make_dataclass("Data", [("cents", int, field(default=Field(gt=0)))]),
        TypedDict("Typed", {"cents": PositiveInt}),
        Annotated[model(cents=int), AfterValidator(bool)],
        dict[str, PositiveInt],
        data(id=pydantic.UUID4),
        data(rate=pydantic.FiniteFloat),
        struct(cents=PositiveInt),
        model(cents=Annotated[int, msgspec.Meta(gt=0)]),
    ],
)
@pytest.mark.slow_except(3)
def test_constraint_that_nothing_checks_is_refused(hint):
    for declare in (lambda: start(taking(hint)), lambda: by_type({"a": hint}), lambda: start(lambda: None, resolver=taking(hint))):
        with pytest.raises(ConfigurationError, match="would not be checked"):
            declare()


TAGGED = Annotated[model("Credit", cents=int), Tag("credit")] | Annotated[model("Debit", cents=int), Tag("debit")]


@pytest.mark.parametrize(
    "hint",
    [
        data("Credit", cents=int) | data("Debit", cents=int, reason=str),
        data("Credit", kind=Literal["credit"]) | data("Debit", kind=Literal["debit"]),
        model("Credit", cents=int) | model("Debit", cents=int, reason=str) | None,
        struct("Credit", tag=True, cents=int) | struct("Debit", tag=True, cents=int),
        model(entry=Annotated[TAGGED, Discriminator(lambda _: "debit")]),
        model(cents=PositiveInt, inner=data(cents=PositiveInt)),
        model("Credit", entry=model(kind=Literal["credit"])) | model("Debit", entry=model(kind=Literal["debit"])),
        data("Credit", entry=struct("In", tag=True, cents=int)) | data("Debit", entry=struct("Out", tag=True, cents=int)),
        data("Ping") | data("Debit", cents=int),
        data(inner=model(cents=PositiveInt), cents=Annotated[StrictInt, Field(description="the amount"), "a remark"]),
        struct(cents=Annotated[int, msgspec.Meta(gt=0)], inner=model(cents=PositiveInt)),
        pydantic.dataclasses.dataclass(data(cents=PositiveInt)),
    ],
)
def test_type_that_is_read_correctly_is_accepted(hint):
    assert start(taking(hint))


def test_struct_that_msgspec_cannot_decode_is_refused():
    with pytest.raises(ConfigurationError, match="Order: it cannot be decoded"):
        start(taking(struct("Order", payment=struct("Card", number=str) | struct("Transfer", iban=str))))


def test_base_model_needs_a_decoder():
    with pytest.raises(ConfigurationError, match="name a model"):
        start(taking(BaseModel))
    assert start(taking(BaseModel), decode=by_type({"order": model(cents=int)}))
