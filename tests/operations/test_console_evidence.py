"""Evidence counts only for its own service, trigger and message, in the console's search and in `trace` (OP-9)."""

import json

import pytest

from jmsclient import Delivery, Message, TriggerOptions, Worker, WorkerOptions
from jmsclient.cli.main import main
from jmsclient.destination import Queue
from jmsclient.history.commands import Complete
from jmsclient.history.outbox import OutboxQueue
from jmsclient.message.dead_letter import DeadLetterRecord, with_changes
from jmsclient.outbox.records import new_content, to_record
from tests.support.browser import wait_for_text
from tests.support.cli import json_lines
from tests.support.shop import Shop
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("OP-9"), pytest.mark.slow, pytest.mark.timeout(400)]
IBAN = "DE02120300000000202051"
each_journal = pytest.mark.parametrize("journal", [True, False])


def results(found):
    return [(row["trigger"], row["state"], row["exact"]) for row in found["items"]]


def await_results(shop, text, *expected):
    return shop.poll("find", lambda found: results(found) == list(expected), q=text)


def complete(shop, key="95"):
    shop.send(key)
    await_results(shop, key, ("book", "completed", True))


def dead_letter(shop, key="95"):
    shop.send(key, fails="key")
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"])
    return await_results(shop, key, ("book", "dead_letter", True))["items"][0]["key"]


def send_theirs(shop, queue="invoices", **properties):
    """Send another service's message with our key, and wait until the console sees its queue."""
    message_id = shop.connection.send(queue, {"iban": IBAN}, properties={"uuid": "95", **properties})
    shop.poll("now", lambda now: any(row["name"] == queue and row["messages_current"] for row in now["destinations"]["items"]))
    return message_id


def add_their_letter(shop, origin="queue:///invoices", service="billing"):
    record = DeadLetterRecord(original_destination=origin, service=service, trigger="book", reason="handler_failed")
    shop.connection.send("DLQ", {"iban": IBAN}, properties=with_changes({"uuid": "95"}, record.properties()))


def fail(message: Message):
    raise ValueError("no ledger")


def start_worker(shop, folder, name):
    options = WorkerOptions(journal=folder / "journal.jsonl", heartbeat_interval=0.2)
    return Worker(shop.url, name=name, history=shop.history_url, options=options)


@pytest.fixture
def trace(tmp_path, capsys):
    def run(shop, id_, namespace=None):
        capsys.readouterr()
        sources = ["--url", shop.url, "--history", shop.history_url, "--journal", str(tmp_path / "journal.jsonl")]
        code = main(["trace", id_, *sources, "--namespace", namespace or shop.name, "--format", "json"])
        printed = capsys.readouterr()
        return code, json_lines(printed.out), printed.err

    return run


@pytest.fixture
def shop(open_shop, tmp_path):
    return open_shop(f"embedded:?store={tmp_path / 'broker.db'}")


def test_key_that_only_another_service_has_is_no_answer(shop, trace):
    message_id = send_theirs(shop)
    found = shop.get("find", q="95")
    assert found["items"] == []
    assert all(words in " ".join(found["gaps"]) for words in ("may belong to another service", message_id, "may have been handled"))
    code, steps, notes = trace(shop, "95")
    assert (code, steps, message_id in notes) == (1, [], True)

    complete(shop)
    (row,) = shop.get("find", q=message_id)["items"]
    assert (row["state"], row["exact"], row["content"]["body"]) == ("waiting", True, [["iban", IBAN]])
    assert [step["what"] for step in trace(shop, message_id)[1]] == ["sent", "is visible"]


def serve_unnamed_worker(shop):
    shop.stop_serving()
    shop.worker = Worker(shop.url)
    shop.worker.trigger("parcels")(shop.book)
    shop.stack.enter_context(shop.worker)
    shop.serve("0")


def test_unnamed_service_is_offered_no_action_on_a_named_services_topic_letters(shop):
    serve_unnamed_worker(shop)
    add_their_letter(shop, "topic:///news")
    assert [group["foreign"] for group in shop.reasons(1)] == [True]


def test_without_a_history_the_brokers_message_is_shown(shop):
    serve_unnamed_worker(shop)
    send_theirs(shop)
    assert IBAN in str(await_results(shop, "95", ("", "waiting", True)))


@each_journal
def test_dropped_letter_does_not_wait_on_another_services_queue(open_shop, journal):
    shop = open_shop(journal=journal)
    key = dead_letter(shop)
    send_theirs(shop)
    shop.act("drop", key)
    for shown in (shop.get("message", key=key), *shop.get("find", q="95")["items"]):
        assert (shown["state"], shown["content"]) == ("dropped", None)
        assert [step["text"] for step in shown["steps"]].count("ada dropped it.") == 1


def test_message_that_our_selector_leaves_is_not_ours(open_shop):
    shop = open_shop(selector="team IS NULL")
    send_theirs(shop, "orders", team="billing")
    assert shop.get("find", q="95")["items"] == []


