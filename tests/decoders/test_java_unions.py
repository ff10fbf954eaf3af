"""Java data reaches a handler as the kind and with the values that were sent."""

import pickle
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any

import msgspec
import pytest
from pydantic import BaseModel, Field, RootModel, create_model, model_validator

from jmsclient import Message, MessageFormatError, MessageKind
from jmsclient.decoders import by_type, java_object
from jmsclient.trigger.declaration.decoding import decoded_argument
from jmsclient.trigger.declaration.keys import key_function
from tests.support.java_objects import JAVA_OBJECTS
from tests.support.typed_triggers import error_texts, recording_worker


def data_class(name, **fields):
    return make_dataclass(name, fields.items())


def model(name, **fields):
    return create_model(name, **{field: (hint, ...) for field, hint in fields.items()})


def struct(name, **fields):
    return msgspec.defstruct(name, list(fields.items()), tag=True)


def kinds(define, names=("Credit", "Debit")):
    return [define(name, amount=Decimal) for name in names]


def read(hint, name, decode=java_object):
    return decoded_argument(decode, hint, for_key=False)(Message(JAVA_OBJECTS[name], kind=MessageKind.OBJECT), None)


AMOUNT = Decimal("19.99")


@pytest.mark.parametrize("define", [data_class, model, struct])
def test_union_takes_the_member_with_the_name_of_the_bean(define):
    credit, debit = kinds(define)
    for hint in (credit | debit, credit | debit | None, dict | debit):
        assert read(hint, "debit") == read(Any, "debit", by_type({"": dict}, default=hint)) == debit(amount=AMOUNT)


@pytest.mark.parametrize(
    ("outer", "inner"),
    [(data_class, data_class), (data_class, model), (data_class, struct), (model, model), (model, data_class), (struct, struct)],
)
def test_nested_unions_take_the_named_members(outer, inner):
    credit, debit = kinds(inner)
    hint = outer("Book", entries=list[credit | debit], last=dict[str, credit | debit | None], term=timedelta, id=Any)
    ledger = read(hint | None, "ledger")
    assert ledger.entries == [debit(amount=AMOUNT), credit(amount=AMOUNT)]
    assert (ledger.last, ledger.term) == ({"a": debit(amount=AMOUNT)}, timedelta(days=1))


def test_names_survive_aliases_root_models_and_fields_that_need_json():
    credit, debit = kinds(model)

    class Ledger(BaseModel):
        id: str
        lines: RootModel[tuple[credit | debit, ...]] = Field(alias="entries")
        last: dict[str, credit] | dict[str, debit]

    ledger = read(Ledger, "ledger")
    assert list(map(type, [*ledger.lines.root, ledger.last["a"]])) == [debit, credit, debit]


def test_model_whose_validator_needs_dicts_cannot_choose_by_name():
    credit, debit = kinds(model)

    class Ledger(BaseModel):
        entries: list[credit | debit]

        @model_validator(mode="before")
        @classmethod
        def drop_empty(cls, data):
            return {"entries": [entry for entry in data["entries"] if entry["amount"]]}

    with pytest.raises(MessageFormatError, match="Debit could be read as"):
        read(Ledger, "ledger")


@pytest.mark.parametrize("define", [data_class, model])
def test_invalid_bean_does_not_become_another_member(define):
    union = define("Credit", amount=float) | define("Debit", amount=int)
    for hint, name in ((union, "debit"), (model("Ledger", entries=list[union]), "ledger")):
        with pytest.raises(MessageFormatError, match="amount"):
            read(hint, name)


@pytest.mark.parametrize("define", [data_class, model])
def test_union_that_has_to_guess_fails_the_message(define):
    first, second = kinds(define, ["In", "Out"])
    for decode, hint, body in (
        (java_object, first | second, JAVA_OBJECTS["debit"]),
        (java_object, model("Ledger", entries=list[first | second]), JAVA_OBJECTS["ledger"]),
        (lambda message: message.body, first | second, {"amount": 1}),
        (by_type({"entry": first | second}), Any, {"amount": 1}),
    ):
        argument = decoded_argument(decode, hint, for_key=False)
        with pytest.raises(MessageFormatError, match="Out could be read as"):
            argument(Message(body, type="entry"), None)


@pytest.mark.parametrize("hint", [dict, dict[str, Any], Any])
def test_bean_knows_its_class_and_behaves_like_a_dict(hint):
    bean = pickle.loads(pickle.dumps(read(hint, "debit")))
    assert bean.java_class == "JavaObjects$Debit"
    assert bean == Message(bean).body == Message(bean, kind=MessageKind.MAP).body == {"amount": 19.99}


def test_by_type_reads_the_body_and_the_key_of_an_object_message(jms):
    order = model("Sale", orderNo=str)
    worker, bodies = recording_worker(order, decode=by_type({"sale": order}), id_from="body.orderNo")
    jms.run(worker)
    for _ in range(2):
        jms.send("in", JAVA_OBJECTS["order"], kind=MessageKind.OBJECT, type="sale")
    assert (error_texts(jms), bodies) == ([], [order(orderNo="A-17")])


def test_key_is_found_beside_values_that_the_decoder_skips():
    for decode in (lambda message: object(), partial(java_object, skip=["JavaObjects$*", "java.time.Period"])):
        assert key_function("id_from", "body[-1]", decode)(Message(JAVA_OBJECTS["mixed"])) == "end"


def test_date_field_takes_only_midnight():
    @dataclass
    class Invoice:
        due: date
        either: date | datetime

    def convert(moment):
        return read(Invoice, "null", lambda message: {"due": moment, "either": moment})

    midnight = datetime(2027, 3, 1, tzinfo=UTC)
    assert convert(midnight) == Invoice(date(2027, 3, 1), midnight)
    with pytest.raises(MessageFormatError, match="field 'due' of Invoice has a time of day"):
        convert(midnight - timedelta(hours=1))


class EarlyLedger(BaseModel):
    entries: "list[LateEntry]"


LateEntry = model("Credit", amount=Decimal) | model("Debit", amount=Decimal)


def test_union_that_is_defined_after_its_model_takes_the_named_members():
    assert [type(entry).__name__ for entry in read(EarlyLedger, "ledger").entries] == ["Debit", "Credit"]


def test_alias_may_refer_to_itself_inside_a_union():
    credit, debit = kinds(data_class)
    tree = type("Tree", (), {})  # stands for a `type` statement, which Python 3.11 lacks
    tree.__value__ = list[tree | credit | debit]
    ledger = read(data_class("Book", entries=tree, last=Any, term=Any, id=Any), "ledger")
    assert ledger.entries == [debit(amount=AMOUNT), credit(amount=AMOUNT)]
