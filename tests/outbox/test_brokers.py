"""A trigger's outbox messages go to the broker of the worker that stored them, and are reported if no worker will send them."""

import json
import sqlite3
from contextlib import closing
from uuid import uuid4

import pytest

from jmsclient import ConfigurationError, Delivery, Queue, Worker, WorkerOptions, connect
from jmsclient.cli.main import main
from jmsclient.history import HistoryTransaction, SqlHistory, open_history, sql_tables
from jmsclient.history.commands import Complete
from jmsclient.history.notices import HEARTBEATS
from jmsclient.history.outbox import BATCH_MESSAGES, OutboxQueue
from jmsclient.jms.connection import core_of
from jmsclient.operations.refused_messages import refusals_in
from jmsclient.outbox.brokers import brokers_of, with_brokers
from jmsclient.outbox.records import new_content, to_record
from jmsclient.outbox.relay import Relay
from jmsclient.worker.stranded_messages import StrandedMessageCheck
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-81")


def answer(request: str, delivery: Delivery):
    delivery.send("answers", request)


def create_worker(url, history, **settings):
    worker = Worker(url, history=history, options=WorkerOptions(heartbeat_interval=0.05))
    worker.trigger("quotes", name="quotes", **{"outbox": True, **settings})(answer)
    return worker


def store(history, text, *brokers, key=None, trigger="quotes", **options):
    record = to_record(Queue("answers"), new_content(Queue("answers"), text, options), key, brokers=brokers)
    history.exchange([Complete(trigger=trigger, id=text, token="t", outgoing=[record])])
    return record


@pytest.mark.slow_except(1)
def test_each_broker_gets_only_its_own_workers_messages(history, url, broker, receive):
    other_url = f"embedded:{uuid4().hex}"
    broker.administration.create_queue("answers")
    broker.administration.pause_production(Queue("answers"))
    with connect(other_url) as other, create_worker(url, history), create_worker(other_url, history):
        broker.send("quotes", "north")
        [stored_name] = wait_until(lambda: history.outbox.destinations("quotes"))
        other.send("quotes", "south")
        answers = other.create_session().create_consumer("answers")
        assert answers.receive(TIMEOUT).text == "south"
        broker.administration.resume_production(Queue("answers"))
        assert [message.text for message in receive("answers", 1)] == ["north"]
        assert answers.receive(0) is None
    assert brokers_of(stored_name) == [url]


def test_worker_sends_messages_with_a_shared_address_or_none_and_the_command_sends_the_rest(history, url, broker, receive):
    store(history, "elsewhere", "south:1")
    store(history, "shared", "backup:1", url)
    store(history, "anywhere")
    with create_worker(url, history):
        assert sorted(message.text for message in receive("answers", 2)) == ["anywhere", "shared"]
    with Relay(history.outbox, core_of(broker).transport, None):
        assert [message.text for message in receive("answers", 1)] == ["elsewhere"]


@pytest.mark.slow_except(1)
def test_key_keeps_its_order_if_older_messages_record_other_addresses(history, url, receive):
    for text, brokers in [("1", []), ("2", [url, "zone:1"]), ("3", [url])]:
        store(history, text, *brokers, key="Ada")
        wait_until(lambda: min(backlog.age for backlog in history.outbox.backlog("quotes")) > 0.1)
    with create_worker(url, history):
        assert [message.text for message in receive("answers", 3)] == ["1", "2", "3"]


def texts(messages):
    return [message.text for message in messages]


def store_refused(history, text, *brokers, key):
    """Store a message that another replica's relay has marked as refused."""
    queue = OutboxQueue("quotes", store(history, text, *brokers, key=key).destination)
    [(position, _, _)] = history.outbox.take(queue, "old replica", 60)
    history.outbox.settle(queue, "old replica", [], {position: "too large"})


@pytest.mark.slow_except(1)
@pytest.mark.parametrize("has_addresses", [False, True])
def test_refusal_under_another_url_holds_back_its_key(history, url, receive, has_addresses):
    store_refused(history, "1", *[url, "zone:1"] * has_addresses, key="Ada")
    store_refused(history, "another broker's", "south:1", key="Grace")
    store(history, "2", url, key="Ada")
    store(history, "3", url, key="Grace")
    with create_worker(url, history):
        assert texts(receive("answers", 1)) == ["3"]


@pytest.mark.slow_except(1)
def test_key_keeps_its_order_while_replicas_with_two_urls_take_turns(history, url, receive):
    for number in range(6):
        store(history, str(number), url, *["zone:1"] * (number % 2), key="Ada")
    with create_worker(url, history):
        assert texts(receive("answers", 6)) == list("012345")


@pytest.mark.slow
def test_refusal_in_an_old_replica_during_the_deploy_holds_back_its_key(history, url, broker, receive):
    store(history, "first", url, key="Ada")
    with Relay(history.outbox, core_of(broker).transport, "quotes", brokers=[url]):
        assert texts(receive("answers", 1)) == ["first"]
        old_queue = OutboxQueue("quotes", with_brokers("queue:///answers", [url, "zone:1"]))
        wait_until(lambda: history.outbox.take(old_queue, "old replica", 60) is not None)
        store(history, "1", url, "zone:1", key="Ada")
        [(position, _, _)] = history.outbox.take(old_queue, "old replica", 60)
        store(history, "2", url, key="Ada")
        store(history, "while it is being sent", url, key="Grace")
        assert texts(receive("answers", 1)) == ["while it is being sent"]
        history.outbox.settle(old_queue, "old replica", [], {position: "too large"})
        store(history, "after its refusal", url, key="Grace")
        assert texts(receive("answers", 1)) == ["after its refusal"]


