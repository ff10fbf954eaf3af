"""Tests that a damaged store or history file works or gives one of the library's errors, and loses no more of its rows."""

import sqlite3
from functools import partial
from pathlib import Path

import pytest

from jmsclient import Message, connect
from jmsclient.errors import HistoryError, JmsClientError, MessageFormatError, StoreError
from jmsclient.history import open_history
from jmsclient.history.commands import Complete, DelayedOutgoing, Join, Outgoing
from jmsclient.history.outbox import OutboxQueue
from jmsclient.history.sql.store import SqlHistory
from jmsclient_embedded import registry
from tests.support.embedded.shutdown import close_broker
from tests.support.fuzzing.damage import damage, read_folder, readable_rows, released, write_folder
from tests.support.fuzzing.runner import SECONDS, fuzz, refusal

pytestmark = [pytest.mark.timeout(0)] if SECONDS else []

FOLDER = Path("data")
CENTURY = 3e9
IDS = ("completed", "processing", "parked", "decided", "taken", "joined", "new")
# The broker deletes the messages of a subscription that no longer exists, because a crash can leave such rows.
STORE_ROWS = ["SELECT sequence, queue FROM messages WHERE NOT instr(queue, char(31))", "SELECT * FROM queues"]
HISTORY_ROWS = [
    *(f"SELECT id, state, token FROM {prefix}entries" for prefix in ("", "jmsclient_")),
    *(f"SELECT id, envelope FROM {table}" for table in ("parked", "jmsclient_parked", "jmsclient_outbox")),
]


def test_store_files():
    samples = {name: released(name) for name in ("store-1", "store-3", "hand-over-1", "hand-over-2")}
    FOLDER.mkdir()
    with connect(f"embedded:?store={FOLDER}/store.db", client_id="shop") as connection:
        connection.administration.create_quota("shared", messages_maximum=100, bytes_maximum=10**6, policy="preemptive")
        connection.administration.create_queue("orders", quota="shared", redelivery_limit=3, error_destination="errors")
        connection.administration.create_topic("prices", redelivery_delay=1.5)
        session = connection.create_session()
        session.create_durable_consumer("topic:///prices", "audit", selector="n IS NULL OR n > 0").close()
        for body in ("plain", b"\0\xff", {"a": 1}, "x" * 5000, Message("grüße", properties={"n": 7}, correlation_id="c")):
            connection.send("orders", body)
            connection.send("topic:///prices", body)
    samples |= dict.fromkeys(("current-1", "current-2", "current-3", "current-4"), read_folder(FOLDER))
    fuzz(partial(damage, samples=samples), check_store, inputs=50)


def check_store(damaged):
    try:
        use_store(damaged)
    finally:  # a broker that a failure leaves open would serve the next input
        for broker in [broker for broker in registry._brokers.values() if broker.store is not None]:
            close_broker(broker)


def use_store(damaged):
    url = f"embedded:?store={write_folder(FOLDER, damaged.files)}"
    with refusal(StoreError) as errors, connect(url) as connection:
        for destination in connection.administration.destinations():
            connection.administration.statistics(destination)
            with refusal(MessageFormatError):
                connection.administration.messages(destination)
        connection.administration.subscriptions()
    check_nothing_lost(damaged, STORE_ROWS)
    if errors:
        return
    with refusal(StoreError), connect(url, client_id="shop") as connection:
        connection.start()
        session = connection.create_session()
        with refusal(JmsClientError):  # a quota may now be full
            session.create_producer("orders", send_timeout=0).send("new")
            session.create_producer("topic:///prices", send_timeout=0).send("new")
        with session.create_consumer("orders") as consumer:
            for _ in range(7):
                with refusal(MessageFormatError):
                    if (message := consumer.receive(0)) is not None:
                        repr((message, message.body, dict(message.properties)))


def test_history_files():
    samples = {name: released(name) for name in ("history-1", "history-2")}
    FOLDER.mkdir()
    with open_history(f"sqlite:{FOLDER}/history.db") as history:
        fill(history)
    samples |= dict.fromkeys(("current-1", "current-2"), read_folder(FOLDER))
    (FOLDER / "history.db").unlink()
    with SqlHistory(partial(sqlite3.connect, FOLDER / "shop.db")) as history:
        fill(history)
    samples["application"] = read_folder(FOLDER)
    fuzz(partial(damage, samples=samples), check_history, inputs=50)


def fill(history):
    for id_ in ("completed", "processing", "taken"):
        history.claim("orders", id_, token="t", lease=0.0001, history_ttl=CENTURY)
    history.claim("orders", "taken", token="u", take_over=True, history_ttl=CENTURY)
    message = Outgoing("queue:///invoices", "key", b"envelope")
    outgoing = [message, message, DelayedOutgoing.of(message, 1.0)]
    history.exchange([Complete(trigger="orders", id="completed", token="t", history_ttl=CENTURY, outgoing=outgoing), join("a")])
    for id_ in ("parked", "decided"):
        history.park("orders", id_, token="t", envelope=b"envelope", reason="crashed")
    history.decide("orders", "decided", "new", "operator")
    history.notices.post("heartbeats", "worker", "{}", CENTURY)


def join(place):
    return Join(trigger="orders", id="joined", token=place, place=place, member=place, envelope=b"envelope", needed=3)


def check_history(damaged):
    url = f"sqlite:{write_folder(FOLDER, damaged.files)}"
    with refusal(StoreError) as errors, open_history(url) as history:
        attempt(history.in_doubt, history.decided, history.count_parked, history.statistics, history.size, history.namespaces)
        attempt(lambda: list(history.scan_parked(page_size=1)), partial(history.find_parked, "parked"))
        attempt(*(partial(history.lookup, "orders", id_) for id_ in IDS), partial(history.notices.read, "heartbeats"))
        attempt(history.outbox.triggers, partial(history.outbox.backlog_with_delayed, "orders", 2.0))
        attempt(partial(history.outbox.next_due, ["orders"]), partial(history.outbox.delayed, "orders", 10))
    check_nothing_lost(damaged, HISTORY_ROWS)
    if errors:
        return
    with refusal(StoreError), open_history(url) as history:
        attempt(partial(history.exchange, [join("b")]), partial(history.outbox.release_due, "orders", 2.0))
        attempt(partial(history.outbox.take, OutboxQueue("orders", "queue:///invoices"), "relay", 1.0))
        attempt(*(partial(history.claim, "orders", id_, token="v", take_over=True) for id_ in IDS))
        attempt(partial(history.release, "orders", "taken", token="v"), partial(history.complete, "orders", "new", token="v"))
        attempt(history.purge_expired, history.trust)


def attempt(*calls):
    for call in calls:
        with refusal(HistoryError):
            call()


def check_nothing_lost(damaged, queries):
    lost = readable_rows(damaged.files, queries) - readable_rows(read_folder(FOLDER), queries)
    assert not lost, f"opening and reading the file lost these rows: {lost!r:.300}"
