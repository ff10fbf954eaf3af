"""An action applies to what the operator saw, and its result is done, refused or unknown (OP-11)."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock
from uuid import uuid4

import pytest

from jmsclient import Delivery, Message, connect
from jmsclient.cli.main import main
from jmsclient.destination import Queue
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history import Decide, open_history
from jmsclient.history.step_decisions import parse_result
from jmsclient.message.dead_letter import ERROR_TYPE
from jmsclient.operations.console import dead_letter_repairs, decisions, overview
from jmsclient.operations.console.deployment import WorkerDeployment
from jmsclient.operations.console.problems import Problem
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from tests.support.brokers.proxy import Proxy
from tests.support.browser import click_link, wait_for_text
from tests.support.shop import Shop
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.timeout(400), pytest.mark.rule("OP-11")]


def press(within, name):
    within.get_by_role("button", name=name).first.click()


def park(shop, *ids):
    """Park messages for a trigger that no worker runs, and return their rows."""
    for id_ in ids:
        shop.history.park("idle", id_, source="uuid", token="t", envelope=b"", reason="abandoned")
    return shop.get("in-doubt")["items"]


@pytest.fixture
def paying_handler(monkeypatch):
    def book(self, message: Message, delivery: Delivery) -> None:
        def charge() -> str:
            if "hangs" in message.body:
                self.charge()
            if not self.bug_fixed:
                raise TimeoutError("no answer")
            return "charged again"

        self.booked.append(delivery.once("charge", charge))

    monkeypatch.setattr(Shop, "book", book)


def park_steps(shop, *ids):
    shop.send(*ids)
    rows = shop.poll("in-doubt", lambda parked: parked["total"] == len(ids))["items"]
    shop.bug_fixed = True
    shop.act("suspend", "book")
    return [row["key"] for row in rows]


def open_message(shop, visit, id_):
    page = visit(shop.address)
    click_link(page, "In Doubt")
    click_link(page, id_)
    return page


# -- an action applies to what the operator saw -------------------------------------------------------------------------


def send_late_letters(shop):
    """Return a group of one dead letter, after two others with earlier send times have joined it."""
    with shop.session.create_producer("waiting") as producer:
        producer.send_many([Message("slow", properties={ERROR_TYPE: "KeyError"}) for _ in range(2)])
    time.sleep(0.002)
    shop.connection.send("DLQ", Message("quick", properties={ERROR_TYPE: "KeyError"}))
    (group,) = shop.reasons(1)
    shop.connection.administration.pause_consumption("waiting")
    shop.connection.administration.move("waiting", "DLQ")
    shop.reasons(3)
    return group


@pytest.mark.slow
def test_until_leaves_the_letters_that_arrived_later_with_an_earlier_time(shop):
    group = send_late_letters(shop)
    assert shop.act("drop", reason=group["reason"], until=group["last"])["count"] == 1
    (group,) = shop.reasons(2)
    assert "now has 2 messages instead of 1" in shop.act("drop", reason=group["reason"], until=group["last"], count=1)["text"]
    result = shop.act("drop", reason=group["reason"], until=group["last"], count=3)
    assert (result["count"], result["whole"], "1 of the 3 are no longer listed" in result["text"]) == (2, False, True)


@pytest.mark.real
@pytest.mark.parametrize("broker", ["artemis_url", "rabbitmq4_url"])
@pytest.mark.parametrize("verb", ["Drop", "Retry"])
def test_bulk_action_leaves_the_letters_that_the_broker_moves_later(broker, verb, request, open_shop, visit, monkeypatch):
    def book(self, message: Message) -> None:
        if "hangs" in message.body:
            self.charge()
        if not self.bug_fixed:
            raise KeyError("price")
        self.booked.append(message.properties["uuid"])

    monkeypatch.setattr(Shop, "book", book)
    url, queue, errors = request.getfixturevalue(broker), f"moved.{uuid4().hex}", f"moved.{uuid4().hex}"
    with connect(url) as connection:
        connection.administration.create_queue(errors)
        connection.administration.create_queue(queue, redelivery_limit=1, error_destination=errors)
    shop = open_shop(url, queue=queue, error_destination=errors, on_error="redeliver", concurrency=3)

    def wait_for_letters(count):
        wait_until(lambda: shop.connection.administration.statistics(errors).messages_current == count)
        if shop.connection.capabilities.browse:
            shop.reasons(count)
        else:
            assert shop.act("look", "Dead letters")["whole"]

    shop.send("slow-1", "slow-2", hangs=True)
    time.sleep(0.01)
    shop.send("quick")
    wait_for_letters(1)
    page = visit(shop.address)
    click_link(page, "Dead letters")
    if not shop.connection.capabilities.browse:
        press(page, "Load dead letters")
    press(page, f"{verb} all 1")
    shop.unblock.set()
    wait_for_letters(3)
    shop.bug_fixed = True
    press(page.get_by_role("dialog"), verb)
    wait_for_text(page.get_by_role("status"), "quick: dropped." if verb == "Drop" else "quick: requeued.")
    wait_for_letters(2)
    wait_until(lambda: shop.booked == ["quick"] * (verb == "Retry"))


@pytest.mark.real
def test_stale_answer_is_refused_and_a_wrong_one_can_be_changed(paying_handler, shop, visit):
    park_steps(shop, "17")
    first, second = (open_message(shop, visit, "17") for _ in range(2))
    press(first, "It happened")
    first.get_by_label("Result as JSON").fill('"R-17"')
    press(second, "It did not happen")
    press(second.get_by_role("dialog"), "Call it again")
    wait_for_text(second.get_by_role("status"), "its step will be called again")
    press(first.get_by_role("dialog"), "It happened")
    wait_for_text(first.get_by_role("status"), "Nothing was done. 1 refused: ada has decided that step 'charge' did not happen")

    first.reload()
    wait_for_text(first.get_by_role("region", name="Decided"), "Decided by ada")
    wait_for_text(first.get_by_role("article"), "ada decided that the step charge did not happen. You can change this")
    press(first, "It happened")
    first.get_by_label("Result as JSON").fill('"R-17"')
    press(first.get_by_role("dialog"), "It happened")
    wait_for_text(first.get_by_role("status"), "its step counts as done")
    shop.act("resume_trigger", "book")
    wait_until(lambda: shop.booked == ["R-17"])


@pytest.mark.real
def test_open_dialog_cannot_have_a_paid_step_called_again(paying_handler, shop, visit):
    (key,) = park_steps(shop, "17")
    page = open_message(shop, visit, "17")
    press(page, "It did not happen")
    assert shop.act("done", key, result='"R-17"')["whole"]
    wait_for_text(page.get_by_role("article"), "Decided by ada")  # the page behind the dialog is up to date
    press(page.get_by_role("dialog"), "Call it again")
    wait_for_text(page.get_by_role("status"), "ada has decided that step 'charge' happened")
    shop.act("resume_trigger", "book")
    wait_until(lambda: shop.booked == ["R-17"])


@pytest.mark.slow
def test_step_is_answered_again_only_with_its_current_seen_value(paying_handler, shop):
    (key,) = park_steps(shop, "17")
    (stale,) = shop.get("message", key=key)["recorded_steps"]
    assert shop.act("done", key, result='"R-1"', seen=[stale["seen"]])["whole"]
    for fields in ({"seen": [stale["seen"]]}, {"started_at": stale["at"]}, {}):
        assert "ada has decided that step 'charge' happened" in shop.act("not_done", key, step="charge", **fields)["text"]
    (current,) = shop.get("message", key=key)["recorded_steps"]
    assert shop.act("done", key, step="charge", result='"R-2"', seen=[current["seen"]])["whole"]
    shop.act("resume_trigger", "book")
    wait_until(lambda: shop.booked == ["R-2"])
    late = shop.poll("message", lambda message: message["state"] == "completed", key=key) and shop.act("not_done", key)
    assert "ada has decided that step 'charge' happened" in late["text"]


@pytest.mark.slow
def test_decision_replaces_only_the_one_that_was_seen(shop, monkeypatch):
    first, second = park(shop, "1", "2")
    shop.history.decide("idle", "1", "duplicate", "bob", source="uuid")
    for fields in ({"seen": [first["seen"]]}, {}):
        assert "1 refused: bob has decided: mark as done" in shop.act("new", first["key"], **fields)["text"]
    assert [row["id"] for row in shop.get("in-doubt")["decided"]["items"]] == ["1"]
    assert shop.act("new", first["key"], seen=[shop.get("message", key=first["key"])["seen"]])["whole"]

    def decide_meanwhile(*_):
        shop.history.decide("idle", "2", "duplicate", "bob", source="uuid")
        return [False]

    monkeypatch.setattr(decisions, "await_step_decisions", decide_meanwhile)
    assert "bob has decided" in shop.act("new", second["key"], seen=[second["seen"]])["text"]
    assert shop.history.get("idle", "2").decision == "duplicate"


@pytest.mark.slow
def test_all_keys_leave_out_the_messages_that_were_parked_after_the_list(shop):
    (row,) = park(shop, "1")
    shown = shop.get("in-doubt")
    time.sleep(0.05)
    park(shop, "2")
    page = shop.get("in-doubt", keys="all", until=shown["at"] + 0.025)
    assert (page["keys"], page["seen"]) == ([row["key"]], [row["seen"]])


@pytest.mark.slow
@pytest.mark.parametrize("act", ["new", "duplicate"])
def test_bulk_decision_refuses_messages_with_an_unfinished_step(paying_handler, shop, act):
    keys = park_steps(shop, "17", "18")
    other = park(shop, "19")[-1]["key"]
    result = shop.act(act, *keys, other)
    assert (result["done"], "2 refused: it has an unfinished step" in result["text"]) == ([other], True)
    assert [parked.id for parked in shop.history.in_doubt()] == ["17", "18"]


# -- a result is done, refused or unknown -------------------------------------------------------------------------------


class DecisionProxy(Proxy):
    """Drops the server's replies from the moment at which it has stored a decision, until that call has failed."""

    def __init__(self, url):
        super().__init__(url)
        self.is_stored = lambda: False
        self._switching = threading.Lock()  # or a slow check would begin to drop replies after the call has ended

    def _forward(self, source, target, direction):
        def recv(size):
            data = source.recv(size)
            with self._switching:
                if direction == "from the broker" and self.is_stored():
                    self.swallow(direction)
            return data

        super()._forward(Mock(wraps=source, recv=recv), target, direction)

    def watch(self, monkeypatch, direct):
        """Watch the decisions of all histories of this kind. `direct` reads the server without the proxy."""
        exchange = type(direct).exchange

        def deciding(history, commands):
            if not isinstance(commands[0], Decide):
                return exchange(history, commands)
            self.is_stored = lambda: direct.lookup_many("idle", [(commands[0].id, "uuid")])[0].decision
            try:
                return exchange(history, commands)
            finally:
                with self._switching:
                    self.is_stored = lambda: False
                    self._swallows.clear()

        monkeypatch.setattr(type(direct), "exchange", deciding)


