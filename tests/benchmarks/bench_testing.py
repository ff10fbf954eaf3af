"""Measures the time per simulated crash in `jms.crash_everywhere`, without an application database."""

from __future__ import annotations

import time

from bench_pairs import Ratio, Size

from jmsclient import Delivery, Worker
from jmsclient.testing import Jms


def a_thousand_crashes(size: Size) -> float:
    """Return the seconds for 1,000 crashes of a handler that sends an invoice, including each restart and check."""
    worker = Worker("amqp://production.invalid", history="redis://production.invalid")

    @worker.trigger("orders")
    def book(order: str, delivery: Delivery) -> None:
        delivery.send("invoices", order)

    def check(jms: Jms) -> None:
        assert len(jms.messages("invoices")) == 1 or jms.in_doubt

    crashes, started = 0, time.perf_counter()
    with Jms() as jms:
        while crashes < size.few / 5:
            crashes += jms.crash_everywhere(worker, [("orders", "tea")], check=check)
    return (time.perf_counter() - started) / crashes * 1000


RATIOS = (
    Ratio(
        name="crash_everywhere: seconds for a thousand crashes",
        ours=a_thousand_crashes,
        target=10.0,
        better="lower",
        unit="s",
        pairs=5,
    ),
)
