"""Run with `pytest examples/shop`. The tests need neither a broker nor Redis."""

import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import MagicMock, Mock

import fakeredis
import pytest
from shop_service import PAYMENTS, RETURNS, book_return, charge, pay, worker

from jmsclient import AcknowledgeMode, connect
from jmsclient.history import RedisHistory
from jmsclient.testing import Jms

ORDER = {"id": 17, "cents": 900}


@pytest.fixture(autouse=True)
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(Path(__file__).with_name("jmsclient.toml")))
    monkeypatch.chdir(tmp_path)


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
    ("record", "calls", "parked"), [(None, 1, 0), ("booked", 0, 0), ("", 0, 1)], ids=["New", "Duplicate", "In Doubt"]
)
def test_the_resolver_decides_after_a_crash(
    jms: Jms, history: RedisHistory, report: Mock, record: str | None, calls: int, parked: int
) -> None:
    # A killed worker leaves a claim whose lease runs out, and perhaps a record.
    history.claim("queue:///returns", "17", source="key", lease=0.001)
    if record is not None:
        RETURNS.mkdir()
        (RETURNS / "17").write_text(record)
    jms.run(worker, history=history)
    jms.send("returns", ORDER)
    jms.settled()
    assert (report.call_count, len(jms.in_doubt)) == (calls, parked)


def test_a_person_finishes_an_order_whose_payment_got_no_answer(jms: Jms, history: RedisHistory, report: Mock) -> None:
    report.side_effect = TimeoutError("no answer")
    jms.run(worker, history=history)
    jms.send("orders", ORDER)
    assert [parked.reason for parked in jms.in_doubt] == ["step"]
    history.decide_step("queue:///orders", "17", done=True, by="operator")
    assert (jms.receive("receipts").body, report.call_count) == (ORDER, 1)


def test_a_payment_waits_for_an_unreachable_provider(jms: Jms, report: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_service.PAYMENTS", provider := MagicMock())
    provider.mkdir.side_effect = [ConnectionRefusedError, None]
    jms.run(worker)
    jms.send("orders", ORDER)
    assert (jms.receive("receipts").body, report.call_count) == (ORDER, 1)


def test_a_crash_at_any_line_charges_once_and_sends_the_receipt(jms: Jms, report: Mock) -> None:
    payment = PAYMENTS / "17"

    def prepare() -> None:
        payment.unlink(missing_ok=True)
        report.reset_mock()

    def check(scenario: Jms) -> None:
        receipts = {receipt.properties["uuid"] for receipt in scenario.messages("receipts")}
        if scenario.in_doubt:  # a person decides
            assert [parked.reason for parked in scenario.in_doubt] == ["step"]
            assert report.call_count <= 1
            assert not receipts
        else:
            assert (payment.read_text(), report.call_count) == ("paid", 1)
            assert receipts == {"receipt-17"}  # it may repeat, but under one uuid

    jms.crash_everywhere(worker, [("orders", ORDER)], prepare=prepare, check=check, inside=[charge, pay])


def test_a_crash_at_any_line_books_a_return_or_parks_it(jms: Jms, report: Mock) -> None:
    record = RETURNS / "17"

    def check(scenario: Jms) -> None:
        assert not scenario.dead_letters
        assert scenario.in_doubt or record.read_text() == "booked"

    jms.crash_everywhere(
        worker, [("returns", ORDER)], prepare=lambda: record.unlink(missing_ok=True), check=check, inside=[book_return]
    )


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
