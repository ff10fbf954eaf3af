"""An open page shows the present without moving its rows, and an answer does what the page says (OP-9, OP-11)."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

import pytest

from jmsclient import Delivery, Done, Message, NotDone, resolved_by
from jmsclient.history.outbox import OutboxQueue
from jmsclient.operations.console import dead_letter_index
from jmsclient.trigger.pipeline import parked
from tests.support.browser import click_link, wait_for_text
from tests.support.parked_lines import NOT_FOUND, ParkedLines
from tests.support.shop import Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("OP-9"), pytest.mark.timeout(400)]
INVOICES = OutboxQueue("book", "queue:///invoices")


class PaymentProvider(BaseHTTPRequestHandler):
    """Answers 503 while its server `is_down`. POST charges an order, and GET tells whether it was charged."""

    def do_POST(self):
        if not self.server.is_down:
            self.server.charges.append(self.path[1:])
        self.do_GET()

    def do_GET(self):
        self.send_response(503 if self.server.is_down else 200)
        self.end_headers()
        self.wfile.write(b"paid" if self.path[1:] in self.server.charges else b"")

    def log_message(self, *arguments):
        pass


@pytest.fixture
def provider(monkeypatch):
    """Yield a provider that is down, and that the shop's handler calls in a step with a lookup."""
    with ThreadingHTTPServer(("127.0.0.1", 0), PaymentProvider) as server:
        server.is_down, server.charges = True, []

        def call(order, data=None) -> str:
            try:
                with urlopen(f"http://127.0.0.1:{server.server_port}/{order}", data, timeout=30) as response:
                    return response.read().decode()
            except OSError as error:
                error.close()
                raise

        @resolved_by(lambda order: Done(state) if (state := call(order)) else NotDone(), after=1)
        def charge(order) -> str:
            return call(order, b"")

        def book(self, message: Message, delivery: Delivery) -> None:
            delivery.once("charge", charge, message.properties["uuid"])

        monkeypatch.setattr(Shop, "book", book)
        monkeypatch.setattr(parked, "POLL_INTERVAL", 0.2)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def open_view(visit, shop, path, **settings):
    page = visit(shop.address, **settings)
    page.goto(f"{shop.address}#/{path}")
    return page


def row(page, text):
    return page.locator(".rows li", has=page.locator(".id", has_text=text))


def boxes(page):
    return [each.bounding_box() for each in page.locator(".rows li").all()]


def answer(page, name, confirmation):
    page.get_by_role("main").get_by_role("button", name=name).first.click()
    page.get_by_role("dialog").get_by_role("button", name=confirmation, exact=True).click()


def test_list_follows_a_providers_outage_and_recovery_in_place(provider, open_shop, visit):
    shop = open_shop(in_doubt="run", order_by="body.item")
    shop.send("17", "18", "19")
    shop.send("27", item="coffee")
    shop.poll("in-doubt", lambda page: (page["total"], page.get("followers", {}).get("total")) == (2, 2))
    page = open_view(visit, shop, "in-doubt")
    wait_for_text(page, "2 waiting in line")
    while page.get_by_role("checkbox").count() < 2:  # a message is not listed during its rerun
        page.locator(".head .refresh").click()
        wait_for_text(page, "2 waiting in line")
    wait_for_text(row(page, "17"), "Asks again")
    places = boxes(page)
    shop.act("suspend", "book")
    wait_for_text(row(page, "17"), "Waits until its trigger is resumed. 2 messages wait behind it.")
    wait_for_text(page.get_by_role("article"), "Waits until its trigger is resumed.")
    shop.act("resume_trigger", "book")
    wait_for_text(row(page, "17"), "Its lookup has failed with HTTPError")
    assert boxes(page) == places
    provider.is_down = False
    for order in ("17", "18", "19", "27"):
        wait_for_text(row(page, order), "Completed.")
    wait_for_text(page, "0 waiting in line")
    wait_for_text(page.locator(".state"), "Completed")
    assert not any(words in page.locator(".left").inner_text() for words in ("again", "unfinished", "Select all", "new, show"))
    assert (boxes(page), sorted(provider.charges)) == (places, ["17", "18", "19", "27"])


