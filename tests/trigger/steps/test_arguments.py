"""A finished step is doubted for changed arguments only if its name could be a position in a list."""

from collections import ChainMap, OrderedDict, UserDict
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from hashlib import sha256
from http import HTTPStatus
from types import MappingProxyType

import msgspec
import pydantic
import pytest
from sqlalchemy import ForeignKey, create_engine, event
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column, relationship

from jmsclient import Delivery, Done, TransientError, resolved_by
from jmsclient.history.steps import REPEAT_WARNING
from jmsclient.trigger.steps.arguments import arguments_hash, captured_hash
from jmsclient.trigger.steps.positions import could_be_position, is_numbered
from jmsclient.trigger.steps.rules import OTHER_ARGUMENTS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-87")


@dataclass
class Line:
    item: object


class Model(pydantic.BaseModel):
    item: int


class Struct(msgspec.Struct):
    item: int


def hash_of(value):
    return arguments_hash((value,), {})


@pytest.mark.parametrize(
    "name", ["0", "ship-0", "ship_32", "line 07 of order", "ship[3]", "4711/2", "line0", "line00", "2027-01 line 3"]
)
def test_small_separate_number_or_final_zero_could_be_a_position(name):
    assert is_numbered(name)
    assert could_be_position(name, 1)


@pytest.mark.parametrize(
    ("name", "other", "is_position"),
    [
        ("line1", "line2", True),
        ("line1of4711", "line2of4711", True),
        ("SKU4711", "SKU4712", False),
        ("s3-4711", "s3-4712", False),
        ("notify-v2", "notify-v1-api", False),
        ("invoice 2027-01", "invoice 2027-02", False),
    ],
)
def test_low_number_in_which_two_names_differ_could_be_a_position(name, other, is_position):
    assert could_be_position(name, 2, [name, other]) is is_position


@pytest.mark.parametrize(
    "name", ["bill 2027-01", "2027-01-05", "at 2027-01-05T08:00:00.5+01:00", "ship-1b4e28ba-0012-41d2-883f-0016d3cca4f0"]
)
def test_date_or_uuid_is_no_position(name):
    assert not is_numbered(name)
    assert not could_be_position(name, 1000, [name])


@pytest.mark.parametrize("name", ["ship", "ship-33", "ship-4711", "s3", "3ds", "oauth2-token", "sha256", "é1"])
def test_other_name_is_an_identity(name):
    assert not could_be_position(name, 32)


@pytest.mark.parametrize(
    "wrap", [int, str, Decimal, bytes, date.fromordinal, Line, Struct, lambda n: Model(item=n), lambda n: {"a": [{n}]}]
)
def test_data_is_compared(wrap):
    assert hash_of(wrap(1)) == hash_of(wrap(1)) != hash_of(wrap(2))


def test_order_clients_and_cycles_do_not_change_the_hash():
    cycle = [1]
    cycle.append(cycle)
    assert hash_of({"a": 1, "b": {0, 8}}) == hash_of({"b": {8, 0}, "a": 1})
    assert hash_of(Line(object())) == hash_of(Line(ValueError()))
    assert hash_of(cycle) == hash_of([1, object()]) != hash_of([2, object()])


SHARED = [1, "é"]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"b": (1.5, None), "a": {2, 10}, 3: b"x"}, "{'a':[10,2],'b':[1.5,None],3:b'x'}"),
        ([SHARED, {"again": SHARED}], "[[1,'é'],{'again':[1,'é']}]"),
        ([Decimal("1.50"), date(2027, 1, 5), HTTPStatus.OK, bytearray(b"x")], "['1.50','2027-01-05',200,b'x']"),
        ([Line(1), Model(item=1), Struct(1)], "[{'item':1},{'item':1},{'item':1}]"),
        ([kind({"a": 1}) for kind in (OrderedDict, UserDict, ChainMap, MappingProxyType)], "[{'a':1},{'a':1},{'a':1},{'a':1}]"),
    ],
)
def test_plain_data_keeps_the_hash_that_earlier_releases_have_stored(value, text):
    assert arguments_hash((value, 7), {"key": value}) == sha256(f"[[{text},7],{{'key':{text}}}]".encode()).hexdigest()[:16]


def test_no_property_proxy_or_lazy_mapping_is_read():
    reads = []

    @dataclass(init=False)
    class Cart:
        total: int = field(default=property(reads.append))

    class Proxy:
        __class__ = property(reads.append)

    class Remote(Mapping):
        __getitem__ = __iter__ = __len__ = lambda *arguments: reads.append(arguments)

    assert hash_of([Cart(), Proxy(), Remote()]) == hash_of([{}, object(), object()])
    assert reads == []


