"""A typed body that `send` can write arrives equal, or its declaration gets a warning."""

import dataclasses
import warnings
from collections import OrderedDict, deque
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from jmsclient import Message, MessageFormatError, Worker

T = TypeVar("T")
Id = NewType("Id", int)


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Size(Enum):
    A4 = (210, 297)
    FREE = "free"


class Sku(str):
    __slots__ = ()


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


@dataclasses.dataclass
class Crate(Box[list[T]]):
    label: T


class Pair(NamedTuple, Generic[T]):
    first: T
    second: int


class Page(TypedDict, Generic[T]):
    item: T


class Model(pydantic.BaseModel):
    days: dict[int, date]


class Struct(msgspec.Struct, Generic[T]):
    item: T


@dataclasses.dataclass
class Short:
    id: int


@dataclasses.dataclass
class Long:
    id: int
    note: str = ""


FLOATS = st.floats(allow_nan=False, allow_infinity=False)
MODELS = st.builds(Model, days=st.dictionaries(st.integers(0, 9), st.dates(), max_size=2))
KEYS = [
    (str, st.text()),
    (int, st.integers()),
    (float, FLOATS),
    (bool, st.booleans()),
    (int | None, st.integers() | st.none()),
    (Id, st.integers()),
    (Level, st.sampled_from(Level)),
    (Sku, st.text().map(Sku)),
    (Literal[1, "a"], st.sampled_from([1, "a"])),
]
LEAVES = [
    *KEYS,
    (UUID, st.uuids()),
    (Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
    (Size, st.sampled_from(Size)),
    (Literal[Size.FREE], st.just(Size.FREE)),
    (datetime | date, st.datetimes() | st.dates()),
    (float | int, st.integers() | FLOATS),
    (Long | Short, st.builds(Long) | st.builds(Short)),
    (Id | Short, st.integers() | st.builds(Short)),
    (Model, MODELS),
    (Struct[Model], st.builds(Struct, MODELS)),
]


def containers_of(element, key):
    (hint, values), (key_hint, keys) = element, key
    lists, dicts = st.lists(values, max_size=2), st.dictionaries(keys, values, max_size=2)
    made = dataclasses.make_dataclass("Made", [("value", hint)])
    return st.sampled_from(
        [
            (list[hint], lists),
            (Sequence[hint], lists),
            (tuple[hint, ...], lists.map(tuple)),
            (frozenset[key_hint], st.frozensets(keys, max_size=2)),
            (dict[key_hint, hint], dicts),
            (Mapping[key_hint, hint], dicts),
            (OrderedDict[key_hint, hint], dicts.map(OrderedDict)),
            (hint | None, values | st.none()),
            (Box[hint], values.map(Box)),
            (Crate[hint], st.builds(Crate, lists, values)),
            (Pair[hint], values.map(lambda value: Pair(value, 2))),
            (Page[hint], values.map(lambda value: {"item": value})),
            (made, values.map(made)),
        ]
    )


TYPES = st.recursive(
    st.sampled_from(LEAVES),
    lambda inner: st.tuples(inner, st.sampled_from(KEYS)).flatmap(lambda pair: containers_of(*pair)),
    max_leaves=4,
)


@settings(max_examples=200, deadline=None, suppress_health_check=list(HealthCheck))
@given(TYPES, st.data())
@pytest.mark.slow
def test_body_of_generated_type_arrives_equal(generated, data):
    hint, values = generated
    body = Box(data.draw(values))
    assert Message(body).get_body(Box[hint]) == body


def test_union_of_bodies_takes_the_member_that_was_sent():
    assert Message(Short(1)).get_body(Long | Short) == Short(1)


@pytest.mark.parametrize(("keys", "text"), [(["x"], "has a key that is a str, expected int"), (["1", " 1"], "has two keys")])
def test_invalid_key_is_a_validation_error(keys, text):
    with pytest.raises(MessageFormatError, match=text):
        Message(dict.fromkeys(keys, 1)).get_body(dict[int, int])


@pytest.mark.parametrize(
    ("hint", "value"),
    [(Id, "lots"), (Id | None, "lots"), (Sequence[int], "lots"), (Sequence[int], ["lots"]), (Mapping[str, int], {"a": 1.5})],
)
def test_value_behind_an_alias_or_an_abstract_type_is_checked(hint, value):
    with pytest.raises(MessageFormatError, match="expected"):
        Message(Box(value)).get_body(Box[hint])


def test_plain_value_of_a_type_that_json_lacks_still_arrives():
    assert Message(Box([1])).get_body(Box[deque[int]]) == Box([1])


@pytest.mark.parametrize(
    ("hint", "count"), [(deque[int], 1), (complex, 1), (str | UUID, 1), (list[int] | set[int], 1), (dict[int, Model] | None, 0)]
)
def test_type_that_cannot_arrive_equal_gets_a_warning_at_declaration(hint, count):
    def handler(body: Box[hint]): ...

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        Worker().trigger("orders")(handler)
    assert [warning.filename for warning in caught] == [__file__] * count