@pytest.mark.real
@pytest.mark.parametrize("server", ["redis_url", "postgresql_url"])
def test_lost_reply_of_the_history_is_an_unknown_result(server, request, open_shop, visit, monkeypatch, capsys):
    url = request.getfixturevalue(server)
    with DecisionProxy(url) as proxy:
        shop = open_shop(history=proxy.url)
        park(shop, "1", "2")
        with open_history(url, namespace=shop.name) as direct:
            proxy.watch(monkeypatch, direct)
            page = open_message(shop, visit, "1")
            press(page, "Run it again")
            press(page.get_by_role("dialog"), "Run again")
            wait_for_text(page.get_by_role("status"), "The result is unknown for 1")
            assert "Nothing was done" not in page.get_by_role("status").inner_text()
            assert main(["in-doubt", "decide", "2", "--new", "--history", proxy.url, "--namespace", shop.name]) == 1
            assert "decided: 0, and unknown: 1" in capsys.readouterr().err
            assert sorted(parked.id for parked in direct.decided()) == ["1", "2"]
        shop.stack.close()


@pytest.mark.real
def test_news_of_the_outage_does_not_replace_an_unknown_result(shop, visit, monkeypatch):
    park(shop, "1")
    page = open_message(shop, visit, "1")
    lose_reply = Mock(side_effect=HistoryUnavailableError("no reply"))
    monkeypatch.setattr(decisions, "refusal_of", lose_reply)
    press(page, "Run it again")
    press(page.get_by_role("dialog"), "Run again")
    wait_for_text(page.get_by_role("status"), "The result is unknown for 1")
    outage = Problem("outage", "wrong", "The history is not responding", "")
    monkeypatch.setattr(overview, "find_problems", lambda *_: [outage])
    click_link(page, "Now")
    wait_for_text(page.locator(".problems"), outage.title)
    assert "The result is unknown for 1" in page.get_by_role("status").inner_text()


