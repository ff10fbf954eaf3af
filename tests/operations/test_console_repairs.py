"""An operator finds, retries, drops and frees messages in a real browser, on real brokers with Redis (OP-9, OP-11)."""

from uuid import uuid4

import pytest

from tests.support.browser import click_link, wait_for_text
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("OP-11"), pytest.mark.timeout(400)]


@pytest.fixture
def shop(open_shop, artemis_url, redis_url):
    queue = f"live.{uuid4().hex}"
    return open_shop(artemis_url, queue=queue, error_destination=f"{queue}.errors", history=redis_url, lease=300)


def own_groups(shop, count):
    """Wait for `count` dead letters of the shop, and return their groups. Other tests leave theirs on the broker's DLQ."""

    def own(reasons):
        return [group for group in reasons["items"] if group["owner"] == "own"]

    def complete():
        return shop.poll("reasons", lambda reasons: reasons["complete"], more="")

    shop.poll("reasons", lambda _: sum(group["count"] for group in own(complete())) == count)
    return own(complete())


def press(within, name):
    within.get_by_role("button", name=name, exact=True).first.click()


def press_and_confirm(page, name, answer):
    press(page, name)
    press(page.get_by_role("dialog"), answer)


def test_search_opens_only_the_answer_which_is_then_retried(shop, visit):
    key = uuid4().hex
    shop.send(f"2{key}", fails="key")
    own_groups(shop, 1)
    page = visit(shop.address)
    page.goto(f"{shop.address}#/find/{key}")
    wait_for_text(page.locator(".left"), f"No message of this service was found under the id “{key}”.")
    wait_for_text(page.locator(".rows li", has_text="Dead letter in book"), "partial match")
    wait_for_text(page.locator(".right"), "Choose a message.")
    page.goto(f"{shop.address}#/find/2{key}")
    shop.bug_fixed = True
    press(page, "Retry")
    wait_for_text(page.locator(".state"), "Completed")
    assert shop.booked == [f"2{key}"]


def test_each_error_text_is_retried_or_dropped_by_itself(shop, visit):
    shop.send("a-1", "a-2", fails="no stock")
    shop.send("b-1", fails="no stock left")
    shop.send("c-1", fails="no address")
    own_groups(shop, 4)
    shop.bug_fixed = True
    page = visit(shop.address)
    page.goto(f"{shop.address}#/dead-letters")
    page.get_by_label("Filter by error text").select_option(label="no stock (2)")
    press_and_confirm(page, "Retry all 2", "Retry")
    wait_until(lambda: shop.booked == ["a-1", "a-2"])
    page.get_by_label("Filter by error text").select_option(label="no address (1)")
    press_and_confirm(page, "Drop all 1", "Drop")
    wait_for_text(page.locator(".right .rows"), "dropped")
    assert [group["texts"] for group in own_groups(shop, 1)] == [[["no stock left", 1]]]


@pytest.mark.full
@pytest.mark.parametrize("broker", ["rabbitmq4_url", "shipped_classic"])
def test_dead_letters_are_repaired_on_rabbitmq_and_through_classics_java_client(broker, request, open_shop, redis_url, visit):
    server, queue = request.getfixturevalue(broker), f"live.{uuid4().hex}"
    shop = open_shop(getattr(server, "java_url", server), queue=queue, error_destination=f"{queue}.errors", history=redis_url)
    shop.send("retried", "dropped", "kept", fails="key")
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"] == 3)
    shop.bug_fixed = True
    page = visit(shop.address)
    page.goto(f"{shop.address}#/dead-letters")
    if not shop.connection.capabilities.browse:
        press(page, "Load dead letters")
    page.get_by_label("Select dropped").check()
    press_and_confirm(page, "Drop 1 selected message", "Drop")
    wait_for_text(page.get_by_role("status"), "Forgot 1 key")
    page.get_by_label("Select kept").check()
    press(page, "Drop 1 selected message")
    page.get_by_label("Keep the keys").check()
    press(page.get_by_role("dialog"), "Drop")
    wait_for_text(page.get_by_role("status"), "Kept 1 key")
    press_and_confirm(page, "Retry all 1", "Retry")
    wait_for_text(page, "The listed messages were")
    shop.send("kept", "dropped", fails="key")
    wait_until(lambda: shop.booked == ["retried", "dropped"])


@pytest.mark.usefixtures("every_run_is_long")
def test_later_messages_do_not_wait_for_a_freed_handlers_lease(shop, visit):
    shop.send("70", hangs=True)
    shop.send("71")
    (run,) = shop.poll("now", lambda now: now["triggers"][0]["long_runs"])["triggers"][0]["long_runs"]
    page = visit(shop.address)
    click_link(page, "Show handlers")
    press_and_confirm(page, "Free 70", "Free")
    wait_until(lambda: shop.booked == ["71"])
    assert [parked.id for parked in shop.history.in_doubt()] == ["70"]
    wait_for_text(page.locator("main"), "1 message is In Doubt")
    assert "disabled" not in page.locator("main").inner_text()
    shop.unblock.set()
    wait_until(lambda: shop.booked == ["71", "70"])
    assert "the handlers have finished" in shop.act("free", "book", tokens=[run["token"]])["text"]


def test_selection_bar_hides_no_focused_row_on_a_phone(open_shop, visit):
    shop = open_shop()
    shop.make_in_doubt(*map(str, range(15)))
    page = visit(shop.address)
    page.goto(f"{shop.address}#/in-doubt")
    page.set_viewport_size({"width": 390, "height": 800})
    wait_for_text(page.locator(".rows"), "14")
    page.keyboard.press("j")
    page.keyboard.press("x")
    for _ in range(14):
        page.keyboard.press("j")
        row, bar = page.locator(":focus").bounding_box(), page.locator(".bar").bounding_box()
        assert row["y"] + row["height"] <= bar["y"] + 1
