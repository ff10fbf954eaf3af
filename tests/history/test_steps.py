"""The stored form of a ledger, which workers and commands of release 0.18.0 share."""

import json

import pytest

from jmsclient.history.commands import Replace
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.step_decisions import read_ledger
from jmsclient.history.steps import KIND, Ledger, StoredRefusal, StoredStep
from jmsclient.testing import ManualClock

pytestmark = pytest.mark.rule("TR-87")
FIRST_FIELDS = StoredStep("started", 1.5, run="first")
ASKED = FIRST_FIELDS._replace(
    arguments="a1", lookup="bank.find", after=600.0, missing_for=0.0, missed_by="second", failure="failed", repeated_for=5.0
)
STORED = (
    '[1,1,null,2,{"pay":["started",1.5,null,"first"],"":["not_done",0,{"pay":[1843812086,{"arguments":"a1","lookup":"bank.find",'
    '"after":600.0,"missing_for":0.0,"missed_by":"second","failure":"failed","repeated_for":5.0}]}]}]'
)


def read(value, *, age=0):
    clock = ManualClock()
    with MemoryHistory(clock=clock) as history:
        history.exchange([Replace(trigger="pay", id="17", source=KIND, token="t", value=value.encode())])
        clock.advance(age)
        return read_ledger(history, "pay", "17")


def written(ledger):
    return ledger.replacement("pay", "17").value.decode()


def test_later_fields_are_stored_in_a_row_that_looks_like_a_step():
    assert written(Ledger(steps={"pay": ASKED}).after_loss().with_step("pay", ASKED)) == STORED
    ledger = read(STORED, age=10)
    assert (ledger.steps, ledger.are_gaps_from_loss) == ({"pay": ASKED._replace(missing_for=10.0, repeated_for=15.0)}, True)


def test_refusal_and_captured_variables_are_later_fields():
    step = StoredStep("not_done", 1.5, captured="c1", refusal=StoredRefusal("bank.Declined", ["no"], {"code": 51}, "Declined: no"))
    stored = (
        '[1,1,null,false,{"pay":["not_done",1.5,null],"":["not_done",0,{"pay":[658741028,{"captured":"c1",'
        '"refusal":["bank.Declined",["no"],{"code":51},"Declined: no"]}]}]}]'
    )
    assert written(Ledger(steps={"pay": step})) == stored
    assert read(stored).steps["pay"].to_step("pay").refusal == "Declined: no"
    assert read(stored).steps == {"pay": step}


def test_ledger_without_later_fields_keeps_the_earlier_form():
    stored = '[1,1,null,true,{"pay":["started",1.5,null,"first"]}]'
    assert written(Ledger(steps={"pay": FIRST_FIELDS}, has_gaps=True)) == stored
    assert (read(stored).has_gaps, read(stored).are_gaps_from_loss) == (True, False)


@pytest.mark.parametrize(
    "row", [["started", 2.5, None, "third"], ["doubted", 1.5, None, "first", False, "ended with OSError"], None]
)
def test_later_fields_are_ignored_once_an_earlier_release_has_changed_their_step(row):
    *header, rows = json.loads(STORED)
    rows = {"": rows[""]} | ({"pay": row} if row else {})
    assert read(json.dumps([*header, rows])).steps == ({"pay": StoredStep(*row)} if row else {})


def test_unknown_later_field_is_ignored():
    assert read(STORED.replace('"failure"', '"future"')).steps == {"pay": ASKED._replace(failure=None)}
