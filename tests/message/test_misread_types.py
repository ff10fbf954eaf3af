"""A body type that would give a handler a wrong value is refused, and its harmless neighbours are not."""

from dataclasses import field, make_dataclass
from enum import Enum
from typing import Annotated, Literal, NewType, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasPath,
    BaseModel,
    Discriminator,
    Field,
    PositiveInt,
    StrictInt,
    StringConstraints,
    Tag,
)

from jmsclient import ConfigurationError, Worker
from jmsclient.decoders import by_type
from jmsclient.message.misread_types import hidden_members


def data(name="Data", /, **fields):
    return make_dataclass(name, fields.items())


def model(name="Model", config=None, /, **fields):
    return pydantic.create_model(name, __config__=config, **{key: (hint, ...) for key, hint in fields.items()})


def named(alias):
    return Annotated[int, Field(validation_alias=alias)]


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
        model("Credit", cents=int) | model("Debit", cents=int, reason=str) | None,
        model("Debit", cents=int, reason=str) | model("Credit", cents=int),
        model("Credit", cents=float) | model("Debit", cents=int),
        model("Credit", id=str) | model("Debit", id=UUID),
        model("Credit", id=named("ref")) | model("Debit", number=named(AliasChoices("no", "ref"))),
        model("Credit", id=named(AliasPath("data", "id"))) | model("Debit", data=dict),
        model("Credit", {"populate_by_name": True}, id=named("a")) | model("Debit", {"populate_by_name": True}, id=named("b")),
        model("Credit", kind=Literal["credit"] | None) | model("Debit", kind=Literal["debit"] | None),
        model("Credit", kind=Enum("In", {"A": "x"})) | model("Debit", kind=Literal["x"]),
        struct("Credit", tag="booking", cents=int) | struct("Debit", tag="booking", cents=int),
        model(entry=data("Credit", cents=int) | data("Debit", cents=int, reason=str)),
        data("Credit", cents=int) | make_dataclass("Debit", [("cents", int), ("reason", str, field(default=""))]),
        data(entries=list[model("Credit", cents=int)] | list[model("Debit", cents=int)]),
    ],
)
def test_union_that_hides_a_member_is_refused(hint):
    with pytest.raises(ConfigurationError, match=r"Debit could be read as a [\w.]*Credit; .*by_type"):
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
        pydantic.dataclasses.dataclass(data(inner=list[data("Inner", cents=PositiveInt)])),
        struct(inner=pydantic.dataclasses.dataclass(data("Inner", cents=PositiveInt))),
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
        model("Credit", {"extra": "forbid"}, cents=int) | model("Debit", cents=int, reason=str) | None,
        model("Credit", id=named("creditId")) | model("Debit", id=named("debitId")),
        model("Credit", id=int) | model("Debit", id=named("debitId")),
        model("Credit", id=named(AliasPath("data", "credit"))) | model("Debit", id=named(AliasPath("data", "debit"))),
        model("Credit", kind=Enum("In", {"A": "a"})) | model("Debit", kind=Literal["b"] | Literal["c"]),
        pydantic.dataclasses.dataclass(data("Credit", cents=int)) | data("Debit", cents=int, reason=str),
        pydantic.dataclasses.dataclass(data(inner=pydantic.dataclasses.dataclass(data("Inner", cents=PositiveInt)))),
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
@pytest.mark.filterwarnings("ignore:.* but read under another name")
def test_type_that_is_read_correctly_is_accepted(hint):
    assert start(taking(hint))


def test_struct_that_msgspec_cannot_decode_is_refused():
    with pytest.raises(ConfigurationError, match="Order: it cannot be decoded"):
        start(taking(struct("Order", payment=struct("Card", number=str) | struct("Transfer", iban=str))))


def test_base_model_needs_a_decoder():
    with pytest.raises(ConfigurationError, match="name a model"):
        start(taking(BaseModel))
    assert start(taking(BaseModel), decode=by_type({"order": model(cents=int)}))


@pytest.mark.parametrize("kind", [data, struct])
def test_union_whose_names_are_not_defined_yet_is_not_refused(kind):
    assert hidden_members(kind("Credit", payer="Later") | kind("Debit", payee="Later")) == {}
