"""The console shows the outbox backlog, and repairs refused messages (OP-11)."""

import json
import threading
import time
from itertools import count
from unittest.mock import Mock

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.commands import Complete
from jmsclient.history.outbox import OutboxQueue
from jmsclient.operations.console import outbox
from jmsclient.operations.console.deployment import WorkerDeployment
from jmsclient.operations.console.outbox import OutboxCounts
from jmsclient.outbox.records import destination_of, new_content, to_record
from tests.support.browser import click_link, wait_for_text
from tests.support.shop import BEARER, HOSTILE
from tests.support.waiting import TIMEOUT

QUEUE = OutboxQueue("book", "queue:///invoices")


def store_refused(shop, refused, waiting=0, name="invoice"):
    """Store messages five minutes ago, and refuse the first `refused` of them."""
    contents = [
        new_content(Queue("invoices"), {"total": 7}, {"properties": {"uuid": f"{name}-{n}"}}) for n in range(refused + waiting)
    ]
    for content in contents:
        content.timestamp -= 300
    outgoing = [to_record(Queue("invoices"), content, None) for content in contents]
    shop.history.exchange([Complete(trigger="book", id=name, token="t", outgoing=outgoing)])
    rows = shop.history.outbox.take(QUEUE, "relay", 60)[:refused]
    shop.history.outbox.settle(QUEUE, "relay", [], {row[0]: f"no queue:///invoices {HOSTILE}" for row in rows})


@pytest.mark.rule("TR-81")
def test_messages_that_no_worker_sends_are_a_problem(open_shop):
    shop = open_shop(bodies=False)
    outgoing = [to_record(Queue("invoices"), new_content(Queue("invoices"), "left", {}), None, brokers=["south:1"])]
    shop.history.exchange([Complete(trigger="removed", id="1", token="t", outgoing=outgoing)])
    text = shop.wait_for_problem("No worker sends")["text"]
    assert all(words in text for words in ("'removed' has 1 unsent", "south:1", "jmsclient outbox run"))


def test_overview_waits_for_the_scan_for_triggers_only_without_workers(open_shop, monkeypatch):
    shop, may_end = open_shop(bodies=False), threading.Event()
    store_refused(shop, 0, waiting=1)
    monkeypatch.setattr(type(shop.history.outbox), "triggers", lambda _: ["book"] if may_end.wait(TIMEOUT) else [])
    counts = OutboxCounts(WorkerDeployment(shop.worker))
    try:
        assert counts.rows(["other"]) == []
    finally:
        threading.Timer(0.2, may_end.set).start()
    assert [row["trigger"] for row in counts.rows([])] == ["book"]


def test_scan_for_triggers_is_reused_unless_it_has_failed(monkeypatch):
    monkeypatch.setattr(outbox, "time", Mock(monotonic=Mock(side_effect=count())))  # each scan takes a second
    store = Mock(triggers=Mock(side_effect=[["old"], HistoryUnavailableError("down"), ["new"]]))
    stored = outbox._StoredTriggers(store)
    assert [stored.latest(has_workers=False) for _ in range(2)] == [["old"], ["old"]]
    stored._query.expire()
    with pytest.raises(HistoryUnavailableError):
        stored.latest(has_workers=False)
    assert stored.latest(has_workers=False) == ["new"]


def waiting_destinations(shop):
    return [destination_of(QUEUE.destination, row) for row in shop.history.outbox.take(QUEUE, "relay", 60)]


@pytest.mark.rule("OP-11")
def test_refused_messages_are_inspected_and_repaired_with_a_token(open_shop):
    shop = open_shop(bodies=False)
    store_refused(shop, 3)
    problem = shop.wait_for_problem("refused 3 outbox messages")
    assert (problem["go"], problem["since_known"]) == (["outbox"], True)
    assert problem["since"] <= time.time() - 300
    (group,) = shop.get("outbox")["items"]
    assert (group["destination"], group["text"]) == ("invoices", f"no invoices {HOSTILE}")
    first, second, third = group["keys"]
    assert [row["key"] for row in shop.get("refused", reason=group["reason"], after=1)["items"]] == [second, third]
    assert [row["key"] for row in shop.get("find", q="invoice-1")["items"]] == [second]
    message = shop.get("message", key=first)
    assert (message["state"], message["content"]["body"], message["hint"]) == ("refused", None, "")
    assert [step["text"] for step in message["steps"]] == ["Stored in the outbox."]

    cookie = {"Cookie": shop.http("api/session", BEARER, "").headers["Set-Cookie"].partition(";")[0]}
    assert [shop.http(f"api/{view}", headers).status for view in ("outbox", "refused") for headers in ({}, cookie)] == [
        401,
        200,
    ] * 2
    assert shop.http("api/act", cookie, json.dumps({"act": "drop", "on": [first]})).status == 401
    for act, to in (("retry", ""), ("retry", 7), ("retry", "http://x"), ("drop", "billing")):
        assert shop.http("api/act", BEARER, json.dumps({"act": act, "on": [first], "to": to})).status == 400

    unconfirmed = shop.act("retry", first, to="billing")
    assert (unconfirmed["missing"], unconfirmed["count"], unconfirmed["whole"]) == ("billing", 0, False)
    assert shop.act("retry", first, to="billing", yes=True)["text"] == "invoice-0: requeued for billing."
    assert shop.act("retry", second)["whole"]
    assert shop.act("drop", second, third)["text"].startswith("invoice-2: dropped. 1 refused: it was already handled")
    assert waiting_destinations(shop) == ["queue:///billing", "queue:///invoices"]
    assert "invoice-2: dropped." in str(shop.get("now")["log"])


