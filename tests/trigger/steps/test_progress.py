"""A ledger shows for how many runs its message has made no progress."""

import pytest

from jmsclient import Done, Retry, TransientNoEffectError
from jmsclient.history.step_notes import NOT_CALLED
from jmsclient.history.steps import Ledger, StoredStep
from tests.support.lookups import AFTER

pytestmark = pytest.mark.rule("TR-88")
RETRY = Retry(5, first=0.001)


def step(state, since=None, note=None):
    return StoredStep(state, 1.0, note=note, since=since)


def runs_without_progress(bank):
    return bank.ledger().runs_without_progress(bank.history.get("pay", "17").attempt)


@pytest.mark.parametrize(
    ("steps", "runs"),
    [
        ([], 10),
        ([step("started")], 10),
        ([step("done", 4), step("started", 8)], 3),
        ([step("started", 2), step("done", 9), step("started", 8)], 9),
        ([step("done", 4), step("done", 7), step("not_done")], 4),
        ([step("done", 4), step("doubted", 10, NOT_CALLED)], 7),
        ([step("done", 40)], 10),
    ],
    ids=["no step", "first run", "later step", "parallel", "all finished", "uncalled", "before a requeue"],
)
def test_runs_count_from_the_last_progress(steps, runs):
    assert Ledger(steps=dict(zip("abc", steps, strict=False))).runs_without_progress(10) == runs


def test_first_run_stores_no_attempt(bank):
    with bank.worker(bank.handler()):
        bank.parked()
    assert b"since" not in bank.history.lookup("pay", "17", source="steps").value


def test_refusals_before_the_doubt_do_not_count(bank):
    bank.script = [TransientNoEffectError("429")] * 3 + [TimeoutError()]
    with bank.worker(bank.handler(), retry=RETRY):
        bank.parked()
    assert (len(bank.calls), runs_without_progress(bank)) == (4, 1)


@pytest.mark.parametrize("refusals", [0, 2])
def test_repeated_call_is_no_progress(bank, refusals):
    bank.script = [TimeoutError(), *[TransientNoEffectError("429")] * refusals, TimeoutError()]
    with bank.worker(bank.handler(), retry=RETRY):
        bank.parked()
        bank.rerun()
        assert not bank.rerun(waited=AFTER)
    assert (len(bank.calls), runs_without_progress(bank)) == (2 + refusals, 3 + refusals)


@pytest.mark.parametrize("answers", [[Done("paid")], []], ids=["found", "called again"])
def test_finished_step_is_progress(bank, answers):
    with bank.worker(bank.handler()):
        bank.parked()
        bank.rerun()
        bank.answers = answers
        assert bank.rerun(waited=AFTER)
    assert bank.ledger().runs_without_progress(3) == 1