@pytest.mark.slow
def test_bulk_decision_stops_at_the_first_lost_reply(shop, monkeypatch):
    keys = [row["key"] for row in park(shop, "1", "2", "3")]
    monkeypatch.setattr(decisions, "refusal_of", Mock(side_effect=[None, HistoryUnavailableError("no reply")]))
    result = shop.act("new", *keys)
    assert (result["count"], result["unknown"], "1 refused: it was not tried" in result["text"]) == (1, 1, True)


@pytest.mark.slow
def test_letter_that_another_consumer_holds_is_awaited_and_never_called_handled(shop, monkeypatch):
    shop.send("1", "2", fails="key")
    (group,) = shop.reasons(2)
    keys = [row["key"] for row in shop.get("dead-letters", reason=group["reason"])["items"]]
    monkeypatch.setattr(dead_letter_repairs, "MAX_SEARCH_DELAY", 0.01)
    with ThreadPoolExecutor() as pool, DeadLetterQueue(shop.connection, Queue("DLQ")) as held:
        held.find(lambda _: False, None)
        with monkeypatch.context() as patch:
            patch.setattr(dead_letter_repairs, "CONTENTION_TIMEOUT", 0.05)
            assert "2 refused: another consumer holds messages of DLQ" in shop.act("drop", *keys)["text"]
        dropping = pool.submit(shop.act, "drop", *keys)
        shop.poll("now", lambda now: now["actions"])
    assert dropping.result()["text"] == "2 messages: dropped. Forgot 2 keys, so a resend runs."