@pytest.mark.usefixtures("every_run_is_long")
def test_rows_show_answers_and_a_late_completion_and_new_ones_are_counted(shop, visit):
    page = open_view(visit, shop, "in-doubt")
    wait_for_text(page, "No In Doubt messages")
    shop.make_in_doubt("first")
    wait_for_text(row(page, "first"), "Needs a person")  # an empty list has nothing that could move
    shop.make_in_doubt("third")
    shop.send("second", hangs=True)
    [run] = shop.poll("now", lambda now: "second" in str(now["triggers"]))["triggers"][0]["long_runs"]
    shop.act("free", "book", tokens=[run["token"]])
    page.get_by_role("button", name="2 new, show").click()
    page.get_by_label("Select second").check()
    shop.unblock.set()
    wait_for_text(row(page, "second"), "Completed.")
    assert page.get_by_role("group", name="Selection").count() == 0
    shop.act("suspend", "book")
    answer(page, "Run it again", "Run again")
    wait_for_text(row(page, "first"), "Decided by ada. Waits until its trigger is resumed.")
    assert "Needs a person" not in row(page, "first").inner_text()


def test_rejected_result_restores_both_answers_and_a_double_click_gives_one(open_shop, visit, monkeypatch):
    def book(self, message: Message, delivery: Delivery) -> None:
        def charge() -> str:
            if not self.bug_fixed:
                raise TimeoutError("no answer")
            return "charged again"

        self.booked.append(delivery.once("charge", charge))

    monkeypatch.setattr(Shop, "book", book)
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.2)
    shop = open_shop()
    shop.send("17")
    shop.poll("in-doubt", lambda page: page["total"])
    page = open_view(visit, shop, "in-doubt")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="It happened").click()
    dialog.get_by_label("Result as JSON").fill("17")
    page.keyboard.press("Enter")
    wait_for_text(row(page, "17"), "Needs a person: its step's result was rejected.")
    assert "runs again" not in row(page, "17").inner_text()
    wait_for_text(page.get_by_role("article"), "Before that, it ended with TimeoutError: no answer")
    page.get_by_role("button", name="It happened").click()
    wait_for_text(dialog, "The expected type is str")
    page.keyboard.press("Escape")

    shop.bug_fixed = True
    opposite = page.get_by_role("button", name="It happened").bounding_box()
    page.get_by_role("button", name="It did not happen").click()
    confirm = dialog.get_by_role("button", name="Call it again").bounding_box()
    x, y = opposite["x"] + 20, opposite["y"] + 20
    shift = f"{x - confirm['x'] - 5}px {y - confirm['y'] - 5}px"
    dialog.evaluate("(dialog, shift) => { dialog.style.translate = shift; }", shift)  # as some window size does
    page.mouse.dblclick(x, y)
    wait_until(lambda: shop.booked == ["charged again"])
    assert not dialog.is_visible()


def test_search_finds_an_error_text_that_the_filter_leaves_out(open_shop, visit):
    shop = open_shop(bodies=False)  # so that only the error has the name
    for number in range(dead_letter_index.MAX_TEXTS + 4):
        shop.send(f"order-{number}", fails=f"customer {number} has a problem")
    shop.send("wanted", fails="customer Example GmbH has a problem")
    shop.reasons(25)
    page = open_view(visit, shop, "dead-letters")
    wait_for_text(page, "The filter has the 20 most common of 25 texts.")
    page.get_by_label("Select wanted").check()
    box = page.get_by_role("button", name="Retry 1 selected").bounding_box()
    assert page.evaluate("scrollY") > 500
    assert 0 < box["y"] < page.viewport_size["height"]
    page.get_by_role("searchbox").fill("example gmbh")
    page.keyboard.press("Enter")
    wait_for_text(page, "1 message")
    wait_for_text(row(page, "wanted"), "customer Example GmbH has a problem")


