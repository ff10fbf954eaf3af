"""A finished step is doubted for changed arguments only if its name could be a position in a list."""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal

import msgspec
import pydantic
import pytest

from jmsclient import Delivery, Done, TransientError, resolved_by
from jmsclient.history.steps import REPEAT_WARNING
from jmsclient.trigger.steps.arguments import arguments_hash, could_be_position
from jmsclient.trigger.steps.rules import OTHER_ARGUMENTS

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


@pytest.mark.parametrize("name", ["0", "ship-0", "ship_32", "line 07 of order", "ship[3]", "4711/2"])
def test_small_separate_number_could_be_a_position(name):
    assert could_be_position(name, 1)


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
