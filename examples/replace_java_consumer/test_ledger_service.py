"""Run with `pytest examples/replace_java_consumer`. The tests need neither Java nor a broker."""

from pathlib import Path

import pytest
from ledger_service import LEDGER, cents_by_article, worker

from jmsclient import Message
from jmsclient.testing import Jms

ORDER = "<order><article>tea</article><quantity>2</quantity></order>"


@pytest.fixture(autouse=True)
def _settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(Path(__file__).with_name("jmsclient.toml")))
    monkeypatch.chdir(tmp_path)


def test_resent_order_is_booked_and_confirmed_once(jms: Jms) -> None:
    jms.run(worker)
    for _ in range(2):
        jms.send("orders", ORDER, properties={"OrderNo": "A-1"}, reply_to="confirmations")
    assert [reply.text for reply in jms.sent("confirmations")] == ['<booked order="A-1" />']
    assert LEDGER.read_text() == "A-1 2 tea\n"


def test_order_without_a_reply_queue_is_completed(jms: Jms) -> None:
    jms.run(worker)
    jms.send("orders", ORDER, properties={"OrderNo": "A-1"})
    assert (jms.dead_letters, LEDGER.read_text()) == ([], "A-1 2 tea\n")


def test_resent_price_is_skipped(jms: Jms) -> None:
    jms.run(worker)
    for tick, cents in ((1, 450), (2, 460), (1, 450)):
        jms.send("prices", f'<price article="tea" cents="{cents}"/>', properties={"TickNo": tick}, persistent=False)
    jms.settled()
    assert cents_by_article["tea"] == 460


def test_order_without_a_number_is_a_dead_letter(jms: Jms) -> None:
    jms.run(worker)
    jms.send("orders", ORDER)
    assert [letter.properties["JMS_jmsclient_reason"] for letter in jms.dead_letters] == ["no_key"]


def test_no_crash_books_an_order_twice_or_hides_a_missing_confirmation(jms: Jms) -> None:
    def check(scenario: Jms) -> None:
        if scenario.in_doubt:  # the resolver found no booking
            assert not LEDGER.exists()
        else:
            assert LEDGER.read_text() == "A-1 2 tea\n"
            assert scenario.messages("confirmations")

    order = Message(ORDER, properties={"OrderNo": "A-1"}, reply_to="confirmations")
    jms.crash_everywhere(worker, [("orders", order)], check=check, prepare=lambda: LEDGER.unlink(missing_ok=True))
