"""The first view names each replica's role, the latest hand-over, partial suspensions and each trigger's parked messages (OP-9)."""

import io
import subprocess
import sys
from uuid import uuid4

import pytest
from rich.console import Console

from jmsclient import Message
from jmsclient.cli.top_view import render_overview
from jmsclient.history.owner import this_process
from jmsclient.message import dead_letter
from jmsclient.operations.console import parked_census
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.operations.console.replicas import election_fields
from jmsclient.operations.console.text import process_name
from tests.support.brokers.launching import die_with_parent
from tests.support.browser import click_link, wait_for_text
from tests.support.parked_lines import NOT_FOUND, ParkedLines
from tests.support.shop import TOKEN
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("OP-9")
HERE = process_name(this_process())
REPLICA = """
import sys
from jmsclient import Worker, WorkerOptions

url, name, history, queue = sys.argv[1:]
worker = Worker(url, name=name, history=history, options=WorkerOptions(heartbeat_interval=0.2))

@worker.trigger(queue, name="book", order_by="body.item")
def book(order: dict): ...

worker.run()
"""
CUT_OFF = """() => [...document.querySelectorAll("main *:not(.brief, .unseen, .log *, pre, svg, svg *)")]
    .filter((each) => each.checkVisibility() && each.clientWidth && each.scrollWidth > each.clientWidth + 1)
    .map((each) => each.textContent)"""


def assert_nothing_is_cut_off(page):
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        page.evaluate("() => new Promise(requestAnimationFrame)")
        assert page.evaluate(CUT_OFF) == []


def top(overview):
    screen = Console(width=200, file=io.StringIO(), record=True)
    screen.print(render_overview(overview))
    return screen.export_text()


def replica(name, role, *, at=100.0, state="enabled", active=None, hand_over=None):
    status = {"role": role, "state": state, "active_replica": active, "hand_over": hand_over}
    return ProcessSnapshot({"owner": f"{name}/scope"}, at), status


def took_over(previous, seconds):
    return {"previous": f"{previous}/scope", "seconds": seconds, "was_released": False}


@pytest.mark.parametrize(
    ("replicas", "summary", "roles"),
    [
        ([replica("a", None)], None, []),
        ([replica("a", "active")], "a active, none on standby", ["active"]),
        ([replica("a", "shared"), replica("b", "active")], "b active, 1 also consuming", ["active", "also consuming"]),
        ([replica("a", None, state="disabled"), replica("b", "active")], "b active, none on standby", ["active", "disabled"]),
        (
            [replica("a", "standby", state="suspended", active="b/scope"), replica("b", "active")],
            "b active, 1 on standby",
            ["active", "on standby, suspended"],
        ),
        (
            [replica("frozen", "active", at=90.0), replica("b", "active", hand_over=took_over("frozen", 2.0))],
            "b active, none on standby",
            ["active", "role unknown"],
        ),
    ],
)
def test_each_replica_has_its_role(replicas, summary, roles):
    fields = election_fields(replicas)
    assert (fields["election"], [row["text"] for row in fields["replicas"]]) == (summary, roles)


def test_only_the_latest_hand_over_is_shown():
    replicas = [replica("a", "standby", hand_over=took_over("b", 60.0)), replica("b", "active", hand_over=took_over("a", 5.0))]
    hand_over = election_fields(replicas)["hand_over"]
    assert (hand_over["at"], hand_over["from"], hand_over["to"]) == (95.0, "a", "b")


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(200)
@pytest.mark.rule("TR-71")
@pytest.mark.parametrize("broker", ["artemis_url", pytest.param("rabbitmq4_url", marks=pytest.mark.full)])
def test_page_follows_two_hand_overs_on_a_real_broker(broker, request, open_shop, visit):
    shop = open_shop(request.getfixturevalue(broker), queue=f"live.{uuid4().hex}", order_by="body.item")
    trigger = shop.worker.triggers["book"]
    wait_until(lambda: trigger.role == "active")
    process = subprocess.Popen(
        [*die_with_parent(), sys.executable, "-c", REPLICA, shop.url, shop.name, shop.history_url, shop.queue]
    )
    shop.stack.callback(process.wait)
    shop.stack.callback(process.kill)
    other = f"{HERE.rpartition(':')[0]}:{process.pid}"
    page = visit(shop.address)
    replicas = page.get_by_role("region", name="Replicas")
    for text in (f"{HERE} active", f"{other} on standby"):
        wait_for_text(replicas, text)
    assert "hand-over" not in replicas.inner_text()

    trigger.suspend()
    for text in (f"{other} active", f"{HERE} on standby, suspended", f"{other} took over from {HERE}, which had stopped"):
        wait_for_text(replicas, text)
    wait_for_text(page.locator(".problems"), f"It still receives messages in {other}.")
    assert_nothing_is_cut_off(page)

    trigger.resume()
    process.kill()
    process.wait()
    handed_over = f"{HERE} took over from {other}, which had died"
    for text in (f"{HERE} active", handed_over):
        wait_for_text(replicas, text)
    assert handed_over in top(shop.get("now"))
    assert_nothing_is_cut_off(page)