def test_uuid_of_a_waiting_message_is_not_an_equal_business_key(open_shop):
    shop = open_shop(id_from="body.id")
    shop.send("first", id=95, fails="key")
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"])
    shop.act("drop", await_results(shop, "95", ("book", "dead_letter", True))["items"][0]["key"])
    shop.act("pause_consumption", "queue:///orders")
    send_theirs(shop, "orders")
    assert results(found := shop.get("find", q="95")) == [("book", "dropped", True)]
    assert IBAN not in str(found)


@pytest.mark.parametrize("queue", ["invoices", "topic://news"])
def test_two_services_with_equal_keys_and_trigger_names(open_shop, tmp_path, trace, queue):
    is_topic = queue.startswith("topic")
    feed = {"subscription": None} if is_topic else {}
    shop = open_shop(f"embedded:?store={tmp_path / 'broker.db'}", queue=queue if is_topic else "orders", **feed)
    billing = start_worker(shop, tmp_path, "billing")
    billing.trigger(queue, name="book", **feed)(fail)
    shop.stack.enter_context(billing)
    shop.send("95")
    if not is_topic:
        shop.connection.send(queue, {"iban": IBAN}, properties={"uuid": "95"})
    wait_until(lambda: (tmp_path / "journal.jsonl").read_text(encoding="utf-8").count('"event": "acknowledged"') == 2)
    ours, theirs = await_results(shop, "95", ("book", "completed", True), ("book", "dead_letter", False))["items"]
    assert ours["content"] is None
    assert shop.get("message", key=theirs["key"])["foreign"] == is_topic
    for name, state, letters in ((shop.name, "is completed", 0), ("billing", "is dead-lettered", 1)):
        steps = trace(shop, "95", name)[1]
        assert [step["what"] for step in steps if step["told_by"] == "history"] == ["last claimed", state]
        assert sum(step["where"] == "queue:///DLQ" for step in steps if step["told_by"] == "broker") == letters
    if not is_topic:  # the journal of one process cannot tell two subscribers with one trigger name apart
        assert "handler_failed" not in [step["event"] for step in ours["steps"]]


def test_trace_reads_only_its_services_lines_of_a_shared_journal(shop, tmp_path, trace):
    complete(shop)
    line = {"time": 2e9, "run": "far:7:0", "event": "handler_failed", "area": "trigger", "trigger": "book", "worker": "billing"}
    with (tmp_path / "journal.jsonl").open("a", encoding="utf-8") as journal:
        journal.write(json.dumps(line | {"id": "95", "message_id": "ID:theirs"}) + "\n")
    _, steps, notes = trace(shop, "95")
    assert ("handler_failed" in str(steps), "service 'billing'" in notes) == (False, True)


def test_letter_of_an_unknown_service_is_marked_and_no_answer(shop):
    shop.connection.send("DLQ", {"iban": IBAN}, properties={"uuid": "95"})
    (row,) = await_results(shop, "95", ("", "dead_letter", False))["items"]
    assert row["attribution"]["owner"] == "unknown"
    assert results(shop.get("find", q=row["message_id"])) == [("", "dead_letter", True)]


@each_journal
def test_dropping_another_services_letter_leaves_our_result(open_shop, journal):
    shop = open_shop(journal=journal)
    complete(shop)
    add_their_letter(shop)
    theirs = await_results(shop, "95", ("book", "completed", True), ("book", "dead_letter", False))["items"][1]["key"]
    assert shop.act("drop", theirs)["whole"]
    assert "dropped" not in str(await_results(shop, "95", ("book", "completed", True))["items"])
    assert [step["event"] for step in shop.get("message", key=theirs)["steps"]] == ["dropped"]


@pytest.mark.parametrize(("act", "state"), [("drop", "dropped"), ("retry", "requeued")])
def test_outbox_message_with_our_key_is_another_message(shop, act, state):
    complete(shop)
    content = new_content(Queue("invoices"), {"total": 7}, {"properties": {"uuid": "95"}})
    shop.history.exchange([Complete(trigger="book", id="1", token="t", outgoing=[to_record(Queue("invoices"), content, None)])])
    queue = OutboxQueue("book", "queue:///invoices")
    ((position, *_),) = shop.history.outbox.take(queue, "relay", 60)
    shop.history.outbox.settle(queue, "relay", [], {position: "no such queue"})
    key = await_results(shop, "95", ("book", "completed", True), ("book", "refused", True))["items"][1]["key"]
    assert shop.act(act, key, **({"yes": True} if act == "retry" else {}))["whole"]
    shop.history.outbox.settle(queue, "relay", [row[0] for row in shop.history.outbox.take(queue, "relay", 60)], {})
    dropped = [("book", "dropped", True)] if act == "drop" else []
    ours, *_ = await_results(shop, "95", ("book", "completed", True), *dropped)["items"]
    assert "ada" not in [step["text"][:3] for step in ours["steps"]]
    assert shop.get("message", key=key)["state"] == state


