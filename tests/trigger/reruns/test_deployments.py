"""A new lookup or a rollback finishes a parked message without a decision, and no change of the handler repeats a call."""

import logging
import threading
from itertools import count

import pytest

from jmsclient import Delivery, Done, NotDone, resolved_by
from jmsclient.history.step_notes import NOT_CALLED
from jmsclient.history.steps import Ledger, StoredStep
from jmsclient.trigger.steps import rules
from tests.support.recorded import named
from tests.support.shipping import AFTER
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-88")


def handler_with(shipping, *names, lookup=None):
    book = resolved_by(lookup or shipping.find, after=AFTER)(shipping.book)

    def ship(parcel: str, delivery: Delivery):
        shipping.attempts[parcel] = delivery.attempt
        for name in names:
            delivery.once(name() if callable(name) else name, book, parcel)
        shipping.finished.append(parcel)

    return ship


def park(shipping, outcome, *, lookup=True, properties=None, **settings):
    shipping.script["a1"] = [outcome]
    shipping.answers.clear()
    shipping.send("a1", properties=properties)
    with shipping.worker(lookup=lookup, **settings):
        shipping.until(shipping.parked)
    shipping.answers.set()


def run_until_reported(shipping, handler, **settings):
    """Let the handler rerun the message several times."""
    attempt = shipping.attempts["a1"]
    with shipping.worker(handler, **settings):
        shipping.until(lambda: shipping.attempts["a1"] >= attempt + 4)
        assert shipping.needing_person() == 1


@pytest.mark.parametrize(("outcome", "calls"), [("late", 1), (TimeoutError(), 2)], ids=["done", "not done"])
def test_new_lookup_finishes_a_step_that_was_parked_without_one(shipping, outcome, calls):
    park(shipping, outcome, lookup=False, order_by="customer")
    shipping.send("a2")
    with shipping.worker(order_by="customer"):
        shipping.until_finished(2)
    assert (shipping.calls.count("a1"), shipping.effects) == (calls, ["a1", "a2"])


def test_each_start_reruns_a_step_without_a_lookup_once_and_reports_it_meanwhile(shipping):
    def ship(parcel: str, delivery: Delivery):
        begun.set()
        end.wait(TIMEOUT)
        shipping.handler(lookup=False)(parcel, delivery)

    park(shipping, "late", lookup=False)
    for attempt in (2, 3):
        begun, end = threading.Event(), threading.Event()
        with shipping.worker(ship):
            shipping.until(lambda begun=begun: begun.is_set() and not shipping.trigger.reruns.is_starting)
            during_rerun = shipping.needing_person()
            end.set()
            shipping.until(shipping.parked)
            shipping.polls_pass()
            assert (during_rerun, shipping.needing_person(), shipping.attempts) == (1, 1, {"a1": attempt})
    assert shipping.calls == ["a1"]


@pytest.mark.parametrize(
    ("before", "after", "properties"),
    [
        ({"in_doubt": "park"}, {"in_doubt": "park"}, {}),
        ({"concurrency": 2}, {"concurrency": 2}, {"JMSXGroupID": "a"}),
        ({"in_doubt": "park", "order_by": "customer"}, {"order_by": "customer"}, {}),
    ],
    ids=["another policy", "group", "no place in a line"],
)
def test_start_reruns_nothing_that_could_be_repeated_or_overtaken(shipping, before, after, properties):
    park(shipping, "late", lookup=False, properties=properties, **before)
    with shipping.worker(**after):
        shipping.polls_pass()
    assert (shipping.parked(), shipping.attempts) == ({"a1": "step"}, {"a1": 1})


@pytest.mark.parametrize("names", [["renamed"], ["inserted", "book"]], ids=["renamed", "inserted"])
@pytest.mark.parametrize(("outcome", "calls"), [("late", 1), (TimeoutError(), 2)], ids=["done", "not done"])
def test_rollback_finishes_a_message_whose_steps_had_changed(shipping, events, names, outcome, calls):
    park(shipping, outcome)
    run_until_reported(shipping, handler_with(shipping, *names))
    assert (shipping.calls, named(events, "in_doubt")[-1].level) == (["a1"], logging.ERROR)
    with shipping.worker():
        shipping.until_finished(1)
    assert (len(shipping.calls), shipping.effects) == (calls, ["a1"])
    assert [step.name for step in shipping.history.steps("ship", "a1")] == ["book"]


def test_rollback_finishes_a_message_whose_lookup_had_changed(shipping):
    park(shipping, TimeoutError())
    run_until_reported(shipping, handler_with(shipping, "book", lookup=lambda parcel: NotDone()))
    assert shipping.calls == ["a1"]
    with shipping.worker():
        shipping.until_finished(1)
    assert shipping.effects == ["a1"]


def test_changed_lookup_can_still_find_the_effect(shipping):
    park(shipping, "late")
    answers = [NotDone(), NotDone(), NotDone(), Done("a1")]
    with shipping.worker(handler_with(shipping, "book", lookup=lambda parcel: answers.pop(0))):
        shipping.until_finished(1)
    assert shipping.calls == ["a1"]


def test_name_that_changes_in_each_run_does_not_grow_the_ledger(shipping):
    numbers = count(100)
    park(shipping, "late")
    run_until_reported(shipping, handler_with(shipping, lambda: f"book {next(numbers)}"))
    assert (shipping.calls, len(shipping.history.steps("ship", "a1"))) == (["a1"], 2)


UNCALLED = StoredStep("doubted", 1.0, note=NOT_CALLED)
STARTED = StoredStep("started", 2.0, run="now")


def start(steps, name, asked=(), **fields):
    return rules.start(Ledger(steps=steps, **fields), rules.Run(token="now"), name, STARTED, {*asked, name}).steps


@pytest.mark.rule("TR-87")
def test_uncalled_step_keeps_its_time_while_it_would_pass_over_another():
    step = start({"pay": StoredStep("done", 1.0), "new": UNCALLED}, "new")["new"]
    assert (step.is_uncalled, step.at) == (True, UNCALLED.at)


@pytest.mark.rule("TR-87")
def test_uncalled_step_is_called_once_it_passes_over_no_other():
    assert start({"pay": StoredStep("not_done", 1.0), "new": UNCALLED}, "new")["new"] == STARTED


@pytest.mark.rule("TR-87")
def test_uncalled_step_is_not_called_if_the_record_of_its_call_may_be_lost():
    assert start({"new": UNCALLED}, "new", has_gaps=True)["new"].may_be_lost
    assert Ledger(steps={"new": UNCALLED}).after_loss().steps == {}


@pytest.mark.rule("TR-87")
def test_uncalled_step_stays_until_the_run_has_asked_for_every_recorded_one():
    steps = {"pay": StoredStep("done", 1.0), "ship": StoredStep("done", 1.0), "new": UNCALLED}
    assert rules.start(Ledger(steps=steps), rules.Run(token="now"), "pay", STARTED, {"pay"}) is None
    assert list(start(steps, "ship", ["pay"])) == ["pay", "ship"]
