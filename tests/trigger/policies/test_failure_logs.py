"""Tests the log output for failed handlers (TR-45, TR-57)."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from jmsclient import Delivery, Message, Retry, Worker
from jmsclient.testing import Jms


@dataclass
class Order:
    count: int

    def __post_init__(self) -> None:
        if self.count < 0:
            raise ValueError("a negative count")


@pytest.mark.rule("TR-57")
def test_successful_retry_is_logged(jms: Jms, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "jmsclient")
    worker = Worker()

    @worker.trigger("orders", retry=Retry(3, first=0.001))
    def book(order: Order, delivery: Delivery) -> None:
        if delivery.attempt < order.count:
            raise ConnectionRefusedError

    jms.run(worker)
    for count in (3, 1):
        jms.send("orders", {"count": count})
    jms.settled()
    assert (caplog.text.count("succeeded in"), caplog.text.count("succeeded in attempt 3")) == (1, 1)


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize(("body", "traced"), [("{", False), ({"count": "x"}, False), ({"count": -1}, True), ({"count": 1}, True)])
def test_invalid_body_logs_traceback_only_for_application_errors(
    jms: Jms, caplog: pytest.LogCaptureFixture, body: object, traced: bool
) -> None:
    worker = Worker()

    @worker.trigger("orders")
    def book(order: Order, message: Message) -> None:
        message.get_body(list)

    jms.run(worker)
    jms.send("orders", body)
    assert len(jms.dead_letters) == 1
    assert "failed: MessageFormatError" in caplog.text
    assert ("Traceback" in caplog.text) == traced