@pytest.mark.real
def test_two_services_retry_all_their_letters_on_one_queue_at_once(artemis_url, open_shop):
    errors = f"shared.{uuid4().hex}"
    shops = [open_shop(artemis_url, queue=f"own.{uuid4().hex}", error_destination=errors) for _ in range(2)]
    for shop in shops:
        shop.send(*map(str, range(230)), fails="key")
    groups = [next(group for group in shop.reasons(460) if group["service"] == shop.name) for shop in shops]

    def retry_all(shop, group):
        shop.bug_fixed = True
        return shop.act("retry", reason=group["reason"], until=group["last"], count=230)["text"]

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(retry_all, shops, groups)) == ["230 messages: requeued."] * 2


@pytest.mark.slow
def test_retry_to_a_topic_is_done_although_its_letter_stays(shop):
    subscriber = shop.session.create_consumer("topic:///prices")
    shop.send("1", fails="key")
    (group,) = shop.reasons(1)
    result = shop.act("retry", reason=group["reason"], until=group["last"], to="topic:///prices", yes=True)
    assert result["text"].startswith("1: requeued for topic:///prices. 1 stays a dead letter: it was published")
    assert (result["kept"], subscriber.receive(TIMEOUT).properties["uuid"]) == (result["done"], "1")


@pytest.mark.real
def test_page_asks_about_a_name_that_the_broker_cannot_check(rabbitmq_url, open_shop, visit):
    queue = f"live.{uuid4().hex}"
    shop = open_shop(rabbitmq_url, queue=queue, error_destination=f"{queue}.errors")
    shop.send("1", fails="key")
    wait_until(lambda: shop.worker.triggers["book"].counters["completed"] == 1)
    page = visit(shop.address)
    click_link(page, "Dead letters")
    press(page, "Load dead letters")
    press(page, "Retry to…")
    page.get_by_role("textbox", name="Destination").fill("biling")
    press(page.get_by_role("dialog"), "Retry")
    wait_for_text(page.get_by_role("dialog"), "It is unknown whether biling exists")


