"""Tests the console's API for In Doubt messages, dead letters and message timelines (OP-9, OP-11)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import ConnectionLostError
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from tests.support.shop import BEARER, Shop
from tests.support.waiting import wait_until


def events(message: Any) -> list[str]:
    return [step["event"] for step in message["steps"]]


@pytest.mark.rule("OP-11")
def test_in_doubt_decision_is_applied_and_attributed_to_the_signed_in_user(shop: Shop) -> None:
    shop.make_in_doubt("order-1", "order-2")
    assert shop.wait_for_problem("2 messages are In Doubt")["go"] == ["in-doubt"]
    first, second = sorted(row["key"] for row in shop.get("in-doubt")["items"])
    assert shop.get("message", key=first)["content"]["body"] == [["item", "tea"]]
    assert shop.get("find", q="item=TEA")["total"] == 2

    assert shop.act("new", first)["text"] == "order-1: will run again."
    assert shop.act("duplicate", second)["whole"]
    shop.worker.triggers["book"].pipeline.poll_decided()
    for key in (first, second):
        completed = shop.poll("message", lambda message: message["state"] == "completed", key=key)
    assert shop.booked == ["order-1"]
    assert "ada decided: mark as done." in [step["text"] for step in completed["steps"]]
    assert shop.act("new", second)["text"].startswith("Nothing was done. 1 refused: it was already handled")


@pytest.mark.parametrize(("act", "method"), [("retry", "requeue"), ("drop", "drop")])
@pytest.mark.slow_except(1)
def test_action_that_loses_its_connection_is_unknown_and_can_be_repeated(shop, monkeypatch, act, method):
    def lose_connection(*_):
        raise ConnectionLostError("cut")

    shop.send("order-1", "order-2", fails="key")
    (group,) = shop.reasons(2)
    shop.bug_fixed = True
    with monkeypatch.context() as patch:
        patch.setattr(DeadLetterQueue, method, lose_connection)
        result = shop.act(act, reason=group["reason"], until=group["last"])
    assert (result["unknown"], result["whole"], "twice" in result["text"]) == (2, False, act == "retry")
    assert "The result is unknown for 2: cut. Refresh" in result["text"]
    assert shop.act(act, reason=group["reason"], until=group["last"])["count"] == 2


def test_many_parked_messages_are_paged_and_found_by_their_full_id(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"PAGE_SIZE": 2, "FIRST_KEYS": 3, "MAX_SEARCH_DEPTH": 3}.items():
        monkeypatch.setattr(f"jmsclient.operations.console.messages.{name}", value)
    for number in range(5):
        shop.history.park("book", f"doubt-{number}", source="uuid", token="t", envelope=b"", reason="abandoned")
    first = shop.get("in-doubt")
    assert (first["total"], first["exact"], len(first["items"]), len(first["keys"])) == (5, True, 2, 3)
    assert [row["id"] for row in shop.get("in-doubt", after=3)["items"]] == ["doubt-3", "doubt-4"]
    assert shop.get("in-doubt", after=10**30)["items"] == []
    assert len(shop.get("in-doubt", keys="all")["keys"]) == 5
    found = shop.get("find", q="doubt-")
    assert found["total"] == 3
    assert any(gap.startswith("Only the oldest 3 In Doubt messages") for gap in found["gaps"])
    assert [(row["id"], row["state"]) for row in shop.get("find", q="doubt-4")["items"]] == [("doubt-4", "in_doubt")]


def test_send_again_sends_the_stored_messages_without_running_the_handler(shop: Shop) -> None:
    onward = shop.park_unconfirmed_send("order-1")
    shop.make_in_doubt("order-2")
    first, second = sorted(row["key"] for row in shop.get("in-doubt")["items"])
    assert len(shop.get("message", key=first)["outgoing"]) == 1
    assert "without outgoing messages" in shop.act("send", second)["text"]
    assert shop.act("send", first)["whole"]
    shop.worker.triggers["book"].pipeline.poll_decided()
    shop.poll("message", lambda message: message["state"] == "completed", key=first)
    wait_until(lambda: shop.booked == [onward])


@pytest.mark.slow
@pytest.mark.rule("OP-9")
@pytest.mark.parametrize("journal", [True, False])
def test_timeline_follows_dead_letter_from_send_to_retry(open_shop: Callable[..., Shop], journal: bool) -> None:
    shop = open_shop(journal=journal)
    shop.send("order-1", fails="key")
    (group,) = shop.reasons(1)
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"])
    assert (group["error"], group["trigger"], group["destination"]) == ("KeyError", "book", "orders")
    assert group["traceback"].endswith(" book")
    (row,) = shop.get("find", q="order-1")["items"]
    shop.bug_fixed = True
    assert shop.act("retry", row["key"])["whole"]
    timeline = ["sent", "buffered", "claimed", "new", "handler_failed", "dead_lettered", "put_back", "new", "completed"]

    def has_full_timeline(message: Any) -> bool:
        remaining = iter(events(message))
        return message["state"] == "completed" and all(
            event in remaining for event in (timeline if journal else ["put_back", "is completed"])
        )

    completed = shop.poll("message", has_full_timeline, key=row["key"])
    assert [step["text"] for step in completed["steps"]].count("ada requeued it.") == 1
    assert bool(completed["gaps"]) != journal
    assert not shop.act("retry", row["key"])["done"]
    assert shop.booked == ["order-1"]


@pytest.mark.rule("OP-11")
def test_drop_by_reason_spares_other_reasons_and_later_failures(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.MAX_CACHED_BYTES", 0)
    shop.send("seen-1", "seen-2", fails="key")
    shop.send("other", fails="value")
    seen, _ = shop.reasons(3)
    shop.send("later", fails="key")
    shop.reasons(4)  # another user refreshes the list
    assert (
        shop.act("drop", reason=seen["reason"], until=seen["last"])["text"]
        == "2 messages: dropped. Forgot 2 keys, so a resend runs."
    )
    assert [message.properties["uuid"] for message in shop.session.create_browser("DLQ")] == ["other", "later"]
    (row,) = shop.get("dead-letters", reason=seen["reason"])["items"]
    assert ["fails", "key"] in shop.get("message", key=row["key"])["content"]["body"]


@pytest.mark.rule("TR-70")
def test_topic_dead_letter_is_retried_only_by_its_trigger(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop(queue="topic://news", subscription=None)
    shop.send("news-1", fails="key")
    (group,) = shop.reasons(1)
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"])
    other = shop.session.create_consumer("topic://news")
    shop.bug_fixed = True
    assert shop.act("retry", reason=group["reason"], until=group["last"])["whole"]
    shop.worker.triggers["book"].pipeline.poll_decided()
    wait_until(lambda: shop.booked == ["news-1"])
    assert other.receive(0) is None


@pytest.mark.rule("OP-9")
def test_search_finds_a_waiting_message_on_the_broker(shop: Shop) -> None:
    shop.act("pause_consumption", "queue:///orders")
    shop.send("it's")
    (row,) = shop.poll("find", lambda page: page["total"], q="it's")["items"]
    assert (row["state"], row["hint"], events(row)) == ("waiting", "item tea", ["sent", "is visible"])
    assert shop.get("find", q="nobody")["total"] == 0
    paused = shop.wait_for_problem("orders: consumption is paused")
    shop.act(paused["act"]["act"], *paused["act"]["on"])
    wait_until(lambda: shop.booked)
    shop.connection.administration.pause_consumption()
    assert "the whole broker is paused" in shop.act("resume_consumption", "orders")["text"]


@pytest.mark.rule("OP-11")
def test_dead_letter_requests_return_503_without_a_broker(shop: Shop) -> None:
    shop.send("order-1", fails="key")
    (group,) = shop.reasons(1)
    (row,) = shop.get("dead-letters", reason=group["reason"])["items"]
    shop.worker.stop()
    assert shop.http("api/reasons", BEARER).status == 503
    assert shop.http("api/act", BEARER, json.dumps({"act": "retry", "on": [row["key"]]})).status == 503
