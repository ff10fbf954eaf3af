"""What a run of steps leaves for the next one: its progress, a late result, and doubts that `history trust` ends."""

import asyncio
import threading
from contextlib import suppress

import fakeredis
import pytest

from jmsclient import Delivery, Done, IllegalStateError, NoEffectError
from jmsclient.errors import UnfinishedStepError
from jmsclient.history import RedisHistory
from jmsclient.history.commands import Reply
from jmsclient.history.step_decisions import is_trusted
from jmsclient.history.steps import Ledger, StoredStep
from jmsclient.trigger.steps import rules
from jmsclient.trigger.steps.call_steps import CallSteps, StepHost
from jmsclient.trigger.steps.writer import MemoryWriter, MessageLedger
from tests.support.environment import needs_lua
from tests.support.lookups import LookedUpPayments
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-87")
UNKNOWN = StoredStep("doubted", 1.0, note="ended with TimeoutError")
LOST = StoredStep("doubted", 1.0, note=rules.LOST)


def steps_after(**recorded):
    ledger = MessageLedger(trigger="pay", key="17", known=Ledger(steps=recorded))
    return ledger, CallSteps(ledger, MemoryWriter(), rules.Run(token="second"), StepHost())


def fail(error):
    if error is not None:
        raise error


@pytest.mark.parametrize(
    ("recorded", "error", "has_known_outcome", "was_called"),
    [
        ({}, None, True, None),
        ({}, NoEffectError(), True, None),
        ({}, TimeoutError(), False, True),
        ({"pay": StoredStep("done", 1.0)}, None, False, None),
        ({"pay": UNKNOWN}, None, False, False),
        ({"other": StoredStep("done", 1.0)}, None, False, False),
    ],
)
def test_run_tells_what_it_has_learnt_about_the_provider(recorded, error, has_known_outcome, was_called):
    ledger, steps = steps_after(**recorded)
    with suppress(NoEffectError, UnfinishedStepError):
        steps.once("pay", fail, (error,), {})
    doubt = steps.close()
    assert (ledger.last_run.has_known_outcome, doubt and doubt.was_called) == (has_known_outcome, was_called)
    assert ledger.last_run.open_steps == set()


def test_every_error_of_a_run_shows_the_unknown_outcome_of_a_parallel_step():
    async def time_out():
        await asyncio.sleep(0.01)
        raise TimeoutError

    async def run():
        _, steps = steps_after(book=UNKNOWN)
        return await asyncio.gather(*(steps.once(name, time_out, (), {}) for name in ("pay", "book")), return_exceptions=True)

    assert [error.was_called for error in asyncio.run(run())] == [True, True]


def test_cancelled_step_stays_open():
    ledger, steps = steps_after()
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(steps.once("pay", asyncio.sleep, (TIMEOUT,), {}), 0.01))
    assert ledger.last_run.open_steps == {"pay"}


@pytest.mark.parametrize(
    ("ledger", "untrusted", "trusted"),
    [
        (Ledger(), 0, 0),
        (Ledger(steps={"a": StoredStep("done", 1.0), "b": StoredStep("not_done", 1.0)}), 0, 0),
        (Ledger(steps={"a": UNKNOWN}), None, None),
        (Ledger(steps={"a": UNKNOWN._replace(after=60), "b": UNKNOWN._replace(after=60, missing_for=20)}), 40, 40),
        (Ledger(steps={"a": UNKNOWN._replace(after=60), "b": UNKNOWN}), None, None),
        (Ledger(steps={"a": StoredStep("unstored", 1.0, after=60)}), None, None),
        (Ledger(steps={"a": LOST}).after_loss(), None, 0),
        (Ledger(steps={"a": LOST._replace(after=60)}).after_loss(), 0, 0),
        (Ledger(steps={"a": LOST, "b": UNKNOWN}).after_loss(), None, None),
        (Ledger(steps={"a": LOST._replace(after=60)}, has_gaps=True).after_loss(), None, None),
    ],
)
def test_ledger_tells_when_a_rerun_is_due(ledger, untrusted, trusted):
    assert (ledger.seconds_until_due(is_trusted=False), ledger.seconds_until_due(is_trusted=True)) == (untrusted, trusted)


@pytest.mark.parametrize(("in_doubt", "outcome"), [("run", IllegalStateError), ("park", str)])
def test_late_result_is_recorded_and_raises_if_a_rerun_continues(payments, in_doubt, outcome):
    release, outcomes = threading.Event(), []

    def pay(claim: str, delivery: Delivery):
        try:
            outcomes.append(delivery.once("pay", payments.transfer, claim))
        except IllegalStateError as error:
            outcomes.append(error)

    payments.script = [lambda: release.wait(TIMEOUT) and "late"]
    payments.send()
    with payments.worker(pay, timeout=0.2, in_doubt=in_doubt):
        wait_until(lambda: payments.calls and payments.parked())
        release.set()
        wait_until(lambda: outcomes and payments.steps() == {"pay": "done"})
    assert type(outcomes[0]) is outcome


@pytest.fixture
def restarted(broker):
    """Payments whose dead letter is parked at its step, because Redis may have lost data before the requeue."""
    server = fakeredis.FakeRedis()
    with RedisHistory(server, namespace="shop", may_forget=True) as history:
        history.trust()
        payments = LookedUpPayments(broker, history)
        payments.restart = lambda: server.delete(history._keys.mark("pay"))
        payments.script = [NoEffectError()]
        payments.send()
        with payments.worker(payments.handler()):
            wait_until(lambda: history.statistics().get("completed"))
            payments.restart()
            payments.requeue()
            assert (payments.parked(), payments.note(), payments.calls) == ({"17": "step"}, rules.LOST, ["17"])
            yield payments


@needs_lua
def test_trust_clears_a_step_that_only_a_data_loss_has_doubted(restarted):
    assert (is_trusted(restarted.history, "pay"), restarted.rerun()) == (False, False)
    restarted.history.trust()
    assert (is_trusted(restarted.history, "pay"), restarted.rerun()) == (True, True)
    assert restarted.calls == ["17", "17"]


@needs_lua
def test_trust_does_not_cover_a_later_data_loss(restarted):
    restarted.history.trust()
    restarted.restart()
    assert not restarted.rerun()
    assert restarted.calls == ["17"]


@needs_lua
def test_lookup_settles_a_step_whose_record_may_be_lost(restarted):
    restarted.answers = [Done("R1")]
    assert restarted.rerun()
    assert (restarted.letters(), restarted.calls) == (["R1"], ["17"])


def test_data_loss_does_not_hide_that_the_ledger_may_have_another_key():
    ledger = MessageLedger(trigger="pay", key="17", known=Ledger(has_gaps=True))
    task = ledger.change(lambda known: known)
    next(task)
    task.send([Reply(done=False, cautious=True)])
    assert ledger.known.without_loss().has_gaps