def test_no_orm_row_is_loaded():
    class Base(MappedAsDataclass, DeclarativeBase): ...

    class Part(Base):
        __tablename__ = "parts"
        id: Mapped[int] = mapped_column(primary_key=True)
        whole_id: Mapped[int | None] = mapped_column(ForeignKey("parts.id"), default=None)
        parts: Mapped[list["Part"]] = relationship(default_factory=list)

    engine, statements = create_engine("sqlite://"), []
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(part := Part(1, parts=[Part(2)]))
        session.commit()  # expires every attribute
        event.listen(engine, "before_cursor_execute", lambda *arguments: statements.append(arguments))
        hash_of(part)
    engine.dispose()
    assert statements == []


def linked_to_each_other(last):
    lines = [Line([number]) for number in [*range(60), last]]
    for line in lines:
        line.item += lines
    return lines[0]


def nested(last, *, depth, width):
    for _ in range(depth):
        last = [last] * width
    return last


@pytest.mark.parametrize(
    "build", [linked_to_each_other, lambda last: nested(last, depth=100, width=2), lambda last: nested(last, depth=5000, width=1)]
)
def test_shared_and_deep_data_is_compared_at_a_bounded_cost(build):
    assert hash_of(build(1)) == hash_of(build(1)) != hash_of(build(2))


@pytest.mark.parametrize(
    "build",
    [
        lambda item: lambda: item,
        lambda item: lambda own=item: own,
        lambda item: lambda *, own=item: own,
        lambda item: resolved_by(Done, after=1)(lambda: item),
    ],
)
def test_variables_of_a_lambda_are_compared(build):
    assert captured_hash(build(1)) == captured_hash(build(1)) != captured_hash(build(2))


@pytest.mark.parametrize("name", ["line0", "line"])
def test_lambda_with_other_variables_needs_a_decision_only_under_a_position(payments, name):
    def pay(claim: str, delivery: Delivery):
        item = f"item {delivery.attempt}"
        reference = delivery.once(name, lambda: payments.transfer(item))
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", reference)

    payments.send()
    with payments.worker(pay):
        if name == "line0":
            assert (payments.parked(), payments.note()) == ({"17": "step"}, OTHER_ARGUMENTS + REPEAT_WARNING)
            payments.decide(done=True)
        assert (payments.letters(), payments.calls) == (["paid item 1"], ["item 1"])


@pytest.mark.parametrize("settled_by", ["lookup", "person"])
def test_settled_lambda_is_not_skipped_for_another_item(bank, settled_by):
    def pay(claim: str, delivery: Delivery):
        item, transfer = items.pop(0), bank.transfer
        delivery.once("line0", resolved_by(lambda: Done("found"), after=1)(lambda: transfer(item)))
        raise TransientError

    items = ["tea", "tea", "rye"]
    with bank.worker(pay):
        bank.parked()
        if settled_by == "person":
            bank.decide(done=True)
        else:
            bank.history.decide("pay", "17", "new", "on call")
        wait_until(lambda: not items)
        bank.parked()
    assert bank.note() == OTHER_ARGUMENTS + REPEAT_WARNING


def shifting(payments, name, transfer):
    def pay(claim: str, delivery: Delivery):
        reference = delivery.once(name, transfer, f"line {delivery.attempt}")
        if delivery.attempt == 1:
            raise TransientError
        delivery.send("letters", reference)

    return pay


def test_step_with_a_fixed_name_is_skipped_whatever_its_arguments(payments):
    payments.send()
    with payments.worker(shifting(payments, "s3-upload", payments.transfer)):
        assert payments.letters() == ["paid line 1"]


@pytest.mark.parametrize(("done", "letter"), [(True, "paid line 1"), (False, "paid line 3")])
def test_numbered_step_with_other_arguments_needs_one_decision(payments, done, letter):
    payments.send()
    with payments.worker(shifting(payments, "ship-0", payments.transfer)):
        assert (payments.parked(), payments.note()) == ({"17": "step"}, OTHER_ARGUMENTS + REPEAT_WARNING)
        payments.decide(done=done)
        assert payments.letters() == [letter]


def test_lookup_is_not_asked_about_another_item_of_a_list(bank):
    bank.answers = [Done("another line's")]
    with bank.worker(shifting(bank, "ship-0", resolved_by(bank.find, after=1)(bank.transfer))):
        bank.parked()
        assert not bank.rerun()
    assert (bank.questions, bank.note(), bank.due_in()) == ([], OTHER_ARGUMENTS, None)