@pytest.mark.real
def test_trigger_that_is_suspended_in_one_worker_can_be_suspended_in_all(shop, visit):
    other = shop.start_worker()
    shop.worker.triggers["book"].suspend()
    page = visit(shop.address)
    wait_for_text(page.locator(".problems"), f"It still receives messages in {HERE}.")
    click_link(page, "book")
    table = page.locator("table.triggers")
    wait_for_text(table, "suspended in 1 of 2 workers")
    assert table.get_by_role("button").all_inner_texts() == ["Suspend", "Resume"]
    table.get_by_role("button", name="Suspend").click()
    wait_for_text(page.locator(".problems"), "It receives no messages until it is resumed.")
    assert other.triggers["book"].state == "suspended"


def park_each_kind(shop):
    ship = ParkedLines(shop.history)
    ship.head("a1", NOT_FOUND)
    ship.followers("a2", "a3")
    ship.head("b1")
    shop.make_in_doubt("b1")


@pytest.mark.slow
def test_parked_messages_are_counted_by_trigger_and_kind(shop):
    park_each_kind(shop)
    now = shop.poll("now", lambda now: now["history"].get("needing_person") == 2)
    phrases = ["1 needs a person", "1 runs again by itself", "2 wait in line"]
    assert {row["name"]: row["phrases"] for row in now["history"]["parked"]} == {"book": phrases[:1], "ship": phrases}
    assert shop.wait_for_problem("In Doubt")["text"].startswith("Parked by book, ship.")
    assert ", ".join(phrases) in top(now)


@pytest.mark.slow
def test_trigger_whose_messages_are_too_new_to_be_read_is_counted(shop, monkeypatch):
    monkeypatch.setattr(parked_census, "MAX_READ", 2)
    ParkedLines(shop.history, scope="none").park("a", "b", "c", reason="abandoned")
    shop.make_in_doubt("d")
    expected = {"book": 1, "ship": 3}
    shop.poll("now", lambda now: {row["name"]: row["needing_person"] for row in now["history"].get("parked", ())} == expected)


@pytest.mark.real
def test_page_marks_triggers_with_parked_messages_and_tells_equal_keys_apart(shop, visit):
    park_each_kind(shop)
    page = visit(shop.address)
    wait_for_text(page.locator("table.triggers"), "1 needs a person")
    for text in ("1 runs again by itself", "2 wait in line"):
        wait_for_text(page.get_by_role("region", name="Parked messages"), text)
    assert_nothing_is_cut_off(page)
    click_link(page, "In Doubt")
    for trigger in ("book", "ship"):
        (row,) = [row for row in shop.get("in-doubt")["items"] if (row["id"], row["trigger"]) == ("b1", trigger)]
        wait_for_text(page.locator(".rows li", has=page.get_by_label(f"Select b1 in {trigger}")), f"In {trigger}. {row['text']}")


@pytest.mark.real
def test_phone_shows_whole_keys_their_spaces_and_caveats(shop, visit):
    long_key = "order-" + "0" * 150 + "-end"
    shop.make_in_doubt(long_key, " order  7 ")
    properties = {"uuid": "order-9", dead_letter.SERVICE: "billing", dead_letter.TRIGGER: "a-long-name-" * 6}
    shop.session.create_producer("DLQ").send(Message("x", properties=properties))
    page = visit(shop.address, viewport={"width": 390, "height": 800})
    page.get_by_role("searchbox").fill("order")
    page.keyboard.press("Enter")
    for text in ("partial match", "-end"):
        wait_for_text(page.locator(".rows"), text)
    assert " order  7 " in page.locator(".rows .id").all_inner_texts()
    assert all(space.bounding_box()["width"] > 0 for space in page.locator(".rows .spaces").all())
    assert page.locator(".rows .spaces").count() == 3
    assert_nothing_is_cut_off(page)


@pytest.mark.real
def test_token_that_is_not_ascii_is_refused_with_an_error(shop, visit):
    page = visit(shop.address, signed_in=False)
    for token, expected in (("пароль", "This token is not valid"), (f" {TOKEN}\u200b", "All is well")):
        page.locator("#token").fill(token)
        page.keyboard.press("Enter")
        wait_for_text(page, expected)


@pytest.mark.real
def test_digit_in_a_select_chooses_an_option_and_keeps_the_view(shop, visit):
    letters = [Message("x", properties={dead_letter.ERROR_TYPE: "KeyError", dead_letter.ERROR_TEXT: text}) for text in "12"]
    shop.session.create_producer("DLQ").send_many(letters)
    page = visit(shop.address)
    click_link(page, "Dead letters")
    select = page.get_by_label("Filter by error text")
    select.press("2")
    assert ("#/dead-letters" in page.url, select.input_value()) == (True, "2 (1)")
