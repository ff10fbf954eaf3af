"""The person on call decides an unfinished step on the message's page (TR-87)."""

import json

import pytest

from jmsclient import Delivery, Message
from jmsclient.history.step_notes import NOT_CALLED
from jmsclient.history.steps import StoredRefusal, StoredStep
from tests.support.browser import click_link, wait_for_text
from tests.support.shop import BEARER, HOSTILE, Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.timeout(400), pytest.mark.rule("TR-87")]


@pytest.fixture(autouse=True)
def paying_handler(monkeypatch):
    def book(self, message: Message, delivery: Delivery) -> None:
        def charge() -> str:
            if not self.bug_fixed:
                raise TimeoutError(f"no answer {HOSTILE}")
            return "charged again"

        delivery.once("reserve", lambda: "shelf 4")
        self.booked.append(delivery.once("charge", charge))

    monkeypatch.setattr(Shop, "book", book)


def park(shop, *ids):
    shop.send(*ids)
    rows = shop.poll("in-doubt", lambda parked: parked["total"] == len(ids))["items"]
    shop.bug_fixed = True
    return shop.get("message", key=rows[0]["key"])


@pytest.mark.real
def test_page_shows_the_step_and_takes_both_answers(open_shop, visit):
    shop = open_shop()
    park(shop, "17", "18")
    page = visit(shop.address)
    click_link(page, "Decide")
    click_link(page, "17")
    article, dialog = page.get_by_role("article"), page.get_by_role("dialog")
    wait_for_text(article, f"It ended with TimeoutError: no answer {HOSTILE}")
    assert "Unfinished. Started at " in article.inner_text()
    assert 'Result: "shelf 4"' in article.inner_text()
    article.get_by_role("button", name="It happened").click()
    for refused in ("", "R-17"):  # a result is required, and must be JSON
        dialog.get_by_label("Result as JSON").fill(refused)
        dialog.get_by_role("button", name="It happened").click()
        assert dialog.is_visible()
    dialog.get_by_label("Result as JSON").fill('"R-17"')
    dialog.get_by_role("button", name="It happened").click()
    wait_for_text(page.locator(".rows li", has_text="17"), "completed")
    wait_until(lambda: shop.booked == ["R-17"])
    click_link(page, "18")
    wait_for_text(article.locator("h1"), "18")
    page.set_viewport_size({"width": 390, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    article.get_by_role("button", name="It did not happen").click()
    dialog.get_by_role("button", name="Call it again").click()
    wait_until(lambda: shop.booked == ["R-17", "charged again"])


@pytest.mark.real
def test_page_of_a_long_ledger_shows_the_last_steps_and_takes_an_answer(open_shop, visit, monkeypatch):
    pay = Shop.book

    def book(self, message: Message, delivery: Delivery) -> None:
        for number in range(40):
            delivery.once(f"ship-{number}", lambda: None)
        pay(self, message, delivery)

    monkeypatch.setattr(Shop, "book", book)
    shop = open_shop()
    park(shop, "17")
    page = visit(shop.address)
    click_link(page, "Decide")
    click_link(page, "17")
    article = page.get_by_role("article")
    wait_for_text(article, "Not shown: 32 earlier finished steps.")
    assert article.locator("dt", has_text="ship-").count() == 8
    article.get_by_role("button", name="It did not happen").click()
    page.get_by_role("dialog").get_by_role("button", name="Call it again").click()
    wait_until(lambda: shop.booked == ["charged again"])


@pytest.mark.real
def test_page_shows_a_lookups_answer_and_offers_to_call_an_uncalled_step(open_shop, visit, monkeypatch):
    shop = open_shop()
    park(shop, "17")
    asked = StoredStep("started", 1.0, after=600.0, failure=f"has failed with {HOSTILE}").to_step("book", has_lookup=True)
    uncalled = StoredStep("doubted", 1.0, note=NOT_CALLED).to_step("charge")
    refused = StoredStep("doubted", 1.0, note=NOT_CALLED, refusal=StoredRefusal("Declined", [], {}, HOSTILE)).to_step("card")
    monkeypatch.setattr("jmsclient.operations.console.steps.steps_of", lambda history, parked: [asked, uncalled, refused])
    page = visit(shop.address)
    click_link(page, "Decide")
    click_link(page, "17")
    article = page.get_by_role("article")
    wait_for_text(article, f"Its lookup has failed with {HOSTILE}")
    choice = article.locator(".choice", has_text="The step charge was not called")
    assert choice.locator("b").all_inner_texts() == ["Call it", "Another step did its work"]
    wait_for_text(article, f"Its refusal is {HOSTILE}")
    choice = article.locator(".choice", has_text="The step card was refused")
    assert choice.locator("b").all_inner_texts() == ["Keep the refusal", "Call it"]


@pytest.mark.slow
@pytest.mark.parametrize("journal", [True, False])
def test_timeline_has_the_steps(open_shop, journal):
    shop = open_shop(journal=journal)
    key = park(shop, "17")["key"]
    shop.poll("message", lambda message: any("The step charge is unfinished" in step["text"] for step in message["steps"]), key=key)


def test_results_are_hidden_with_the_bodies(open_shop):
    shop = open_shop(bodies=False)
    message = park(shop, "17")
    assert [step["state"] for step in message["recorded_steps"]] == ["done", "unfinished"]
    assert "shelf 4" not in json.dumps(message)


def test_wrong_decisions_change_nothing(open_shop):
    shop = open_shop()
    message = park(shop, "17")
    key, started_at = message["key"], message["recorded_steps"][1]["at"]
    assert "returns a result" in shop.act("done", key)["text"]
    assert "has started again" in shop.act("not_done", key, started_at=started_at - 1)["text"]
    assert "has returned" in shop.act("not_done", key, step="reserve")["text"]
    for action in ({"act": "done", "on": [key], "result": "R-17"}, {"act": "done", "on": [key, key]}, {"act": "new", "step": "a"}):
        assert shop.http("api/act", BEARER, json.dumps(action)).status == 400
    assert shop.get("message", key=key)["recorded_steps"] == message["recorded_steps"]