def test_delayed_messages_are_counted_and_are_no_problem(shop):
    content = new_content(Queue("reminders"), "x", {"delivery_delay": 3600})
    shop.history.exchange([Complete(trigger="", id="1", token="t", outgoing=[to_record(Queue("reminders"), content, None)])])
    now = shop.poll("now", lambda now: now["outbox"]["items"] and not now["problems"])
    assert [(row["name"], row["waiting"], row["delayed"], row["age"]) for row in now["outbox"]["items"]] == [("reminders", 0, 1, 0)]


def test_problem_without_a_known_start_is_marked(shop):
    shop.connection.administration.pause_consumption("orders")
    assert shop.wait_for_problem("orders: consumption is paused")["since_known"] is False


def test_overview_reports_the_progress_of_an_action(shop, monkeypatch):
    store_refused(shop, 2)
    seen = []
    monkeypatch.setattr(
        "jmsclient.operations.refused_messages.Refusal.resolve", lambda *_, **__: seen.extend(shop.get("now")["actions"]) or True
    )
    shop.act("drop", *shop.get("outbox")["items"][0]["keys"])
    assert seen == [{"act": "drop", "by": "ada", "done": done, "total": 2} for done in (0, 1)]
    assert shop.get("now")["actions"] == []


@pytest.mark.real
def test_outbox_page_repairs_only_the_messages_that_it_listed(shop, visit, monkeypatch):
    monkeypatch.setattr("jmsclient.operations.console.problems.MAX_OUTBOX_AGE", 0.0)
    monkeypatch.setattr("jmsclient.operations.console.outbox.is_stranded", lambda *_: False)  # a relay would send them
    store_refused(shop, 111, waiting=2)
    assert shop.wait_for_problem("Outbox messages have waited")["level"] == "look"
    page = visit(shop.address)
    shown = page.get_by_role("region", name="Outbox").inner_text()
    assert "2 waiting\n111 refused" in shown
    assert "invoices\nfrom book, oldest" in shown
    click_link(page, "See why")
    page.get_by_label("Select invoice-0 in book", exact=True).check()
    page.get_by_role("button", name="Drop 1 selected").click()
    page.get_by_role("dialog").get_by_role("button", name="Drop").click()
    wait_for_text(page, "Retry all 110")
    store_refused(shop, 2, name="later")
    wait_for_text(page, "new, show")
    page.get_by_role("button", name="Retry to…").click()
    page.get_by_label("Destination", exact=True).fill("billing")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Use it").click()
    wait_for_text(page, "The listed messages were")
    assert page.get_by_role("button", name="Retry all", exact=True).is_disabled()
    assert waiting_destinations(shop) == ["queue:///billing"] * 110 + ["queue:///invoices"] * 2


@pytest.mark.real
@pytest.mark.rule("OP-9")
def test_refusal_is_not_shown_as_resolved_while_the_outbox_is_unreadable(shop, visit, monkeypatch):
    def fail(*_):
        raise HistoryUnavailableError("it is down")

    store_refused(shop, 1)
    page = visit(shop.address)
    problem = page.locator(".problems li", has_text="The broker refused")
    problem.wait_for()
    with monkeypatch.context() as patch:
        patch.setattr(OutboxCounts, "rows", fail)
        wait_for_text(problem, "not checked")
        assert problem.get_attribute("class").startswith("wrong")
        shop.act("drop", *shop.get("outbox")["items"][0]["keys"])
    wait_for_text(problem, "resolved")


@pytest.mark.real
@pytest.mark.rule("OP-12")
def test_focus_stays_in_the_view_after_a_refresh_and_a_bulk_retry(shop, visit):
    store_refused(shop, 2)
    page = visit(shop.address)
    click_link(page, "See why")
    page.get_by_role("button", name="Retry all 2").wait_for()
    page.get_by_role("button", name="Refresh").press("Enter")
    page.locator("button:focus", has_text="Refresh").wait_for()
    page.get_by_role("button", name="Retry all 2").press("Enter")
    page.get_by_role("dialog").get_by_role("button", name="Retry").press("Enter")
    wait_for_text(page, "The listed messages were")
    page.locator("article .choice:focus").wait_for()
    page.locator(".head button").press("Enter")  # its label counts the waiting messages once a poll has seen them
    wait_for_text(page, "2 waiting for invoices")
    page.locator(".head button:focus", has_text="Refresh").wait_for()


@pytest.mark.real
@pytest.mark.rule("OP-12")
def test_tabs_on_a_phone_keep_their_labels_icons_and_badges_apart(shop, visit):
    page = visit(shop.address, viewport={"width": 375, "height": 667})
    overlaps = page.evaluate("""() => {
        for (const badge of document.querySelectorAll("#tabs b")) Object.assign(badge, { className: "", textContent: "99k+" });
        const parts = [...document.querySelectorAll("#tabs a > *")].map((part) => part.getBoundingClientRect());
        const touch = (a, b) => a.left < b.right + 1 && b.left < a.right + 1 && a.top < b.bottom && b.top < a.bottom;
        return parts.filter((a) => parts.some((b) => a !== b && touch(a, b))).length;
    }""")
    assert overlaps == 0
