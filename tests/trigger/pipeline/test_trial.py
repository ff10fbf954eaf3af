"""After unknown outcomes have suspended a trigger, it resumes with one message at a time."""

import threading

import pytest

from jmsclient import Delivery, NoEffectError, Retry, TransientNoEffectError, TriggerOptions
from jmsclient.history.steps import Ledger, StoredStep
from jmsclient.testing import TestBroker
from jmsclient.trigger.pipeline import parked
from jmsclient.trigger.pipeline.suspension import MONITOR
from jmsclient.trigger.reruns import outlook
from tests.support.payments import DurableHistory
from tests.support.recorded import named
from tests.support.shipping import Shipping
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-59")
BREAKER = {"concurrency": 4, "on_retry_failure": "suspend", "suspend_after": 2, "lookup": False}
each_kind_of_lane = pytest.mark.parametrize("settings", [{}, {"transacted": True}, {"order_by": "customer"}], ids=str)


@pytest.fixture
def shipping(monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.005)
    monkeypatch.setattr("jmsclient.trigger.pipeline.admission.RECHECK_INTERVAL", 0.005)
    with TestBroker() as broker:
        yield Shipping(broker, DurableHistory())


def is_suspended(shipping):
    return all(pipeline.suspended for pipeline in shipping.trigger.pipelines) and not shipping.trigger.active_messages


def fail_twice(shipping, error=TimeoutError):
    shipping.script |= {"x1": [error("no answer")], "y1": [error("no answer")]}
    shipping.send("x1", "y1")
    shipping.until(lambda: is_suspended(shipping))
    shipping.calls.clear()


def hold(shipping, *parcels):
    """Send parcels whose calls last until the returned event is set."""
    end = threading.Event()
    shipping.script |= {parcel: [end] for parcel in parcels}
    shipping.send(*parcels)
    return end


def calls_at_once(shipping, expected):
    """Return the number of simultaneous calls that four further messages lead to."""
    parcels = ("k1", "l1", "m1", "n1")
    before, end = len(shipping.calls), hold(shipping, *parcels)
    shipping.until(lambda: len(shipping.calls) >= before + expected)
    if expected < 4:
        end.wait(0.1)
    count = len(shipping.calls) - before - sum(parcel in shipping.effects for parcel in parcels)  # a held call ends at last
    end.set()
    return count


@each_kind_of_lane
def test_each_resume_costs_one_message_while_the_outage_lasts(shipping, settings):
    parcels = [f"{customer}1" for customer in "abcdefgh"]
    shipping.script |= {parcel: [TimeoutError()] for parcel in parcels}
    with shipping.worker(**BREAKER, **settings):
        fail_twice(shipping)
        shipping.send(*parcels)
        for resumes in range(1, 4):
            shipping.trigger.resume(MONITOR)
            shipping.until(lambda resumes=resumes: len(shipping.parked()) >= 2 + resumes and is_suspended(shipping))
            assert len(shipping.calls) == resumes


@each_kind_of_lane
@pytest.mark.parametrize("outcome", [None, NoEffectError("declined")], ids=["success", "refusal"])
def test_known_outcome_ends_the_trial(shipping, settings, outcome):
    with shipping.worker(**BREAKER, **settings):
        fail_twice(shipping)
        shipping.script["a1"] = [outcome]
        shipping.send("a1")
        shipping.trigger.resume(MONITOR)
        shipping.until(lambda: shipping.calls and not shipping.trigger.active_messages)
        assert calls_at_once(shipping, 4) == 4


def test_timeout_starts_a_trial(shipping):
    with shipping.worker(**BREAKER, timeout=0.3):
        end = hold(shipping, "a1")
        shipping.until(lambda: is_suspended(shipping))
        shipping.trigger.resume(MONITOR)
        assert calls_at_once(shipping, 1) == 1
        end.set()


def test_resume_by_an_operator_ends_the_trial(shipping):
    with shipping.worker(**BREAKER):
        fail_twice(shipping)
        shipping.trigger.resume(MONITOR)
        shipping.trigger.resume("on call")
        assert calls_at_once(shipping, 4) == 4


@pytest.mark.parametrize("error", [NoEffectError, TransientNoEffectError], ids=["declined", "exhausted retries"])
def test_other_failures_start_no_trial(shipping, error):
    with shipping.worker(**BREAKER | {"concurrency": 6}):
        fail_twice(shipping, error)
        shipping.script.clear()
        shipping.trigger.resume(MONITOR)
        shipping.until(lambda: not is_suspended(shipping))
        assert not shipping.trigger._lane_group.trial.is_on


class ReadTimeout(Exception):  # noqa: N818  # the name by which a client's timeout is recognised
    pass


def without_step(shipping):
    def ship(parcel: str):
        shipping.book(parcel)

    return ship


