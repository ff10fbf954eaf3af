"""The console asks for attention only for parked messages that need a person, and shows followers with their head (TR-88)."""

import pytest

from jmsclient.history.authors import NEXT_IN_LINE
from jmsclient.history.steps import Ledger
from jmsclient.operations.console import messages, parked_census
from tests.support.parked_lines import NOT_FOUND, UNKNOWN, ParkedLines
from tests.support.shop import HOSTILE

pytestmark = pytest.mark.rule("TR-88")


@pytest.fixture
def ship(shop):
    return ParkedLines(shop.history)


def in_doubt_titles(now):
    return [problem["title"] for problem in now["problems"] if problem["key"] == "in_doubt"]


def test_overview_asks_only_for_messages_that_need_a_person(shop, ship):
    ship.head("a1", NOT_FOUND)
    ship.followers("a2", "a3")
    now = shop.poll("now", lambda now: now["history"].get("followers") == 2)
    assert (in_doubt_titles(now), now["counts"]["in_doubt"]) == ([], 1)
    assert "1 parked message runs again without a decision. 2 messages wait behind a parked one." in now["summary"]
    ship.head("b1")
    assert shop.wait_for_problem("In Doubt")["title"] == "1 message is In Doubt"


def test_list_shows_the_follower_whose_run_was_killed(shop, ship):
    ship.followers("a1", "a2")
    ship.kill_run("a1", NEXT_IN_LINE)
    page = shop.get("in-doubt")
    assert [(row["id"], row["state"], row["waits_for"]) for row in page["items"]] == [("a1", "in_doubt", "rerun")]
    assert (page["total"], page["followers"]["total"]) == (1, 1)


def test_list_has_followers_apart_and_bulk_actions_leave_them(shop, ship):
    ship.head("a1", NOT_FOUND)
    ship.followers("a2", "a3")
    page = shop.get("in-doubt")
    [head], followers = page["items"], page["followers"]["items"]
    assert (head["waits_for"], page["total"], page["keys"]) == ("rerun", 1, [head["key"]])
    assert [(row["id"], row["next"], row["head_key"]) for row in followers] == [
        (id_, "waits behind a1", head["key"]) for id_ in ("a2", "a3")
    ]
    keys = [row["key"] for row in followers]
    follower = shop.get("message", key=keys[0])
    assert (follower["state"], follower["head"]) == ("behind", "a1")
    assert "It needs no decision." in follower["steps"][-1]["text"]

    text = shop.act("duplicate", head["key"], *keys)["text"]
    assert ("1 refused: it has an unfinished step" in text, "2 left to run in order" in text) == (True, True)
    assert ship.undecided() == ["a1", "a2", "a3"]
    assert shop.act("new", *keys, reason="behind")["count"] == 2


def test_followers_hide_neither_their_head_nor_a_newer_message(shop, ship, monkeypatch):
    monkeypatch.setattr(parked_census, "MAX_READ", 3)
    ship.history.exchange([Ledger(steps={"book": UNKNOWN}).replacement("ship", "a1")])
    ship.join("a1")
    ship.followers(*(f"a{number}" for number in range(2, 10)))
    ship.park("a1", reason="step")
    now = shop.poll("now", lambda now: now["counts"]["in_doubt"] == 1 and now["history"]["needing_person"])
    assert (in_doubt_titles(now), now["history"]["followers"]) == (["1 message is In Doubt"], 8)

    ship.head("b1")
    now = shop.poll("now", lambda now: now["counts"]["in_doubt"] == 2)
    assert in_doubt_titles(now) == ["At least 1 message is In Doubt"]
    assert "whether 1 newer parked message needs a person" in now["unknown"]
    assert [row["id"] for row in shop.get("in-doubt")["items"]] == ["a1", "b1"]

    monkeypatch.setattr(messages, "MAX_SEARCH_DEPTH", 5)
    page = shop.get("in-doubt")
    assert [row["id"] for row in page["items"]] == ["a1"]
    assert page["gaps"][0].startswith("Newer messages may be missing")


@pytest.mark.real
def test_page_leads_from_a_follower_to_its_head(shop, ship, visit):
    ship.head(f"a{HOSTILE}", NOT_FOUND)
    ship.followers("a2", "a3")
    ship.head("b1")
    page = visit(shop.address)
    page.get_by_role("link", name="Decide").click()
    line = page.get_by_role("region", name="Waiting in line")
    line.get_by_role("link", name="a2").click()
    article = page.get_by_role("article")
    article.get_by_role("heading", name="a2").wait_for()
    assert (line.get_by_role("checkbox").count(), article.get_by_role("button").count()) == (0, 0)
    article.get_by_role("link", name=f"a{HOSTILE}").click()
    article.get_by_text("No decision is needed. Asks again at").wait_for()
    assert article.get_by_role("button").count() == 0
    article.get_by_text("Decide it all the same").click()
    assert article.get_by_role("button").count() == 2
