"""Tests that a lane is occupied wherever its message waits. An idle lane would fetch another message into the same commit."""

import threading

import pytest

from jmsclient import Message, Status, TriggerOptions, Worker
from jmsclient.history import Claim, open_history
from jmsclient.testing import ScriptedBackend
from tests.support.waiting import TIMEOUT, wait_until
from tests.trigger.conftest import SwitchableHistory
from tests.trigger.pipeline.test_parked import Q, park
from tests.trigger.scenes.test_jms_client_provider import JMS


@pytest.fixture
def backend():
    with ScriptedBackend(JMS) as scripted:
        yield scripted


@pytest.fixture
def history():
    with open_history("memory:") as opened:
        yield opened


@pytest.mark.parametrize("step", ["claim", "handler"])
def test_lane_is_occupied_by_a_decided_message(backend, history, step):
    reached, proceed = threading.Event(), threading.Event()

    def pause_at(current):
        if current == step:
            reached.set()
            proceed.wait(TIMEOUT)

    class PausingHistory(SwitchableHistory):
        def exchange(self, commands):
            if any(isinstance(command, Claim) for command in commands):
                pause_at("claim")
            return super().exchange(commands)

    worker = Worker(backend.url, history=PausingHistory(history))

    @worker.trigger(Q, transacted=True, batch=2)
    def book(messages: list[Message]):
        pause_at("handler")

    park(history)
    history.decide(Q, "1", Status.NEW, "ada")
    with worker:
        assert reached.wait(TIMEOUT)
        is_occupied = worker.triggers[Q].pipeline.is_occupied
        proceed.set()
    assert is_occupied


def test_lane_is_occupied_while_its_message_waits_for_another_worker(backend, history, events):
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, transacted=True, concurrency=2, options=TriggerOptions(in_progress_delay=600))
    def book(message: Message):
        pass

    assert history.claim(Q, "1", token="other", source="uuid", lease=3600).claimed
    with worker:
        pipeline = worker.triggers[Q].pipeline
        backend.deliver(Q, Message("first", properties={"uuid": "1"}))
        wait_until(lambda: any(event.name == "in_progress" for event in events) and not pipeline.active_messages)
        assert pipeline.is_occupied