@pytest.mark.real
def test_page_does_not_claim_that_retried_messages_are_gone(shop, visit):
    shop.send("1", fails="key")
    shop.reasons(1)
    page = visit(shop.address)
    click_link(page, "Dead letters")
    press(page, "Retry all 1")
    press(page.get_by_role("dialog"), "Retry")
    wait_for_text(page.get_by_role("article"), "A retried one returns here if it fails again")
    assert "No messages remain" not in page.get_by_role("article").inner_text()


@pytest.mark.real
@pytest.mark.usefixtures("every_run_is_long")
def test_freed_handler_is_shown_and_its_step_cannot_be_denied(paying_handler, open_shop, visit, capsys):
    shop = open_shop(in_doubt="run", lease=2.0)
    shop.send("17", hangs=True)
    shop.poll("now", lambda now: any("charge" in run["where"] for row in now["triggers"] for run in row["long_runs"]))
    page = visit(shop.address)
    click_link(page, "book")
    press(page, "Free 17")
    wait_for_text(page.get_by_role("dialog"), "runs again at once, beside the old handler")
    press(page.get_by_role("dialog"), "Free")
    wait_for_text(page, "The freed handler of 17 is still running")
    (row,) = shop.poll("in-doubt", lambda parked: parked["total"])["items"]
    assert "so the step can still happen" in shop.act("not_done", row["key"])["text"]
    command = ["in-doubt", "decide", "17", "--not-done", "--dry-run", "--history", shop.history_url, "--namespace", shop.name]
    wait_until(lambda: main(command) == 1 and "can still happen" in capsys.readouterr().err)
    shop.unblock.set()
    shop.poll("now", lambda now: not now["triggers"][0]["freed_runs"])


@pytest.mark.slow
def test_trigger_action_without_an_answer_is_unknown(shop, monkeypatch):
    monkeypatch.setattr(WorkerDeployment, "query_processes", lambda *_: ([], []))
    monkeypatch.setattr("jmsclient.operations.console.processes.REQUEST_TTL", 0.0)
    wait_until(lambda: shop.act("suspend", "book")["unknown"] == 1)


@pytest.mark.real
def test_dialog_explains_a_result_that_cannot_be_stored(paying_handler, shop, visit):
    park_steps(shop, "17")
    page = open_message(shop, visit, "17")
    press(page, "It happened")
    field = page.get_by_label("Result as JSON")
    problems = {"  ": "Spaces alone", "{id: 1}": "not valid JSON", "R-17": "double quotes", f'"{"é" * 32768}"': "65,538 bytes"}
    for text, problem in problems.items():
        field.fill(text)
        press(page.get_by_role("dialog"), "It happened")
        assert (problem in field.evaluate("input => input.validationMessage"), field.is_visible()) == (True, True)


@pytest.mark.parametrize(("text", "advice"), [(" ", "is blank"), ("{id: 1}", "JSON: Expecting"), ("R-17", "double quotes")])
def test_advice_fits_a_result_that_is_not_json(text, advice):
    with pytest.raises(ConfigurationError, match=advice):
        parse_result(text)
