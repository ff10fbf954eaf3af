"""A duplicate that meets a dead letter which an operator has requeued through the history."""

import pytest

from jmsclient import Message, Worker
from jmsclient.history import open_history
from jmsclient.message.dead_letter import TRIGGER
from jmsclient.operations.dead_letters import park_for_trigger
from jmsclient.trigger.pipeline.parked import DecidedCopies
from tests.support.waiting import wait_until


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize("in_doubt", ["park", "dead_letter", "run"])
def test_duplicate_of_a_requeued_dead_letter_is_neither_in_doubt_nor_run(backend, tmp_path, monkeypatch, in_doubt):
    ran, polls, tick = [], [], DecidedCopies.tick
    monkeypatch.setattr(DecidedCopies, "tick", lambda *arguments: polls and tick(*arguments))  # the duplicate comes first
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        letter = Message("requeued", properties={"uuid": "1", TRIGGER: "book"})
        assert park_for_trigger(history, letter, "ada") is None
        worker = Worker(backend.url, history=history)

        @worker.trigger("orders", name="book", in_doubt=in_doubt, error_destination="errors")
        def book(body: str):
            ran.append(body)

        with worker:
            trigger = worker.triggers["book"]
            backend.deliver("queue:///orders", Message("duplicate", properties={"uuid": "1"}))
            wait_until(lambda: backend.settlements or trigger.counters["in_progress"])
            polls.append(True)
            trigger.pipeline.poll_decided()
            wait_until(lambda: backend.settlements and "requeued" in ran)
    assert (ran, backend.waiting("queue:///errors")) == (["requeued"], [])