def test_clients_timeout_outside_a_step_starts_no_trial(shipping):
    with shipping.worker(without_step(shipping), **BREAKER, in_doubt="park"):
        fail_twice(shipping, ReadTimeout)
        assert shipping.parked() == {"x1": "timeout", "y1": "timeout"}
        shipping.trigger.resume(MONITOR)
        assert calls_at_once(shipping, 4) == 4


def test_clients_timeout_inside_a_step_starts_a_trial(shipping):
    with shipping.worker(**BREAKER, in_doubt="park"):
        fail_twice(shipping, ReadTimeout)
        shipping.trigger.resume(MONITOR)
        assert calls_at_once(shipping, 1) == 1


def test_clients_timeout_outside_a_step_neither_ends_a_trial_nor_suspends_at_once(shipping):
    shipping.script["a1"] = [ReadTimeout()]
    with shipping.worker(without_step(shipping), **BREAKER, in_doubt="park"):
        shipping.trigger._lane_group.trial.begin()
        shipping.send("a1")
        shipping.until(lambda: shipping.parked() and not shipping.trigger.active_messages)
        assert calls_at_once(shipping, 1) == 1


def test_unknown_outcome_before_a_success_starts_no_trial_for_later_failures(shipping):
    with shipping.worker(**BREAKER):
        shipping.script["a1"] = [TimeoutError("no answer")]
        shipping.send("a1")
        shipping.until(lambda: shipping.parked() and not shipping.trigger.active_messages)
        shipping.send("b1")
        shipping.until(lambda: len(shipping.calls) == 2 and not shipping.trigger.active_messages)
        fail_twice(shipping, NoEffectError)
        shipping.trigger.resume(MONITOR)
        assert not shipping.trigger._lane_group.trial.is_on
        assert calls_at_once(shipping, 4) == 4


def test_message_that_awaits_its_retry_leaves_the_place_and_waits_for_it(shipping, events):
    with shipping.worker(**BREAKER, retry=Retry(1, first=0.02)):
        fail_twice(shipping)
        shipping.script["a1"] = [TransientNoEffectError("busy")]
        shipping.send("a1")
        end = hold(shipping, "b1")
        shipping.trigger.resume(MONITOR)
        shipping.until(lambda: "b1" in shipping.calls)
        end.wait(0.1)
        assert shipping.calls == ["a1", "b1"]
        end.set()
        shipping.until(lambda: sorted(shipping.finished) == ["a1", "b1"])


@pytest.mark.parametrize("state", ["started", "done"])
def test_step_that_was_not_called_is_no_failure_and_ends_no_trial(shipping, state):
    with shipping.worker(**BREAKER):
        fail_twice(shipping)
        for parcel in ("a1", "b1", "c1"):
            shipping.history.exchange([Ledger(steps={"book": StoredStep(state, 1.0, parcel)}).replacement("ship", parcel)])
        shipping.send("a1", "b1", "c1")
        shipping.trigger.resume(MONITOR)
        shipping.until(lambda: len(shipping.attempts) == 5 and not shipping.trigger.active_messages)
        assert calls_at_once(shipping, 1) == 1


def test_follower_neither_holds_nor_ends_the_trial(shipping):
    with shipping.worker(**BREAKER, order_by="customer"):
        fail_twice(shipping)
        shipping.send("x2", "y2", "x3")
        shipping.trigger.resume(MONITOR)
        shipping.until(lambda: len(shipping.parked()) == 5)
        assert calls_at_once(shipping, 1) == 1


def test_own_rerun_never_suspends(shipping, events, monkeypatch):
    monkeypatch.setattr(outlook, "MAX_BACKOFF", 0.02)
    with shipping.worker(**BREAKER | {"lookup": True}):
        fail_twice(shipping)
        shipping.script |= {"x1": [TimeoutError()] * 2, "y1": [TimeoutError()] * 2}
        shipping.trigger.resume(MONITOR)
        shipping.until_finished(2)
    assert len(named(events, "suspended")) == 1


def test_call_from_before_the_resume_ends_no_trial(shipping):
    def ship(parcel: str, delivery: Delivery):
        if parcel == "slow":
            began.set()
            end.wait(TIMEOUT)
        handler(parcel, delivery)

    handler, began, end = shipping.handler(lookup=False), threading.Event(), threading.Event()
    with shipping.worker(ship, **BREAKER):
        shipping.send("slow")
        began.wait(TIMEOUT)
        shipping.trigger._lane_group.trial.begin()
        end.set()
        shipping.until(lambda: shipping.finished and not shipping.trigger.active_messages)
        assert calls_at_once(shipping, 1) == 1


def test_next_active_replica_continues_the_trial(shipping):
    settings = BREAKER | {"order_by": "customer", "options": TriggerOptions()}
    with shipping.worker(**settings):
        fail_twice(shipping)
    with shipping.worker(**settings):
        assert shipping.trigger.role == "active"
        assert calls_at_once(shipping, 1) == 1