def test_group_counts_follow_a_colleagues_retry_and_late_failures(shop, visit):
    shop.send(*(f"dead-{number}" for number in range(8)), fails="key")
    [group] = shop.reasons(8)
    page = open_view(visit, shop, "dead-letters")
    wait_for_text(row(page, "dead-7"), "tea")
    places = boxes(page)
    shop.send(*(f"late-{number}" for number in range(5)), fails="key")
    wait_for_text(page, "5 new, show")
    shop.bug_fixed = True
    shop.act("retry", *(each["key"] for each in shop.get("dead-letters", reason=group["reason"])["items"][:6]))
    wait_for_text(row(page, "dead-0"), "no longer listed")
    assert boxes(page) == places
    answer(page, "Retry all 2", "Retry")
    wait_for_text(page, "The listed messages were")
    assert page.get_by_role("button", name="Retry all", exact=True).is_disabled()
    page.get_by_role("button", name="5 new, show").click()
    wait_for_text(page, "Retry all 5")


@pytest.mark.full
def test_long_list_counts_new_dead_letters_and_says_how_old_it_is(shop, visit, monkeypatch):
    monkeypatch.setattr(dead_letter_index, "SEARCH_LIMIT", 1)
    shop.send("a", "b", fails="key")
    shop.reasons(2)
    page = open_view(visit, shop, "dead-letters")
    wait_for_text(page, "Retry all 2")
    shop.send("c", fails="key")
    wait_for_text(page, "This list is as of")
    page.get_by_role("button", name="1 new, show").click()
    wait_for_text(page, "Retry all 3")
    assert page.get_by_text("This list is as of").count() == 0


def test_outbox_page_shows_held_messages_and_a_second_refusal(shop, visit):
    shop.refuse_in_outbox("invoice-1", held=["invoice-2", "invoice-3"])
    page = open_view(visit, shop, "outbox")
    wait_for_text(page.get_by_role("region", name="Held for invoices"), "2 held behind refused messages")
    page.get_by_role("button", name="Retry all 1").click()
    wait_for_text(page.get_by_role("dialog"), "That also sends 2 held messages.")
    page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    wait_for_text(row(page, "invoice-1"), "requeued")
    wait_for_text(page, "0 held behind")
    (position, *_), *_ = shop.history.outbox.take(INVOICES, "relay", 60)
    shop.history.outbox.settle(INVOICES, "relay", [], {position: "still no such queue"})
    page.locator("button:enabled", has_text="Retry all 1").wait_for()
    assert "requeued" not in page.locator(".split").inner_text()


@pytest.mark.usefixtures("every_run_is_long")
def test_free_says_what_becomes_of_the_messages(open_shop, visit):
    shop = open_shop(concurrency=2)
    shop.send("70", "71", hangs=True)
    page = visit(shop.address)
    click_link(page, "Show handlers")
    wait_for_text(page.locator(".acts li", has_text="Free all 2"), "Its message will be In Doubt.")
    page.get_by_role("button", name="Free 70").click()
    wait_for_text(page.get_by_role("dialog"), "The trigger's other handlers go on, and keep their messages.")
    page.get_by_role("dialog").get_by_role("button", name="Free").click()
    wait_until(lambda: [each.id for each in shop.history.in_doubt()] == ["70"])


def test_list_names_every_blocked_key_and_a_phone_returns_to_the_open_row(shop, visit):
    ship = ParkedLines(shop.history)
    for key, followers in (("a", 30), ("b", 2)):
        ship.head(f"{key}0", NOT_FOUND)
        ship.followers(*(f"{key}{number + 1}" for number in range(followers)))
    page = open_view(visit, shop, "in-doubt/parked:b0:ship:uuid", viewport={"width": 390, "height": 800})
    wait_for_text(page.get_by_role("article"), "2 messages wait behind it.")
    page.keyboard.press("Escape")
    page.locator(".rows a:focus", has_text="b0").wait_for()
    page.keyboard.press("j")
    page.locator(".rows a:focus", has_text="a1").wait_for()
    for text in ("30 wait behind a0.", "2 wait behind b0."):
        wait_for_text(page.get_by_role("region", name="Waiting in line"), text)