def test_key_of_one_trigger_is_not_followed_into_another(open_shop, tmp_path, trace):
    shop = open_shop(f"embedded:?store={tmp_path / 'broker.db'}", queue="topic://news", id_from="body.id", subscription=None)
    second = start_worker(shop, tmp_path, shop.name)
    second.trigger("topic://news", name="receipt", id_from="body.receipt", subscription=None)(shop.book)
    shop.stack.enter_context(second)
    shop.send("a", id=50, receipt=51)
    shop.send("b", id=51, receipt=52, fails="key")
    await_results(shop, "51", ("book", "dead_letter", True), ("receipt", "completed", True), ("receipt", "dead_letter", False))
    await_results(shop, "52", ("receipt", "dead_letter", True), ("book", "dead_letter", False))
    assert results(shop.get("find", q="50")) == [("book", "completed", True)]
    assert {step["where"] for step in trace(shop, "50")[1]} == {None, "book"}
    assert "handler_failed" not in str(trace(shop, "50")[1])


@each_journal
def test_letter_that_was_retried_to_another_queue_does_not_wait(open_shop, journal):
    shop = open_shop(journal=journal)
    key = dead_letter(shop)
    assert shop.act("retry", key, to="archive", yes=True)["whole"]
    shop.poll("now", lambda now: "archive" in str(now["destinations"]))
    (row,) = await_results(shop, "95", ("book", "requeued", True))["items"]
    assert "ada requeued it for archive." in [step["text"] for step in row["steps"]]


def test_report_comes_before_a_letter_from_an_old_scan(shop, monkeypatch):
    dead_letter(shop)
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.SEARCH_LIMIT", 0)  # a long list is seldom read again
    monkeypatch.setattr("jmsclient.operations.console.dead_letter_index.MIN_RESCAN_INTERVAL", 3600.0)
    options = ["--url", shop.url, "--history", shop.history_url, "--namespace", shop.name]
    assert main(["dead-letters", "drop", "95", "--yes", *options]) == 0
    assert results(shop.get("find", q="95"))[0] == ("book", "dropped", True)


def test_field_query_opens_no_message_that_only_has_its_text(shop):
    shop.send("a", fails="key", link="https://shop.test/?order=77")
    await_results(shop, "order=77", ("book", "dead_letter", False))
    shop.send("b", fails="key", order=77)
    found = await_results(shop, "order=77", ("book", "dead_letter", True), ("book", "dead_letter", False))
    assert found["items"][0]["id"] == "b"


def test_long_key_matches_its_dead_letter(shop):
    dead_letter(shop, "é" * 150)
    assert shop.get("find", q="é" * 149)["items"] == []


def test_parked_correction_matches_its_key_beside_the_first_result(open_shop):
    shop = open_shop(options=TriggerOptions(body_check=True))
    complete(shop, "80")
    shop.send("80", item="coffee")
    correction = await_results(shop, "80", ("book", "in_doubt", True), ("book", "completed", True))["items"][0]
    assert results(shop.get("find", q=correction["id"])) == [("book", "in_doubt", True)]


def search(page, text):
    page.get_by_role("searchbox").fill(text)
    page.get_by_role("searchbox").press("Enter")


@pytest.mark.real
def test_page_never_shows_another_services_body_as_our_order(shop, visit):
    send_theirs(shop)
    page = visit(shop.address)
    search(page, "95")
    wait_for_text(page, "may belong to another service")
    complete(shop)
    search(page, "95")
    wait_for_text(page.locator(".state"), "Completed")
    assert (IBAN in page.content(), "Waiting" in page.locator("article").inner_text()) == (False, False)


@pytest.mark.real
def test_repeated_search_shows_the_new_state(shop, visit):
    key = dead_letter(shop)
    page = visit(shop.address)
    search(page, "95")
    page.locator(".rows a", has_text="Dead letter in book").click()
    page.wait_for_url("**/95/dead*")
    shop.act("drop", key)
    search(page, "95")
    wait_for_text(page.locator(".rows"), "Dropped in book")


@pytest.mark.real
def test_page_offers_no_action_on_another_services_topic_letter_or_search_in_hidden_bodies(open_shop, visit):
    shop = open_shop(bodies=False)
    add_their_letter(shop, "topic:///news")
    page = visit(shop.address)
    page.goto(f"{shop.address}#/find")
    wait_for_text(page, "part of the id or of the error, or a property")
    assert "body" not in page.get_by_role("main").inner_text()
    search(page, "95")
    page.locator(".rows a", has_text="another service").click()
    wait_for_text(page, "Only that service can retry or drop it.")
    assert page.locator("article button").count() == 0


@pytest.mark.real
def test_open_message_updates_when_its_step_finishes_late(open_shop, visit, monkeypatch):
    def book(shop: Shop, delivery: Delivery) -> None:
        delivery.once("charge", shop.charge)

    monkeypatch.setattr(Shop, "book", book)
    shop = open_shop(timeout=0.5)
    shop.send("95")
    shop.poll("in-doubt", lambda listed: listed["items"])
    page = visit(shop.address)
    search(page, "95")
    wait_for_text(page, "did the step charge happen?")
    shop.act("suspend", "book")
    shop.unblock.set()
    page.get_by_text("did the step charge happen?").wait_for(state="detached")
