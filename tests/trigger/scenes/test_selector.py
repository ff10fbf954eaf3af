"""Tests that a trigger handles only messages that match its selector, and that an invalid selector fails at start."""

from __future__ import annotations

import pytest

from jmsclient import Message, Worker
from jmsclient.errors import InvalidSelectorError
from jmsclient.testing import TestBroker
from tests.support.waiting import wait_until


def test_trigger_handles_only_messages_matching_selector() -> None:
    worker = Worker()
    handled: list[object] = []

    @worker.trigger("orders", selector="amount > 100")
    def large(message: Message) -> None:
        handled.append(message.properties["amount"])

    @worker.trigger("orders", name="small", selector="NOT amount > 100")
    def small(message: Message) -> None:
        handled.append(f"small {message.properties['amount']}")

    with TestBroker(worker) as broker:
        for amount in (50, 150, 70, 170):
            broker.send("orders", Message("", properties={"amount": amount}))
        broker.send("orders", Message("", properties={"weight": 1}))
        wait_until(lambda: len(handled) == 4)
        assert ["amount" in message.properties for message in broker.messages("orders")] == [False]
    assert sorted(handled, key=str) == [150, 170, "small 50", "small 70"]


def test_invalid_selector_error_names_trigger() -> None:
    worker = Worker()

    @worker.trigger("orders", name="billing", selector="amount >> 100")
    def large(message: Message) -> None:
        raise AssertionError("never runs")

    expected_text = "trigger 'billing': selector, column 9: found '>', expected a value"
    with pytest.raises(InvalidSelectorError, match=expected_text), TestBroker(worker):
        pass
