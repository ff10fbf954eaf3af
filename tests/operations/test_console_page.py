"""Tests the console's page in a real browser against a real worker (OP-9 to OP-12). `make bench` measures its speed."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from starlette.responses import HTMLResponse

from jmsclient import AcknowledgeMode, Message
from jmsclient.message import dead_letter as names
from jmsclient.message.dead_letter import DeadLetterRecord, with_changes
from jmsclient.operations.console.dead_letter_index import DeadLetterIndex
from jmsclient.web.server import HttpServer
from tests.support.browser import Visit, click_link, wait_for_text, wait_for_updates
from tests.support.shop import HOSTILE, TOKEN, Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(400)]
AUDIT = Path(__file__).with_name("audit.js").read_text(encoding="utf-8")
COUNT_LINES = """(element, text) => {
    const original = element.firstChild.data, range = document.createRange();
    element.firstChild.data = text;
    range.selectNodeContents(element);
    const lines = range.getClientRects().length;
    element.firstChild.data = original;
    return lines;
}"""


def press(within: Any, name: str) -> None:
    within.get_by_role("button", name=name).first.click()


def confirm(page: Any, name: str) -> None:
    press(page.get_by_role("dialog"), name)


def row(page: Any, text: str) -> Any:
    return page.locator(".rows li", has_text=text)


@pytest.mark.rule("OP-11")
def test_message_action_buttons_apply_and_update_their_rows(shop: Shop, visit: Visit) -> None:
    shop.make_in_doubt("doubt-1", "doubt-2", "doubt-3")
    shop.send("dead-1", "dead-2", "dead-3", "dead-4", fails="key")
    shop.send("bad-1", fails="value")
    shop.reasons(5)
    shop.bug_fixed = True
    shop.park_unconfirmed_send("unsent-1")
    page = visit(shop.address)
    click_link(page, "Decide")
    click_link(page, "unsent-1")
    press(page, "Send again")
    confirm(page, "Send again")
    wait_for_text(row(page, "unsent-1"), re.compile("sends again|completed"))
    click_link(page, "doubt-1")
    press(page, "Mark as done")
    wait_for_text(page.get_by_role("dialog"), "outgoing messages may not have been sent")
    confirm(page, "Cancel")
    press(page, "Run it again")
    confirm(page, "Run again")
    wait_for_text(row(page, "doubt-1"), "completed")
    wait_for_text(page.locator(".state"), "Completed")
    for message_id in ("doubt-2", "doubt-3"):
        page.get_by_label(f"Select {message_id}").check()
    size, count = page.viewport_size, page.locator(".bar span").first
    page.set_viewport_size({**size, "width": 1100})
    assert count.evaluate(COUNT_LINES, "5,000 selected") == 1
    page.set_viewport_size(size)
    press(page.get_by_role("group"), "Mark as done")
    wait_for_text(page.get_by_role("dialog"), "outgoing messages may not have been sent")
    confirm(page, "Mark as done")
    wait_for_text(row(page, "doubt-3"), re.compile("marked done|completed"))

    click_link(page, "Dead letters")
    click_link(page, "dead-1")
    wait_for_text(page, "Timeline")
    press(page, "Retry")
    wait_for_text(page, "ada requeued it.")
    page.keyboard.press("Escape")
    wait_for_text(row(page, "dead-1"), "requeued")
    page.get_by_label("Select dead-2").check()
    press(page, "Drop 1 selected")
    wait_for_text(page.get_by_role("dialog"), "This forgets 1 key")
    shop.act("drop", shop.get("find", q="dead-2")["items"][0]["key"])
    confirm(page, "Drop")
    wait_for_text(page.get_by_role("status"), "Nothing was done. 1 refused: it was already handled")
    press(page, "Refresh")  # the list still has the row of the letter that the other operator has dropped
    row(page, "dead-2").wait_for(state="detached")
    for reason, action, word in (("KeyError", "Retry", "requeued"), ("ValueError", "Drop", "dropped")):
        click_link(page, reason)
        page.get_by_role("heading", name=reason).wait_for()
        press(page, f"{action} all")
        confirm(page, action)
        wait_for_text(row(page, reason), word)
    wait_until(lambda: sorted(shop.booked) == ["dead-1", "dead-3", "dead-4", "doubt-1", "unsent-1-onward"])
    press(page, "Refresh")
    wait_for_text(page, "No dead letters")


@pytest.mark.rule("OP-11")
def test_bulk_actions_cover_the_rows_that_are_not_loaded(shop: Shop, visit: Visit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.operations.console.messages.FIRST_KEYS", 102)
    for number in range(105):
        shop.history.park("book", f"doubt-{number}", source="uuid", token="t", envelope=b"", reason="abandoned")
    texts = ["no price"] * 109 + ["an odd one"]
    letters = [Message("x", properties={names.ERROR_TYPE: "KeyError", names.ERROR_TEXT: text}) for text in texts]
    shop.session.create_producer("DLQ").send_many(letters)
    page = visit(shop.address)
    click_link(page, "In Doubt")
    press(page, "Select all 105")
    press(page.get_by_role("group"), "Mark as done")
    confirm(page, "Mark as done")
    wait_for_text(page.get_by_role("status"), "105 messages: marked as done.")
    click_link(page, "Dead letters")
    wait_for_text(page, "109 of 110 have this text")
    assert page.locator(".lead").inner_text() == "no price"
    with shop.connection.create_session(AcknowledgeMode.CLIENT) as session:  # the count dips, as when RabbitMQ is searched
        assert session.create_consumer("DLQ").receive(30) is not None
        page.locator("#tabs a", has_text="Dead letters", has_not_text="110").wait_for()
    page.locator("#tabs a", has_text="110").wait_for()
    assert page.locator(".head button").inner_text() == "Refresh"
    press(page, "Retry to…")
    page.get_by_label("Destination", exact=True).fill("repaired")
    confirm(page, "Retry")
    page.get_by_role("heading", name="The broker has no queue repaired").wait_for()
    confirm(page, "Use it")
    wait_for_text(page, "The listed messages were")
    wait_for_updates(page, 2)
    assert page.get_by_role("main").get_by_role("button").all_inner_texts()[:4] == ["Refresh", "Retry all", "Retry to…", "Drop all"]
    assert shop.connection.administration.statistics("repaired").messages_current == 110


@pytest.mark.rule("OP-11")
@pytest.mark.usefixtures("every_run_is_long")
def test_buttons_control_hung_handlers_triggers_and_destinations(open_shop: Callable[..., Shop], visit: Visit) -> None:
    shop = open_shop(lease=1.0)
    shop.send("hanging", hangs=True)
    shop.session.create_producer("held").send("x")
    stuck_consumer = shop.connection.create_session(AcknowledgeMode.CLIENT).create_consumer("held")
    assert stuck_consumer.receive(30) is not None
    page = visit(shop.address)
    click_link(page, "Show handlers")
    press(page, "Free hanging")
    confirm(page, "Free")
    wait_for_text(page.locator(".problems"), "1 message is In Doubt")
    press(page, "Suspend")
    wait_for_text(page.locator("table.triggers"), "suspended")
    press(page.locator(".problems"), "Resume")
    wait_for_text(page.locator("table.triggers"), "from orders")
    press(page, "1 other destination")
    click_link(page, "held")
    press(page, "Release")
    confirm(page, "Release")
    wait_for_text(page, "released")
    assert stuck_consumer.receive(30).delivery_count == 2
    for kind in ("consumption", "production"):
        press(page, f"Pause {kind}")
        wait_for_text(page.locator("table.destinations"), f"{kind} paused")
        press(page, f"Resume {kind}")
        wait_for_text(page, f"Pause {kind}")


@pytest.mark.rule("OP-12")
def test_page_requires_token_for_actions_and_blocks_other_sites(shop: Shop, visit: Visit) -> None:
    page = visit(shop.address.rstrip("/"), signed_in=False)
    for token, expected in (("wrong", "This token is not valid for this console."), (TOKEN, "All is well")):
        page.locator("#token").fill(token)
        confirm(page, "Sign in")
        wait_for_text(page, expected)
    assert [(cookie["httpOnly"], cookie["sameSite"], cookie["path"]) for cookie in page.context.cookies()] == [
        (True, "Strict", "/jms/api")
    ]

    other = page.context.new_page()
    attack = """async ([address, token]) => {
        const act = {method: "POST", credentials: "include", body: '{"act": "pause_consumption", "on": ["orders"]}'};
        const headers = {Authorization: `Bearer ${token}`};
        const tries = [["act", {...act, mode: "no-cors"}], ["act", {...act, headers}], ["now", {credentials: "include"}]];
        return Promise.all(tries.map(([name, how]) => fetch(`${address}api/${name}`, how).then((r) => r.status, () => 0)));
    }"""
    with HttpServer("0", HTMLResponse("another site")) as site:
        for origin in (site.url, site.url.replace("127.0.0.1", "evil.test")):
            other.goto(origin)
            assert other.evaluate(attack, [shop.address, TOKEN]) == [0, 0, 0]
    rebound = shop.address.replace("127.0.0.1", "evil.test")
    other.goto(rebound)
    assert other.evaluate(attack, [rebound, ""]) == [401, 401, 401]
    assert not shop.connection.administration.statistics("orders").consumption_paused

    other.goto(shop.address)
    click_link(other, "orders")
    press(other, "Pause consumption")
    other.locator("#token").fill(TOKEN)
    confirm(other, "Sign in")
    wait_for_text(other.locator(".log"), "orders: consumption paused. (ada)")


@pytest.mark.rule("OP-12")
def test_token_link_signs_in_despite_a_failed_request(shop: Shop, visit: Visit) -> None:
    page = visit(shop.address, signed_in=False)
    wait_for_text(page, "Token needed")
    page.route("**/api/session", lambda route: route.abort(), times=1)
    page.evaluate("(token) => { location.hash = `#token=${token}`; }", TOKEN)
    wait_for_text(page.get_by_role("status"), "The worker is not responding.")
    press(page, "Enter token")
    wait_for_text(page, "All is well")


@pytest.mark.rule("OP-9")
def test_layout_focus_and_selection_stay_stable_during_updates(shop: Shop, visit: Visit) -> None:
    administration = shop.connection.administration
    for name in ("first", "second"):
        administration.create_queue(name)
        administration.pause_consumption(name)
    page = visit(shop.address, viewport={"width": 1280, "height": 500})
    button = page.locator(".problems li", has_text="second").get_by_role("button")
    button.focus()
    page.evaluate("""() => {
        getSelection().selectAllChildren(document.querySelector("#destinations"));
        scrollTo(0, 60);
        window.shift = 0;
        new PerformanceObserver((seen) => seen.getEntries().forEach((e) => (shift += e.value))).observe({type: "layout-shift"});
    }""")
    position = button.bounding_box()
    for number in range(30):
        shop.send(*(f"order-{number}-{index}" for index in range(number % 3 * 6)))
        wait_for_updates(page, 1)
    administration.resume_consumption("first")
    wait_for_text(page.locator(".problems .over"), "resolved")
    assert button.bounding_box() == position
    assert button.evaluate("(element) => [element === document.activeElement, `${getSelection()}`, scrollY]") == [
        True,
        "Destinations",
        60,
    ]
    assert page.evaluate("shift") < 0.001


@pytest.mark.rule("OP-9")
def test_page_flags_stale_data_and_recovers_without_reload(shop: Shop, visit: Visit) -> None:
    page = visit(shop.address)
    assert TOKEN not in page.url
    page.evaluate("() => { window.same = true; sessionStorage.clear(); }")
    shop.stop_serving()
    shop.worker.stop()
    wait_for_text(page.get_by_role("alert"), "This data is out of date.")
    shop.worker.start()
    shop.serve(shop.server.url.rpartition(":")[2])
    wait_for_updates(page, 1)
    assert page.evaluate("same")


@pytest.mark.rule("OP-12")
def test_views_of_hostile_messages_are_escaped_accessible_and_responsive(open_shop: Callable[..., Shop], visit: Visit) -> None:
    shop = open_shop(queue="<img src=x onerror=alert(3)>" + "w" * 60)
    shop.make_in_doubt(HOSTILE, **{HOSTILE: HOSTILE * 9})
    shop.send(f"{HOSTILE}/2%", fails=HOSTILE)
    shop.reasons(1)
    page = visit(shop.address)
    tree = page.context.new_cdp_session(page)

    def audit(text: str) -> None:
        wait_for_text(page.get_by_role("main"), text)
        for width, scheme in ((390, "dark"), (640, "light"), (1280, "dark")):  # a phone, a desktop at 200 % zoom, and a desktop
            page.set_viewport_size({"width": width, "height": 800})
            page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
            assert page.evaluate(AUDIT) == [], (text, width)
        nodes = [
            (node["role"]["value"], node.get("name", {}).get("value")) for node in tree.send("Accessibility.getFullAXTree")["nodes"]
        ]
        assert {"main", "navigation", "search", "heading"} <= {role for role, _ in nodes}
        assert [role for role, name in nodes if role in ("button", "link", "checkbox", "searchbox", "image") and not name] == []

    click_link(page, "<img")
    audit("Pause production")
    click_link(page, "In Doubt")
    click_link(page, '"><img')
    audit(HOSTILE * 9)
    click_link(page, "Dead letters")
    click_link(page, "ValueError")
    audit(f"{HOSTILE}/2%")
    page.get_by_role("searchbox").fill(f"{HOSTILE}/2%")
    page.keyboard.press("Enter")
    audit(f"ValueError: {HOSTILE}")


@pytest.mark.rule("OP-11")
def test_console_can_be_operated_by_keyboard_alone(shop: Shop, visit: Visit) -> None:
    shop.make_in_doubt("doubt-1")
    shop.make_in_doubt("doubt-2")
    page = visit(shop.address)
    steps = [
        ("?", "dialog[open] :text('switch view')"),
        ("Escape j Enter", "article :text('doubt-1')"),
        ("j j x", ".bar :text('1 selected')"),
        ("Tab Tab Enter", "dialog button:focus:text('Cancel')"),
        ("Tab Enter", ".rows li:has-text('doubt-2') :text-matches('runs again|completed')"),
        ("3", "h1:text('No dead letters')"),
        ("/ t - 1 Enter", ".rows :text('partial match')"),
        ("Escape j Enter", "h1:text('doubt-1')"),
        ("Escape 1", "table.triggers"),
        ("j j Enter", "button:text('Suspend')"),
        ("Tab Enter", ".problems :text('book is suspended')"),
    ]
    wait_for_text(page, "2 messages are In Doubt")
    for keys, expected in steps:
        for key in keys.split():
            page.keyboard.press(key)
        page.locator(expected).first.wait_for()


@pytest.mark.rule("OP-9")
def test_page_handles_many_dead_letters_and_destinations(shop: Shop, visit: Visit, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(1000):
        shop.connection.administration.create_queue(f"airport-{number}")
    shop.session.create_producer("DLQ").send_many([Message("x", properties={names.ERROR_TYPE: "Timeout"}) for _ in range(100_000)])
    shown, add = threading.Event(), DeadLetterIndex._add
    shop.stack.callback(shown.set)

    def add_slowly(index: DeadLetterIndex, *message: Any, **options: Any) -> None:
        if not shown.is_set() and len(index) == 500:
            shown.wait()
        add(index, *message, **options)

    monkeypatch.setattr(DeadLetterIndex, "_add", add_slowly)
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.SCAN_TIMEOUT", 0.1)
    page = visit(shop.address)
    page.get_by_label("Filter destinations").press_sequentially("987")
    wait_for_text(page, "airport-987")
    click_link(page, "Dead letters")
    rows = page.locator("article .rows li")
    rows.first.wait_for()  # the first rows appear before the scan has finished
    assert page.get_by_role("button", name="Drop all").is_disabled()
    shown.set()
    page.locator("button:enabled", has_text="Retry all 100,000").wait_for(timeout=200_000)
    while (count := rows.count()) < 2000:
        page.locator(".next button").dispatch_event("click")
        rows.nth(count).wait_for(state="attached")
    page.evaluate("""() => {
        window.changes = 0;
        const all = {subtree: true, childList: true, attributes: true, characterData: true};
        new MutationObserver(() => changes++).observe(document.querySelector("article .rows"), all);
    }""")
    wait_for_updates(page, 2)
    assert page.evaluate("changes") == 0


def test_dead_letters_are_filtered_by_service_and_only_own_ones_offer_actions(shop: Shop, visit: Visit) -> None:
    for service in (shop.name, "billing"):
        record = DeadLetterRecord(original_destination="topic:///orders", service=service, subscription="all", reason="unfinished")
        shop.connection.send("DLQ", "tea", properties=with_changes({}, record.properties()))
    page = visit(shop.address)
    page.goto(f"{shop.address}#/dead-letters")
    for service, buttons in (("billing", 0), (shop.name, 1)):
        page.get_by_label("Filter by service").fill(service)
        wait_until(lambda: row(page, "subscription all").count() == 1)
        row(page, service).get_by_role("link").click()
        wait_for_text(page, f"for service {service}, subscription all")
        wait_for_text(page, "its worker stopped")
        assert page.get_by_role("button", name="Drop all").count() == buttons
