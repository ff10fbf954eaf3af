"""Tests a key's order after a redelivery, on a receiver that has a session per message, as Java clients have."""

import pytest

from jmsclient import Message, Worker
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.transport.contract import Verb
from tests.support.waiting import TIMEOUT, wait_until


@pytest.mark.rule("TR-71")
@pytest.mark.parametrize(("patience", "released"), [(TIMEOUT, 1), (0, 3)], ids=["returns in time", "returns late"])
def test_later_messages_are_released_only_if_the_failed_one_returns_late(backend, monkeypatch, patience, released):
    monkeypatch.setattr(ScriptedReceiver, "has_session_per_message", True)
    monkeypatch.setattr("jmsclient.trigger.state.settlements.RETURN_TIMEOUT", patience)
    worker, ran = Worker(backend.url, history="memory:"), []

    @worker.trigger("orders", concurrency=3, order_by="customer", on_error="redeliver")
    def book(order: str):
        ran.append(order)
        if len(ran) == 1:
            wait_until(lambda: trigger.buffer["buffered"] == 2)
            raise ValueError(order)

    with worker:
        trigger = worker.triggers["orders"]
        ids = backend.deliver("orders", [Message(order, properties={"customer": "ada"}) for order in "abc"])
        wait_until(lambda: len(ran) == 4)
    assert "".join(ran) == "aabc"
    assert {each.message_id for each in backend.settlements if each.verb is not Verb.ACCEPT} == set(ids[:released])