@pytest.mark.slow
def test_key_keeps_its_order_behind_more_than_one_batch_under_another_url(history, url, receive):
    texts_in_order = [*map(str, range(BATCH_MESSAGES)), "Ada 1", "Ada 2"]
    contents = [new_content(Queue("answers"), text, {}) for text in texts_in_order[:-1]]
    records = [to_record(Queue("answers"), content, content.body()[:3], brokers=[url, "zone:1"]) for content in contents]
    history.exchange([Complete(trigger="quotes", id="many", token="t", outgoing=records)])
    store(history, "Ada 2", url, key="Ada")
    with create_worker(url, history):
        assert texts(receive("answers", len(texts_in_order))) == texts_in_order


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "expected"),
    [(["retry", "UUID"], "1234"), (["retry", "--all"], "1234"), (["drop", "UUID"], "234"), (["drop", "--all", "--yes"], "234")],
)
def test_messages_under_the_new_url_follow_once_the_refusal_is_resolved(database_url, url, receive, command, expected):
    with open_history(database_url) as history:
        history.outbox.prepare()
        store_refused(history, "1", url, "zone:1", key="Ada")
        [refusal] = refusals_in(history.outbox)
        for text in "234":
            store(history, text, url, key="Ada")
        with create_worker(url, history):
            wait_until(lambda: any(backlog.held == 2 for backlog in history.outbox.backlog("quotes")))
            arguments = [word.replace("UUID", refusal.uuid) for word in command]
            assert not main(["outbox", *arguments, "--database", database_url])
            assert texts(receive("answers", len(expected))) == list(expected)


@pytest.mark.parametrize(
    ("stored", "settings", "words"),
    [
        ({"trigger": "removed"}, {}, "trigger 'removed' has 1 unsent outbox message,"),
        ({"delivery_delay": 600}, {"outbox": False}, "trigger 'quotes' has 1 unsent outbox message,"),
        ({"brokers": ["south:1"]}, {}, "for the broker at south:1"),
    ],
)
def test_start_names_stranded_messages_and_their_command(database_url, url, events, stored, settings, words):
    with open_history(database_url) as history:
        history.outbox.prepare()
        stored = dict(stored)
        store(history, "left", *stored.pop("brokers", ()), **stored)
        with create_worker(url, history, **settings):
            [warning] = wait_until(lambda: named(events, "outbox_stranded"))
    assert words in warning.text
    assert "jmsclient outbox run --namespace default" in warning.text


def test_messages_are_stranded_only_once_their_worker_has_gone(database_url, events):
    heartbeat = {"status": {"owner": "elsewhere"}, "interval": 5, "brokers": ["south:1"], "outboxes": ["quotes"]}
    with open_history(database_url) as history:
        history.outbox.prepare()
        history.notices.post(HEARTBEATS, "south", json.dumps(heartbeat), 60)
        history.notices.post(HEARTBEATS, "damaged", "no heartbeat", 60)
        check = StrandedMessageCheck(history, [])
        store(history, "from application code", trigger="")
        check.check()
        store(history, "waiting", "south:1")
        check.check()
        assert named(events, "outbox_stranded") == []

        history.notices.post(HEARTBEATS, "south", "", 0)
        check.check()
        check.check()
    assert [event.fields["trigger"] for event in named(events, "outbox_stranded")] == ["quotes"]


def book(order: str, transaction: HistoryTransaction, delivery: Delivery):
    transaction.connection.execute("INSERT INTO orders VALUES (?)", (order,))
    delivery.send("invoices", order)


@pytest.mark.rule("TR-80")
@pytest.mark.parametrize(
    ("settings", "invoices"),
    [({}, ["Ada"]), ({"history_unavailable": "run"}, ["Ada"]), ({"outbox": False}, ["nobody", "Ada"])],
)
def test_handler_in_the_historys_transaction_sends_only_after_its_commit(tmp_path, url, broker, receive, settings, invoices):
    def open_database():
        database = sqlite3.connect(tmp_path / "shop.db")
        database.execute("PRAGMA foreign_keys = ON")
        return database

    with closing(open_database()) as database:
        database.executescript(
            "CREATE TABLE customers (name PRIMARY KEY); INSERT INTO customers VALUES ('Ada');"
            "CREATE TABLE orders (customer REFERENCES customers DEFERRABLE INITIALLY DEFERRED)"
        )

    with SqlHistory(open_database, namespace="shop") as history:
        worker = Worker(url, name="shop", history=history)
        worker.trigger("orders", **settings)(book)
        for order in ("nobody", "Ada"):
            broker.send("orders", order)
        with worker:
            assert [message.text for message in receive("invoices", len(invoices))] == invoices


@pytest.mark.rule("TR-80")
def test_missing_outbox_table_stops_the_start_of_a_handler_in_the_historys_transaction(tmp_path, url, database):
    database.executescript(";".join(sql_tables.schema("sqlite")))
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"), namespace="shop", create=False) as history:
        worker = Worker(url, name="shop", history=history)
        worker.trigger("orders")(book)
        with pytest.raises(ConfigurationError, match=r"jmsclient\.outbox\.schema.*outbox=False"):
            worker.start()


@pytest.mark.rule("TR-80")
def test_on_duplicate_that_sends_uses_the_outbox_of_a_handler_in_the_historys_transaction(tmp_path, url, broker, receive):
    def book_silently(order: str, transaction: HistoryTransaction):
        pass

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"), namespace="shop") as history:
        worker = Worker(url, name="shop", history=history)
        worker.trigger("orders", name="book", on_duplicate=answer)(book_silently)
        with worker:
            for _ in range(2):
                broker.send("orders", "Ada", properties={"uuid": "17"})
            assert [message.text for message in receive("answers", 1)] == ["Ada"]
            wait_until(lambda: worker.relays["book"].sent == 1)
