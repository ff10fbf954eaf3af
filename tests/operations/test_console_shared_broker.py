"""On a broker that several services share, the console is about its own service (OP-9)."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from jmsclient import Delivery, Worker, connect
from jmsclient.message.dead_letter import DeadLetterRecord, with_changes
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.destinations import DestinationMetrics
from jmsclient.operations.console.ownership import FailureSource, Ownership
from jmsclient.operations.console.service import ConsoleService
from tests.support.browser import Visit, click_link, wait_for_text, wait_for_updates
from tests.support.shop import Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("OP-9"), pytest.mark.timeout(400)]
AUDIT = Path(__file__).with_name("audit.js").read_text(encoding="utf-8")
ORDERS, NEWS, WAGES = "queue:///orders", "topic:///news", "queue:///wages"


@pytest.fixture(autouse=True)
def _rescan_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.MIN_RESCAN_INTERVAL", 0.0)


@pytest.fixture
def check_widths(tmp_path: Path) -> Callable[[Any, str], None]:
    """Return a function that audits a page from a phone to a desktop, and saves a screenshot of each width."""
    folder = Path(os.environ.get("JMSCLIENT_TEST_SCREENSHOTS") or tmp_path)

    def check(page: Any, name: str) -> None:
        for width in (360, 640, 900, 1100, 1280):
            page.set_viewport_size({"width": width, "height": 800})
            assert page.evaluate(AUDIT) == [], width
            assert page.locator("#brand").evaluate("(name) => name.offsetWidth > 0 && name.scrollWidth <= name.offsetWidth")
            page.screenshot(path=folder / f"shared-{name}-{width}.png")

    return check


def add_dead_letters(shop: Shop, count: int, service: str | None, error: str = "RuntimeError", origin: str = WAGES) -> None:
    record = DeadLetterRecord(original_destination=origin, service=service, reason="handler_failed", error_type=error)
    for _ in range(count):
        shop.connection.send("DLQ", "tea", properties=with_changes({}, record.properties()))


def shares_of(now: Any) -> tuple[int, int, int] | None:
    shares = now["dead_letters_by_owner"]
    return shares and (shares["own"], shares["others"], shares["unread"])


@pytest.mark.parametrize(
    ("name", "consumed", "source", "owner"),
    [
        ("parcels", [ORDERS], ("parcels", WAGES, "removed"), "own"),
        ("parcels", [ORDERS], ("payroll", ORDERS, "book"), "other"),
        ("parcels", [], ("payroll", WAGES, "pay"), "other"),
        ("parcels", [ORDERS], ("", ORDERS, ""), "own"),
        ("parcels", [ORDERS], ("", WAGES, ""), "other"),
        ("parcels", [ORDERS], ("", "", ""), "unknown"),
        ("parcels", [], ("", WAGES, ""), "unknown"),
        ("parcels", [NEWS], ("", NEWS, ""), "unknown"),
        ("parcels", [NEWS], ("", "queue:///client.parcels\\.book", ""), "unknown"),
        ("parcels", [NEWS], ("", WAGES, ""), "other"),
        ("parcels", ["topic:///non-durable"], ("", "queue:///5f0c", ""), "unknown"),
        ("parcels", ["queue:///orders.*"], ("", "queue:///orders.new", ""), "unknown"),
        ("parcels", ["queue:///news::mine"], ("", NEWS, ""), "unknown"),
        ("parcels", [ORDERS], ("default", ORDERS, "book"), "own"),
        ("parcels", [NEWS], ("default", NEWS, "book"), "other"),
        ("default", [NEWS], ("default", NEWS, "book"), "own"),
        ("default", [NEWS], ("payroll", NEWS, "book"), "other"),
        ("default", [ORDERS], ("default", WAGES, "pay"), "other"),
        ("default", [], ("default", WAGES, "pay"), "unknown"),
        ("default", [ORDERS], ("parcels", ORDERS, "book"), "own"),
    ],
)
def test_owner_follows_from_the_names_or_else_from_the_origin(
    name: str, consumed: list[str], source: tuple[str, str, str], owner: str
) -> None:
    deployment = Deployment(name, Mock(), {})
    destinations = DestinationMetrics(deployment)
    destinations.consumed, destinations.triggers = frozenset(consumed), frozenset(["book"] if consumed else [])
    destinations.subscriptions = frozenset({(NEWS, "parcels.book")})
    assert Ownership(deployment, destinations).owner(FailureSource(*source)) == owner


def test_unnamed_worker_is_known_by_the_namespace_of_its_history() -> None:
    deployment = Deployment("default", Mock(), {"history": Mock(namespace="parcels")})
    ownership = Ownership(deployment, DestinationMetrics(deployment))
    assert ownership.service is None
    ownership.read_names()
    assert (ownership.service, ownership.owner(FailureSource("parcels", WAGES, ""))) == ("parcels", "own")


@pytest.mark.real
def test_new_fields_count_apart_and_existing_fields_cover_all_services(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    add_dead_letters(shop, 3, "payroll")
    add_dead_letters(shop, 2, None, "Timeout")
    shop.send("dead-1", fails="key")
    now = shop.poll("now", lambda now: shares_of(now) == (1, 5, 0))
    assert (now["counts"]["dead_letter"], now["commonest_reason"]["error"]) == (6, "RuntimeError")
    assert [(problem["title"], problem["text"]) for problem in now["problems"]] == [
        ("1 dead letter", "The most common reason is KeyError in book. Other services have 5 more.")
    ]
    groups = [(group["count"], group["owner"], group["foreign"]) for group in shop.reasons(6)]
    assert groups == [(3, "other", False), (2, "other", False), (1, "own", False)]
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.MAX_REASONS", 2)
    assert [group["error"] for group in shop.reasons(6)] == ["RuntimeError", "KeyError"]

    by_heartbeats = Deployment(shop.name, partial(connect, shop.url), {"history": shop.history})
    with closing(ConsoleService(by_heartbeats)) as service:
        wait_until(lambda: shares_of(service.now()) == (1, 5, 0))
        assert service.now()["service"] == shop.name


@pytest.mark.real
def test_own_dead_letter_that_replaces_another_services_is_noticed(shop: Shop) -> None:
    add_dead_letters(shop, 1, "payroll")
    now = shop.poll("now", lambda now: shares_of(now) == (0, 1, 0))
    assert (now["headline"], now["problems"]) == ("All is well", [])
    assert now["summary"].endswith("Other services have 1 dead letter.")
    with shop.session.create_consumer("DLQ") as consumer:
        assert consumer.receive(30) is not None
    add_dead_letters(shop, 1, shop.name)
    shop.poll("now", lambda now: shares_of(now) == (1, 0, 0))


@pytest.mark.real
def test_dead_letters_of_a_long_queue_are_unread_until_they_are_listed(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.SEARCH_LIMIT", 2)
    add_dead_letters(shop, 3, "payroll")
    assert shop.wait_for_problem("3 dead letters, not read yet")["text"].endswith("Unread ones may belong to other services.")
    shop.reasons(3)
    shop.poll("now", lambda now: shares_of(now) == (0, 3, 0))


@pytest.mark.real
def test_error_outbox_and_configured_destinations_count_as_used(
    open_shop: Callable[..., Shop], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "jmsclient.toml").write_text('[destinations.receipts]\nname = "PROD.RECEIPTS"\n[destinations."*"]\nprefetch = 5\n')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(tmp_path / "jmsclient.toml"))

    def book(_shop: Shop, delivery: Delivery) -> None:
        delivery.send("reminders", "tea", delivery_delay=3600)

    monkeypatch.setattr(Shop, "book", book)
    shop = open_shop(error_destination="failed", outbox=True)
    for name in (*(f"a{number}" for number in range(25)), "PROD.RECEIPTS", "reminders"):
        shop.connection.administration.create_queue(name)
    shop.send("order-1")
    used = {"orders", "failed", "DLQ", "PROD.RECEIPTS", "reminders"}
    shop.poll("now", lambda now: {row["name"] for row in now["destinations"]["items"] if row["used"]} == used)


@pytest.mark.real
def test_other_queues_are_folded_and_stay_as_the_user_left_them(shop: Shop, visit: Visit, check_widths: Any) -> None:
    for number in range(500):
        shop.connection.administration.create_queue(f"team.{number:03}")
    page = visit(shop.address)
    fold, names = page.get_by_role("button", name="500 other destinations"), page.locator("table.destinations tbody th a")

    def expect_rows(count: int) -> None:
        wait_for_updates(page, 2)
        assert (names.count(), fold.get_attribute("aria-expanded")) == (count, str(count > 2).lower())

    fold.wait_for()
    assert page.locator("#brand").inner_text() == shop.name
    assert page.locator(".part h2").all_inner_texts()[:2] == ["Triggers", "Destinations"]
    assert names.all_inner_texts() == ["DLQ", "orders"]
    check_widths(page, "folded")
    fold.press("Enter")
    expect_rows(22)
    assert fold.evaluate("(element) => element === document.activeElement")
    wait_for_text(page, "480 more")
    check_widths(page, "unfolded")
    click_link(page, "In Doubt")
    click_link(page, "Now")
    expect_rows(22)
    fold.click()
    page.get_by_label("Filter destinations").fill("499")
    wait_for_text(page, "team.499")
    page.get_by_label("Filter destinations").fill("")
    fold.wait_for()
    expect_rows(2)
    page.goto(f"{shop.address}#/now/destination%3Aqueue%3A%2F%2F%2Fteam.003")
    page.locator("tr.open", has_text="team.003").wait_for()
    fold.click()
    expect_rows(2)


@pytest.mark.real
def test_other_services_dead_letters_are_marked_and_never_open_first(shop: Shop, visit: Visit, check_widths: Any) -> None:
    page = visit(shop.address)
    add_dead_letters(shop, 4, "payroll")
    add_dead_letters(shop, 2, None, "Timeout")
    tab = page.locator("#tabs a", has_text="Dead letters")
    wait_for_text(page, "Other services have 6 dead letters.")
    assert (tab.locator("b").inner_text(), page.locator(".problems").count()) == ("0", 0)
    tab.click()
    wait_for_text(page, "This service has none.")
    check_widths(page, "none")
    assert page.locator("article").count() == 0

    shop.send("dead-1", fails="key")
    shop.reasons(7)
    page.locator(".head button").click()
    page.get_by_role("heading", name="KeyError").wait_for()
    assert page.locator(".left .what").all_inner_texts() == ["KeyError", "RuntimeError", "Timeout"]
    assert page.locator(".apart").inner_text().split() == ["Other", "services", "6"]
    assert page.locator("article .first").inner_text() == "Retry all 1"
    tab.locator("b", has_text="1").wait_for()
    wait_for_text(tab, "+6")
    check_widths(page, "own")

    click_link(page, "Timeout")
    wait_for_text(page, "Belongs to another service, which reads wages.")
    page.locator("article .rows a").first.click()
    wait_for_text(page, "Timeline")
    page.get_by_role("button", name="Retry", exact=True).click()
    wait_for_text(page.get_by_role("dialog"), "Belongs to another service, which reads wages.")
    page.get_by_role("button", name="Cancel").click()
    click_link(page, "RuntimeError")
    wait_for_text(page, "Belongs to another service: payroll.")
    assert page.locator("article .first").count() == 0
    check_widths(page, "other")
    page.get_by_role("button", name="Drop all 4").click()
    wait_for_text(page.get_by_role("dialog"), "Belongs to another service: payroll.")
    page.get_by_role("dialog").get_by_role("button", name="Drop").click()
    wait_for_text(tab, "+2")
    click_link(page, "Now")
    wait_for_text(page.locator(".problems"), "Other services have 2 more.")


@pytest.mark.real
def test_other_services_dead_letter_is_marked_when_it_is_found_by_a_search(shop: Shop, visit: Visit) -> None:
    add_dead_letters(shop, 1, "payroll")
    shop.reasons(1)
    page = visit(shop.address)
    page.get_by_role("searchbox").fill("tea")
    page.get_by_role("searchbox").press("Enter")
    wait_for_text(page, "No message of this service was found")
    page.locator(".rows a", has_text="another service").click()
    wait_for_text(page, "Belongs to another service: payroll.")
    assert page.locator("article .first").count() == 0


@pytest.mark.real
def test_console_of_an_unnamed_worker_sets_named_services_apart(shop: Shop, visit: Visit) -> None:
    add_dead_letters(shop, 2, "payroll")
    shop.stop_serving()
    shop.worker = Worker(shop.url)
    shop.worker.trigger("parcels")(shop.book)
    shop.stack.enter_context(shop.worker)
    shop.serve("0")
    shop.connection.send("parcels", {"fails": "key"})
    page = visit(shop.address)
    wait_for_text(page, "The most common reason is KeyError in parcels. Other services have 2 more.")
    assert page.locator("#brand").inner_text() == "Unnamed service"
    click_link(page, "See why")
    page.get_by_role("heading", name="KeyError").wait_for()
