"""The console's search puts this service's message with the full id first (OP-9)."""

import json
import time

import pytest

from jmsclient import Retry, Worker, WorkerOptions
from jmsclient.message.dead_letter import DeadLetterRecord, with_changes

pytestmark = [pytest.mark.rule("OP-9"), pytest.mark.timeout(400)]


def add_dead_letter(shop, service, queue="DLQ", trigger="book"):
    record = DeadLetterRecord(original_destination="queue:///invoices", service=service, trigger=trigger, key="95")
    shop.connection.send(queue, "an invoice", properties=with_changes({}, record.properties()))


def complete(shop):
    shop.send("95")
    shop.poll("find", lambda found: [row["state"] for row in found["items"]] == ["completed"], q="95")


def test_full_id_comes_first_and_another_services_after_ours(shop):
    add_dead_letter(shop, "billing")
    shop.make_in_doubt("195")
    shop.send("950", "95", fails="key")
    shop.reasons(3)
    rows = [(row["id"], row.get("attribution", {}).get("owner")) for row in shop.get("find", q="95")["items"]]
    assert rows == [("95", "own"), ("95", "other"), ("195", None), ("950", "own")]


@pytest.mark.parametrize(("service", "trigger"), [("billing", "book"), ("billing", "charge"), (None, "book"), (None, None)])
@pytest.mark.slow_except(1)
def test_another_services_key_does_not_hide_our_completed_message(shop, service, trigger):
    complete(shop)
    add_dead_letter(shop, service, trigger=trigger)
    shop.reasons(1)
    assert [row["state"] for row in shop.get("find", q="95")["items"]] == ["completed", "dead_letter"]


def test_timeline_of_another_services_dead_letter_lacks_our_steps(shop):
    complete(shop)
    add_dead_letter(shop, "billing")
    shop.reasons(1)
    theirs = shop.get("find", q="95")["items"][1]
    assert [step["event"] for step in shop.get("message", key=theirs["key"])["steps"]] == ["sent"]


@pytest.mark.slow
def test_our_message_does_not_show_the_body_of_another_services_dead_letter(shop):
    complete(shop)
    add_dead_letter(shop, "billing", "billing.dead")
    found = shop.poll("find", lambda found: "dead letter of service billing" in str(found["gaps"]), q="95")
    assert [(row["state"], row["content"]) for row in found["items"]] == [("completed", None)]


def results(found):
    return [(row["trigger"], row["state"], row["exact"]) for row in found["items"]]


def start_worker(shop, folder, name, queue, trigger, handler, **settings):
    options = WorkerOptions(journal=folder / "journal.jsonl", heartbeat_interval=0.2)
    worker = Worker(shop.url, name=name, history=shop.history_url, options=options)
    worker.trigger(queue, name=trigger, **settings)(handler)
    return shop.stack.enter_context(worker)


def fail(message: str):
    raise ValueError("no mail server")


@pytest.mark.parametrize("journal", [True, False])
@pytest.mark.slow_except(1)
def test_each_trigger_has_its_own_result(open_shop, tmp_path, journal):
    shop = open_shop(journal=journal)
    start_worker(shop, tmp_path, shop.name, "mails", "mail", fail, retry=Retry(0, on=(ValueError,)), on_retry_failure="suspend")
    shop.connection.send("mails", "tea", properties={"uuid": "95"})
    shop.wait_for_problem("mail is suspended")
    shop.send("95")
    expected = [("book", "completed", True), ("mail", "waiting", True)]
    found = shop.poll("find", lambda found: results(found) == expected, q="95")
    assert [shop.get("message", key=row["key"])["state"] for row in found["items"]] == ["completed", "waiting"]


