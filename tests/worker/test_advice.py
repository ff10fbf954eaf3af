"""Declarations and results that have no effect get a warning, whose advice leads to the intended result."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from jmsclient import ConfigurationError, Delivery, TransientError, Worker


@dataclass
class Invoice:
    order: int


class Receipt(msgspec.Struct):
    order: int


@pytest.mark.parametrize(
    ("retry_after", "warns"),
    [("2m", True), ("120", True), (datetime(2030, 1, 1, tzinfo=UTC), True), (120, False), (timedelta(minutes=2), False)],
)
@pytest.mark.parametrize("grouped", [False, True])
@pytest.mark.slow_except(2)
def test_unusable_retry_after_is_reported(jms, caplog, retry_after, warns, grouped):
    worker = Worker(history="memory:")

    @worker.trigger("orders", retry=1)
    def book(delivery: Delivery) -> None:
        if delivery.attempt == 1:
            error = TransientError("rate limited", retry_after=retry_after)
            raise ExceptionGroup("requests", [error]) if grouped else error

    jms.run(worker)
    jms.send("orders", "tea")
    assert not jms.dead_letters
    assert ("is ignored: pass seconds" in caplog.text) is warns


def test_retry_after_without_retries_is_reported(jms, caplog):
    worker = Worker(history="memory:")

    @worker.trigger("orders")
    def book() -> None:
        raise TransientError("rate limited", retry_after=30)

    jms.run(worker)
    jms.send("orders", "tea")
    assert len(jms.dead_letters) == 1
    assert "retry_after has no effect" in caplog.text


def test_second_trigger_on_a_queue_is_told_of_topics():
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    with pytest.raises(ConfigurationError, match=r"a name= if .* send to a topic"):
        worker.trigger("orders")


@pytest.mark.parametrize(
    ("destination", "selectors", "warns"),
    [
        ("orders", (None, None), True),
        ("orders", ("a = 1", None), True),
        ("orders", ("a = 1", "a = 1"), True),
        ("orders", ("a = 1", "a = 2"), False),
        ("topic://orders", (None, None), False),
    ],
)
def test_handlers_that_share_a_queue_get_a_warning(jms, caplog, destination, selectors, warns):
    worker = Worker(history="memory:")
    for name, selector in zip(("book", "mail"), selectors, strict=True):
        worker.trigger(destination, name=name, selector=selector)(lambda: None)
    jms.run(worker)
    assert ("'book' and 'mail' share the queue orders" in caplog.text) is warns


def test_generator_is_told_how_to_send():
    def book():
        yield {}

    with pytest.raises(ConfigurationError, match=r"generator.*delivery\.send"):
        Worker().trigger("orders")(book)


@pytest.mark.parametrize(
    ("result", "warnings"), [({"order": 17}, 1), (Invoice(17), 1), (Receipt(17), 1), (("invoices", {"order": 17}), 1), (True, 0)]
)
@pytest.mark.parametrize("settings", [{}, {"timeout": 30}])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.slow_except(5)
def test_returned_message_gets_one_warning(jms, caplog, request, result, warnings, settings, is_async):
    async def book_async(order: str):
        return result

    worker, handler = Worker(history="memory:"), book_async if is_async else lambda: result
    handler.__qualname__ = request.node.name
    worker.trigger("orders", **settings)(handler)
    jms.run(worker)
    for _ in range(2):
        jms.send("orders", "tea")
    assert not jms.dead_letters
    assert caplog.text.count("which the worker ignores") == warnings
