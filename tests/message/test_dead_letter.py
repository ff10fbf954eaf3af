"""Tests the record on a dead letter: a new failure replaces it, and a forward keeps only an origin that it can trust (TR-45)."""

import copy

import pytest

from jmsclient import Delivery, Message, Worker
from jmsclient.message.dead_letter import ORIGIN_PROPERTIES, DeadLetterRecord
from jmsclient.testing import Jms

RECORD = DeadLetterRecord(
    original_destination="queue:///payouts",
    service="bank",
    trigger="pay",
    subscription="all",
    stream_subscription="all",
    from_stream=True,
    key="7",
    reason="handler_failed",
    error_type="KeyError",
    error_text="'iban'",
    error_at="app.py:1 pay",
    deliveries=3,
    failed_at=1.0,
    failed_run="token",
    history_ttl=60.0,
    copy_refused="full",
)


def test_record_reads_what_it_writes_and_ignores_other_types():
    assert DeadLetterRecord.read(RECORD.properties()) == RECORD
    assert DeadLetterRecord.read(dict.fromkeys(RECORD.properties(), b"x")) == DeadLetterRecord()


def test_new_failure_replaces_the_whole_record_except_the_failed_run():
    worker = Worker(name="shop", history=None)

    @worker.trigger("orders", name="book")
    def book(order: str):
        raise ValueError("no price")

    with Jms() as jms:
        jms.run(worker)
        jms.send("orders", "tea", properties=RECORD.properties())
        properties = jms.receive("DLQ").properties
    record = DeadLetterRecord.read(properties)
    assert (record.service, record.trigger, record.error_type, record.failed_run) == ("shop", "book", "ValueError", "token")
    assert (record.subscription, record.from_stream, record.key, record.copy_refused) == (None,) * 4
    assert None not in properties.values()


@pytest.mark.parametrize(("prepare", "arguments"), [(copy.copy, {}), (copy.deepcopy, {"properties": {"note": "bad"}})])
@pytest.mark.parametrize(
    ("source", "moved", "kept"),
    [("orders", {}, False), ("DLQ", {}, True), ("failed", {}, True), ("DLQ", {"x-last-death-queue": "orders"}, False)],
)
@pytest.mark.slow_except(2)
def test_forward_keeps_the_origin_only_of_a_real_dead_letter(source, moved, kept, arguments, prepare):
    worker = Worker()

    @worker.trigger("mails", error_destination="failed")
    def mail(text: str): ...

    @worker.trigger(source, error_destination="unused")
    def set_aside(message: Message, delivery: Delivery):
        delivery.send("archive", prepare(message), **arguments)

    with Jms() as jms:
        jms.run(worker)
        jms.send(source, "pay 100", properties=RECORD.properties() | moved)
        properties = jms.receive("archive").properties
    assert [name in properties for name in ORIGIN_PROPERTIES] == [kept] * len(ORIGIN_PROPERTIES)
    assert DeadLetterRecord.read(properties).failed_run == "token"
