"""The console shows whether a trigger reads ahead, and what it has discarded (OP-9)."""

import pytest

from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("OP-9")


@pytest.fixture
def after_discard(open_shop, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_DESTINATIONS__PRICES__READ_AHEAD_MESSAGES", "250")
    shop = open_shop(queue="prices?RAALD=YES&RACP=DELIVER_CURRENT", non_persistent="bypass")
    trigger = shop.worker.triggers["book"]
    shop.session.create_producer("prices", persistent=False).send_many([{"hangs": True}] * 61)
    wait_until(lambda: trigger.buffer["buffered"] == 60 and trigger.running_for(0))
    trigger.disable(0)
    wait_until(lambda: trigger.buffer["discarded"])
    trigger.enable()
    return shop


def test_overview_has_the_policy_the_limit_and_the_discards(after_discard):
    now = after_discard.poll("now", lambda now: now["triggers"][0]["discarded"] == 60)
    assert now["triggers"][0]["read_ahead"] == [{"destination": "queue:///prices", "policy": "DELIVER_CURRENT", "limit": 250}]
    assert any(line["text"].startswith("60 read-ahead messages") for line in now["log"])


@pytest.mark.real
def test_page_shows_the_policy_the_limit_and_the_discards(after_discard, visit):
    page = visit(after_discard.address)
    page.locator("table.triggers").get_by_text("book").click()
    assert "started: 60." in page.get_by_text("up to 250 messages under DELIVER_CURRENT").inner_text()