@pytest.mark.parametrize("journal", [True, False])
@pytest.mark.slow_except(1)
def test_dead_letter_of_one_trigger_does_not_hide_or_change_the_others_result(open_shop, tmp_path, journal):
    shop = open_shop(journal=journal)
    complete(shop)
    start_worker(shop, tmp_path, shop.name, "mails", "mail", fail)
    shop.connection.send("mails", "tea", properties={"uuid": "95"})
    found = shop.poll("find", lambda found: results(found) == [("mail", "dead_letter", True), ("book", "completed", True)], q="95")
    shop.act("drop", found["items"][0]["key"])
    shop.poll("find", lambda found: results(found) == [("book", "completed", True), ("mail", "dropped", True)], q="95")


def test_other_matches_are_not_the_answer_for_a_waiting_key(open_shop):
    shop = open_shop(id_from="body.id")
    shop.send("a", id=295, fails="key")
    add_dead_letter(shop, "billing")
    shop.reasons(2)
    shop.act("suspend", "book")
    shop.wait_for_problem("book is suspended")
    shop.send("b", id=95)
    found = shop.get("find", q="95")
    assert [(row["id"], row["exact"]) for row in found["items"]] == [("95", False), ("295", False)]
    assert "The messages that wait for book were searched by message id and uuid, but not by id_from." in found["gaps"]


@pytest.mark.parametrize("key", ["OTU=", "order=95"])
def test_part_of_an_id_with_an_equals_sign_is_not_the_answer(shop, key):
    shop.make_in_doubt(f"x{key}")
    assert results(shop.get("find", q=key)) == [("book", "in_doubt", False)]
    assert results(shop.get("find", q="item=tea")) == [("book", "in_doubt", True)]


def test_base64_key_may_be_among_the_waiting_messages(shop):
    shop.act("suspend", "book")
    shop.wait_for_problem("book is suspended")
    assert any("messages that wait for book" in gap for gap in shop.get("find", q="OTU=")["gaps"])


@pytest.mark.slow
def test_another_services_dead_letter_on_its_own_queue_is_no_result(shop):
    add_dead_letter(shop, "billing", "billing.dead")
    assert shop.poll("find", lambda found: "dead letter of service billing" in str(found["gaps"]), q="95")["items"] == []


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"trigger": "book", "worker": "billing"}, {"trigger": "bill"}], ids=["named", "unnamed"])
def test_shared_journal_gives_only_this_services_steps(shop, tmp_path, fields):
    complete(shop)
    line = {"time": time.time() + 1, "run": "far:7:0", "event": "completed", "area": "trigger", "id": "95", "outcome": "failed"}
    with (tmp_path / "journal.jsonl").open("a+", encoding="utf-8") as journal:
        journal.write(json.dumps(line | fields) + "\n")
    assert results(shop.get("find", q="95")) == [("book", "completed", True)]
    assert f'"worker": "{shop.name}"' in (tmp_path / "journal.jsonl").read_text(encoding="utf-8")


@pytest.mark.slow
def test_spaces_and_joiners_stay_text_and_are_found(shop):
    texts = {"name": "山田\u3000太郎", "price": "1\u202f234,50\xa0€", "word": "یک\u200cیک", "family": "👩\u200d👧"}
    shop.make_in_doubt("a\xa0b", **texts, note="订单4711已经发货了", attack="\u202e\x1b\u2028")
    for query in ("name=山田\u3000太郎", "发货", "4711", "a\xa0b"):
        (row,) = shop.get("find", q=query)["items"]
    assert (row["id"], shop.get("find", q="471")["items"]) == ("a\xa0b", [])
    body = dict(shop.get("message", key=row["key"])["content"]["body"])
    assert (body | texts, body["attack"]) == (body, r"\u202e\x1b\u2028")


def test_word_is_found_in_json_text_with_escapes(shop):
    shop.history.claim("book", "95", source="uuid", lease=0.0)
    shop.connection.send("orders", json.dumps({"note": "订单已经发货了"}), properties={"uuid": "95"})
    shop.wait_for_problem("1 message is In Doubt")
    assert [row["id"] for row in shop.get("find", q="发货")["items"]] == ["95"]
