"""A message whose commit was not confirmed runs again only if its return proves the rollback."""

import math
import time

import pytest

from jmsclient import Delivery, Status, TriggerOptions, Worker
from jmsclient.errors import TransactionInDoubtError
from jmsclient.history import open_history
from jmsclient.testing import TestBroker
from jmsclient.transport.contract import Receiver
from jmsclient.trigger.execution.transaction import HandlerTransaction
from tests.support.recorded import named
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-37")


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Lose the first commit. `returns` is the provenance of each later delivery. Return the runs and the parked reasons."""

    def run(*returns, first=("first", 0.0), lease=600, **settings):
        def lose_commit(self):
            monkeypatch.setattr(HandlerTransaction, "_commit", commit)
            self.transport_session.rollback(redelivery_delay=0, deadline=None)
            raise TransactionInDoubtError("no answer")

        def provenance(self, arrival):
            return [first, *returns][deliveries.setdefault(arrival, len(deliveries))]

        def book(delivery: Delivery):
            runs.append((len(deliveries), delivery.rerun_after_rollback))

        commit, deliveries, runs = HandlerTransaction._commit, {}, []
        monkeypatch.setattr(HandlerTransaction, "_commit", lose_commit)
        monkeypatch.setattr(Receiver, "provenance", provenance)
        with open_history(f"sqlite:{tmp_path}/history.db") as history:
            worker = Worker(history=history)
            worker.trigger("orders", transacted=True, lease=lease, **settings)(book)
            with TestBroker(worker) as broker:
                broker.send("orders", "a")
                wait_until(lambda: len(runs) > 1 or history.in_doubt())
                return runs[1:], [parked.reason for parked in history.in_doubt()]

    return run


@pytest.mark.slow
def test_fresh_return_runs_without_waiting_for_the_lease(run):
    assert run(("first", 0.0)) == ([(2, True)], [])


@pytest.mark.slow
@pytest.mark.parametrize("age", [100.0, math.inf])
def test_old_or_lost_copy_is_fetched_again_before_it_runs(run, age):
    assert run(("first", age), ("first", 0.0)) == ([(3, True)], [])


@pytest.mark.parametrize(
    "provenance", [("repeat", 0.0), *(pytest.param(each, marks=pytest.mark.slow) for each in (("first", None), None))]
)
def test_message_without_proof_is_parked(run, provenance):
    assert run(*[provenance] * 20, lease=0.5) == ([], ["abandoned"])


def test_unidentified_message_is_parked_without_waiting_for_the_lease(run, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.policies.rollback_proofs.DEAD_OWNER_DELAY", 0.4)
    started = time.monotonic()
    assert run(*[None] * 20, first=None, options=TriggerOptions(in_progress_delay=0.1)) == ([], ["abandoned"])
    assert time.monotonic() - started > 0.35  # a slow commit may still arrive


@pytest.mark.slow
def test_resolver_decides_without_waiting_for_the_lease(run):
    assert run(("first", 0.0), resolver=lambda request: Status.IN_DOUBT) == ([], ["resolver"])


@pytest.mark.slow
def test_proof_makes_the_message_new_under_the_run_policy(run, events):
    assert run(("first", 100.0), ("first", 0.0), lease=0.2, in_doubt="run") == ([(3, True)], [])  # it returns after its lease
    assert not named(events, "in_doubt")
