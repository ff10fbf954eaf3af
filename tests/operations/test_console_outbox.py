"""The console shows the outbox backlog."""

import pytest

from jmsclient.history.commands import Complete, Outgoing
from jmsclient.history.outbox import OutboxQueue


@pytest.mark.real
def test_outbox_backlog_and_refusals_are_shown_without_a_relay(shop, visit, monkeypatch):
    monkeypatch.setattr("jmsclient.operations.console.problems.MAX_OUTBOX_AGE", 0.0)
    queue, store = OutboxQueue("book", "queue:///invoices"), shop.history.outbox
    shop.history.exchange([Complete(trigger="book", id="1", token="t", outgoing=[Outgoing(queue.destination, "", b"")] * 3)])
    store.settle(queue, "relay", [], {store.take(queue, "relay", 60)[0][0]: "too large"})
    assert shop.wait_for_problem("refused 1 outbox message")["level"] == "wrong"
    assert shop.wait_for_problem("Outbox messages have waited")["level"] == "look"
    shown = visit(shop.address).get_by_role("region", name="Outbox").inner_text()
    assert "2 waiting, 1 refused" in shown
    assert "from book, oldest" in shown
