"""Run with `pytest examples/shop`. The tests need neither a broker nor Redis."""

import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import fakeredis
import pytest
from shop_service import PAYMENTS, charge, pay, worker

from jmsclient import AcknowledgeMode, connect
from jmsclient.history import RedisHistory
from jmsclient.testing import Jms

ORDER = {"id": 17, "cents": 900}


@pytest.fixture(autouse=True)
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(Path(__file__).with_name("jmsclient.toml")))
    monkeypatch.chdir(tmp_path)
    PAYMENTS.mkdir()


@pytest.fixture
def report(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Record the handlers' calls. Each reports one line."""
    monkeypatch.setattr("shop_service.report", spy := Mock())
    return spy


@pytest.fixture
def history(jms: Jms) -> Iterator[RedisHistory]:
    with RedisHistory(fakeredis.FakeRedis(), namespace="shop") as history:
        history.trust()  # this Redis is empty because it is new, not because it lost data
        yield history
        jms.stop()


def test_a_new_order_is_charged(jms: Jms, history: RedisHistory) -> None:
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    jms.settled()
    assert (PAYMENTS / "17").read_text() == "paid"
    assert [receipt.body for receipt in jms.messages("receipts")] == [ORDER]


def test_a_duplicate_is_skipped(jms: Jms, history: RedisHistory, report: Mock) -> None:
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    jms.send("orders", ORDER)
    jms.settled()
    assert report.call_count == 1


@pytest.mark.parametrize(
    ("payment", "receipts", "parked"),
    [(None, 0, 1), ("paid", 1, 0), ("pending", 0, 1)],
    ids=["missing", "paid", "pending"],
)
def test_the_resolver_decides_after_a_crash(
    jms: Jms, history: RedisHistory, report: Mock, payment: str | None, receipts: int, parked: int
) -> None:
    # A killed worker leaves a claim whose lease runs out, and perhaps a payment.
    history.claim("queue:///orders", "17", source="key", lease=0.001)
    if payment:
        (PAYMENTS / "17").write_text(payment)
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    jms.settled()
    assert (report.call_count, len(jms.messages("receipts")), len(jms.in_doubt)) == (0, receipts, parked)


def test_a_pending_payment_is_not_charged_again(jms: Jms, history: RedisHistory, report: Mock) -> None:
    (PAYMENTS / "17").write_text("pending")
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    assert (len(jms.dead_letters), report.call_count, jms.messages("receipts")) == (1, 0, [])


def test_a_crash_at_any_line_charges_once_and_sends_the_receipt(jms: Jms, report: Mock) -> None:
    payment = PAYMENTS / "17"

    def prepare() -> None:
        payment.unlink(missing_ok=True)
        report.reset_mock()

    def check(scenario: Jms) -> None:
        receipts = {receipt.properties["uuid"] for receipt in scenario.messages("receipts")}
        if scenario.in_doubt:  # a person decides
            assert not payment.exists() or payment.read_text() == "pending"
            assert report.call_count <= 1
            assert not receipts
        else:
            assert (payment.read_text(), report.call_count) == ("paid", 1)
            assert receipts == {"receipt-17"}  # it may repeat, but under one uuid

    jms.crash_everywhere(worker, [("orders", ORDER)], prepare=prepare, check=check, inside=[charge, pay])


def test_a_redelivered_price_is_shown(jms: Jms, history: RedisHistory, report: Mock) -> None:
    jms.send("prices", "tea 450", persistent=False)
    with connect(jms.url) as connection:  # closes without an acknowledgement, like a crashed worker
        assert connection.create_session(AcknowledgeMode.CLIENT).create_consumer("prices").receive(timeout=30)
    jms.run(worker, history=history)
    jms.settled()
    assert (report.call_count, len(jms.in_doubt)) == (1, 0)


def stop_during_the_first_of_five(jms: Jms, history: RedisHistory, report: Mock, queue: str) -> int:
    """Return the number of messages that the stop discarded."""
    running, stop_requested = threading.Event(), threading.Event()

    def work_until_the_stop(*_: object) -> None:
        running.set()
        assert stop_requested.wait(30)

    report.side_effect = work_until_the_stop
    for number in range(5):
        jms.send(queue, str(number), persistent=False)
    jms.run(worker, history=history)
    assert running.wait(30)
    worker.request_stop()
    stop_requested.set()
    return sum(trigger.discarded for trigger in worker.stop().triggers)


def test_deliver_all_handles_the_buffer(jms: Jms, history: RedisHistory, report: Mock) -> None:
    assert stop_during_the_first_of_five(jms, history, report, "prices") == 0
    assert report.call_count > 1
    # A slow handler reads only a little ahead, so the other prices are still on the queue.
    assert report.call_count + len(jms.messages("prices")) == 5


def test_deliver_current_discards_the_buffer(jms: Jms, history: RedisHistory, report: Mock) -> None:
    assert stop_during_the_first_of_five(jms, history, report, "telemetry") == 4
    assert report.call_count == 1
