"""The poll of an open page tells the present cheaply, and the search finds errors and late failures (OP-9)."""

import json
from unittest.mock import Mock

import pytest

from jmsclient.history.step_notes import BEFORE_REJECTION, REJECTED
from jmsclient.operations.console import dead_letter_index, live_outbox, parked_census
from jmsclient.operations.console.dead_letter_index import DeadLetterIndex
from tests.support.parked_lines import NOT_FOUND, UNKNOWN, ParkedLines
from tests.support.shop import BEARER
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("OP-9")


def current(shop, **shown):
    response = shop.http("api/current", BEARER, json.dumps(shown))
    assert response.status == 200, response.text
    return json.loads(response.text)


def found(shop, text):
    return [(row["id"], row["state"]) for row in shop.get("find", q=text)["items"]]


def test_poll_tells_what_has_become_of_each_parked_message(shop):
    ship = ParkedLines(shop.history)
    ship.park("older-1", "older-2", "older-3", "older-4", reason="abandoned")
    ship.head("a1", NOT_FOUND)
    ship.followers("a2", "a3")
    ship.park("done", reason="abandoned")
    shop.history.complete("ship", "done", source="uuid", token="t")
    rows = current(shop, keys=[f"parked:{id_}:ship:uuid" for id_ in ("a1", "a3", "done", "never")])["rows"].values()
    assert [(row["state"], row["followers"]) for row in rows] == [("in_doubt", 2), ("behind", 0), ("completed", 0), ("gone", 0)]
    assert next(iter(rows))["since"] == NOT_FOUND.at


@pytest.mark.parametrize("body", ['{"keys": "a"}', '{"keys": ["a"]}', '{"groups": [["a", "b", []]]}', '{"other": 1}', "["])
def test_poll_refuses_bad_input(shop, body):
    assert (shop.http("api/current", BEARER, body).status, shop.http("api/current", {}, body).status) == (400, 401)


def test_followers_that_the_census_has_not_read_are_not_counted_as_in_doubt(shop, monkeypatch):
    monkeypatch.setattr(parked_census, "MAX_READ", 3)
    ship = ParkedLines(shop.history)
    for key, followers in (("a", 5), ("b", 2)):
        ship.head(f"{key}0")
        ship.followers(*(f"{key}{number + 1}" for number in range(followers)))
    page = shop.get("in-doubt")
    assert ([(row["id"], row["followers"]) for row in page["items"]], page["total"]) == ([("a0", 5), ("b0", 2)], 2)
    assert page["followers"]["total"] == 7


@pytest.fixture
def long_list(shop, monkeypatch):
    """Give the shop a list of dead letters that counts as long and costly, and return a mock that counts its later scans."""
    shop.send("a", "b", fails="key")
    shop.reasons(2)
    for name, value in (("SEARCH_LIMIT", 1), ("REST_AFTER_SCAN", 1e9), ("POLL_INTERVAL", 0), ("POLL_REST", 0)):
        monkeypatch.setattr(dead_letter_index, name, value)
    scans, read = Mock(), DeadLetterIndex._read
    monkeypatch.setattr(DeadLetterIndex, "_read", lambda *arguments, **options: (scans(), read(*arguments, **options)))
    shop.send("late", fails="key")
    shop.poll("now", lambda now: now["counts"]["dead_letter"] == 3)
    wait_until(lambda: shop.history.report("book", ["late"])[0].state == "dead-lettered")
    return scans


def test_poll_does_not_scan_a_long_list_and_says_how_old_it_is(shop, long_list):
    answer = current(shop, view="dead-letters")
    assert (answer["read"], answer["unread"], answer["as_of"] > 0, long_list.call_count) == (2, 1, True, 0)


def test_search_finds_a_dead_letter_that_is_newer_than_the_long_list(shop, long_list):
    assert (found(shop, "late"), long_list.call_count) == ([("late", "dead_letter")], 1)


def test_poll_reads_a_long_outbox_again_only_after_a_change(shop, monkeypatch):
    monkeypatch.setattr(live_outbox, "MAX_POLLED", 0)
    shop.refuse_in_outbox("invoice-1", held=["invoice-2"])
    reads = Mock(wraps=live_outbox.HeldMessages)
    monkeypatch.setattr(live_outbox, "HeldMessages", reads)
    first = current(shop, view="outbox")
    assert ([group["held"] for group in first["refused"]], "refused" in current(shop, view="outbox", version=first["version"])) == (
        [1],
        False,
    )
    assert reads.call_count == 1
    shop.act("drop", *first["refused"][0]["keys"])
    assert current(shop, view="outbox", version=first["version"])["refused"] == []


def test_search_matches_the_errors_of_all_stuck_messages(shop, monkeypatch):
    monkeypatch.setattr(dead_letter_index, "MAX_CACHED_BYTES", 0)
    shop.send("dead", fails="Example GmbH has a problem")
    shop.reasons(1)
    ship = ParkedLines(shop.history)
    ship.head("a1", UNKNOWN._replace(note="ended with OSError: example gmbh is slow"))
    ship.head("b1", NOT_FOUND._replace(failure="has failed with KeyError: EXAMPLE GMBH"))
    ship.head("c1")
    shop.refuse_in_outbox("invoice-1", reason="no queue for Example GmbH")
    assert sorted(found(shop, "Example GmbH")) == [
        ("a1", "in_doubt"),
        ("b1", "in_doubt"),
        ("dead", "dead_letter"),
        ("invoice-1", "refused"),
    ]


def test_dropped_outbox_message_is_found_as_dropped(shop):
    shop.refuse_in_outbox("invoice-1")
    shop.act("drop", *shop.get("outbox")["items"][0]["keys"])
    assert found(shop, "invoice-1") == [("invoice-1", "dropped")]
    assert any("The outbox keeps no record" in gap for gap in shop.get("find", q="invoice-2")["gaps"])


def test_timeline_dates_a_rejected_result_at_its_parking(shop):
    ParkedLines(shop.history).head("a1", UNKNOWN._replace(note=f"{REJECTED} from ada{BEFORE_REJECTION}{UNKNOWN.note}"))
    steps = {step["event"]: step for step in shop.get("message", key="parked:a1:ship:uuid")["steps"]}
    assert (steps["step is unfinished"]["at"], "rejected" in steps["step is unfinished"]["text"]) == (UNKNOWN.at, False)
    assert (steps["result rejected"]["at"], REJECTED in steps["result rejected"]["text"]) == (steps["is parked"]["at"], True)
