"""A message that was dead-lettered for reusing a key runs once if it is requeued. TR-47."""

import pytest

from jmsclient import Message, TriggerOptions, Worker
from jmsclient.history.memory import MemoryHistory
from jmsclient.message import MessageKind, PlainContent
from jmsclient.operations.dead_letters import park_for_trigger
from jmsclient.trigger.state.work_item import readable_body_hash, separate_id
from tests.support.waiting import wait_until


def deliver(backend, content):
    settled = len(backend.settlements)
    backend.deliver("orders", content)
    wait_until(lambda: len(backend.settlements) > settled)


def deliver_two_bodies(backend):
    for body in ("tea", "milk"):
        deliver(backend, PlainContent(kind=MessageKind.TEXT, body=body, message_id="ID:17"))


@pytest.mark.parametrize("body_check", [None, True, lambda message: message.text], ids=["default", "all", "function"])
@pytest.mark.parametrize("failures", [0, 1])
@pytest.mark.slow_except(2)
def test_other_body_succeeds_once_however_often_it_is_requeued(backend, body_check, failures):
    worker, runs = Worker(backend.url, history="memory:"), []

    @worker.trigger("orders", error_destination="errors", options=TriggerOptions(body_check=body_check))
    def book(order: str):
        runs.append(order)
        assert order == "tea" or runs.count("milk") > failures

    with worker:
        deliver_two_bodies(backend)
        assert runs == ["tea"]
        for _ in range(3):
            deliver(backend, backend.waiting("errors")[-1])
    assert (runs, len(backend.waiting("errors"))) == (["tea", *["milk"] * (1 + failures)], 1 + failures)


def test_other_body_runs_once_if_it_is_requeued_through_the_history(backend):
    history, runs = MemoryHistory(), []
    worker = Worker(backend.url, history=history)

    @worker.trigger("orders", error_destination="errors")
    def book(order: str):
        runs.append(order)

    with worker:
        deliver_two_bodies(backend)
    letter = Message.received(backend.waiting("errors")[0], 1)
    assert park_for_trigger(history, letter, "operator") is None
    with worker:
        wait_until(lambda: runs == ["tea", "milk"])
    assert park_for_trigger(history, letter, "operator") == "it was already requeued and processed"


def test_other_body_is_claimed_again_after_a_crash(backend):
    history, runs = MemoryHistory(), []
    worker = Worker(backend.url, history=history)

    @worker.trigger("orders", error_destination="errors", in_doubt="run")
    def book(order: str):
        runs.append(order)

    with worker:
        deliver_two_bodies(backend)
        [letter] = backend.waiting("errors")
        history.claim("queue:///orders", separate_id("ID:17", readable_body_hash(letter)), source="id_reused", lease=0.0)
        for _ in range(2):
            deliver(backend, letter)
        assert (runs, worker.triggers["orders"].counters["abandoned"]) == (["tea", "milk"], 1)


def test_other_body_that_has_run_under_the_expired_key_is_not_requeued_again(backend):
    def worker_with(history):
        worker = Worker(backend.url, history=history)
        worker.trigger("orders", error_destination="errors")(lambda: None)
        return worker

    with worker_with(MemoryHistory()):
        deliver_two_bodies(backend)
    [letter] = backend.waiting("errors")
    with worker_with(emptied := MemoryHistory()):
        deliver(backend, letter)
    assert park_for_trigger(emptied, Message.received(letter, 1), "operator") == "it was already requeued and processed"
