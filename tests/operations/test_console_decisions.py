"""The console gives an operator the facts for a decision about a parked message (TR-34, TR-47, OP-9)."""

import pytest

from jmsclient import InDoubtError, TriggerOptions
from jmsclient.history import parked_status
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.trigger.state.doubt_notes import DoubtNote, with_note
from jmsclient.trigger.state.work_item import separate_id
from tests.support.browser import click_link, wait_for_text
from tests.support.shop import HOSTILE, Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.timeout(400), pytest.mark.rule("TR-34")]
WAIT = "cannot arrive any more"


@pytest.fixture
def doubting_handler(monkeypatch):
    def charge(self):
        raise InDoubtError(f"{HOSTILE}\x1b\u202e" + "x" * 9000)

    monkeypatch.setattr(Shop, "charge", charge)


def details(shop, reason="id_reused"):
    rows = shop.poll("in-doubt", lambda parked: any(reason in row["key"] for row in parked["items"]))["items"]
    return shop.get("message", key=next(row["key"] for row in rows if reason in row["key"]))


def copy(id_="17"):
    return encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id=id_))


@pytest.mark.real
def test_page_shows_the_handlers_text_and_what_each_decision_does(doubting_handler, shop, visit):
    shop.send("unknown-1", hangs=True)
    details(shop, "unknown-1")
    page = visit(shop.address)
    click_link(page, "In Doubt")
    article = page.locator("article")
    wait_for_text(article, HOSTILE + r"\x1b\u202exxx")
    wait_for_text(article, "could not tell whether its work took effect")
    wait_for_text(article, WAIT)
    assert page.locator("article img, article script").count() == 0
    for name, label, confirmation in (
        ("Run it again", "skips it and must still send", "unless the handler skips it"),
        ("Mark as done", "sends nothing", "does not send them"),
    ):
        button = article.get_by_role("button", name=name)
        assert label in button.inner_text()
        button.click()
        wait_for_text(page.get_by_role("dialog"), confirmation)
        wait_for_text(page.get_by_role("dialog"), WAIT)
        page.get_by_role("button", name="Cancel").click()
    page.set_viewport_size({"width": 390, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_join_set_has_the_handlers_text(shop):
    note = DoubtNote(reason="handler", asked_because=None, text="booked?\x1b")
    envelope = with_note(len(copy()).to_bytes(4) + copy(), "activation", note)
    shop.history.park("book", "17", source="activation", token="t", envelope=envelope, reason="handler")
    message = details(shop, "activation")
    assert (message["handler_text"], WAIT in message["advice"]) == (r"booked?\x1b", True)


def test_dead_letter_of_an_unknown_outcome_says_to_wait(doubting_handler, open_shop):
    shop = open_shop(in_doubt="dead_letter")
    shop.send("17", hangs=True)
    (group,) = shop.reasons(1)
    assert (WAIT in group["explanation"], HOSTILE in group["text"]) == (True, True)


def give_up_parked(history, *key):
    history.park(*key, source="key", token="a", envelope=copy(), reason="failed")
    history.decide(*key, "duplicate", "ada", source="key")
    wait_until(lambda: history.lookup(*key, source="key").outcome)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outcome", "record"),
    [
        ("completed", lambda history, *key: history.complete(*key, source="key", token="a")),
        ("dead_lettered", lambda history, *key: history.complete(*key, source="key", token="a", outcome="dead_lettered")),
        ("discarded", lambda history, *key: history.complete(*key, source="key", token="a", outcome="given_up")),
        ("parked", lambda history, *key: history.park(*key, source="key", token="a", envelope=copy(), reason="timeout")),
        ("discarded", give_up_parked),
        ("unknown", lambda history, *key: history.complete(*key, source="key", token="a", outcome="moved_to_key")),
        ("running", lambda history, *key: history.claim(*key, source="key", lease=600.0)),
        ("interrupted", lambda history, *key: history.claim(*key, source="key", lease=0.0)),
        ("unknown", lambda *_: None),
    ],
)
def test_reused_id_has_the_outcome_of_the_first_message(shop, outcome, record):
    record(shop.history, "book", "order#17")
    shop.history.park("book", separate_id("order#17", b"x" * 8), source="id_reused", token="b", envelope=copy(), reason="id_reused")
    message = details(shop)
    assert (message["first_message"], "first message" in message["text"], message["advice"]) == (outcome, True, None)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["park", "dead_letter"])
def test_message_that_a_worker_set_aside_says_that_the_first_was_completed(open_shop, policy):
    shop = open_shop(in_doubt=policy, options=TriggerOptions(body_check=True))
    shop.send("17")
    shop.poll("find", lambda found: [row["state"] for row in found["items"]] == ["completed"], q="17")
    shop.send("17", item="coffee")
    found = shop.poll("find", lambda found: found["items"], q="coffee")
    assert "The first message with this id was completed." in shop.get("message", key=found["items"][0]["key"])["text"]


def test_decided_message_that_no_worker_takes_is_listed_but_not_for_a_bulk_decision(shop, monkeypatch):
    monkeypatch.setattr(parked_status, "UNTAKEN_AGE", -1.0)
    shop.history.park("retired", "17", source="uuid", token="t", envelope=copy(), reason="handler")
    shop.history.decide("retired", "17", "new", "ada", source="uuid")
    page = shop.get("in-doubt")
    assert (page["total"], [row["waits_for"] for row in page["items"]], page["keys"]) == (1, ["worker"], [])
