"""Triggers with `outbox=True`, and a worker that relays for application code."""

import sqlite3

import pytest
from prometheus_client import CollectorRegistry

from jmsclient import ConfigurationError, Delivery, Queue, Retry, TransientError, Worker
from jmsclient.exporters.prometheus import TriggerCounters
from jmsclient.history import HistoryTransaction, SqlHistory
from tests.support.waiting import wait_until


def send_invoices(delivery: Delivery):
    for part in range(int(delivery.message.body) % 3):
        delivery.send("invoices", f"{delivery.message.body}.{part}")


async def send_invoices_async(delivery: Delivery):
    send_invoices(delivery)


def batch(deliveries: list[Delivery]):
    for delivery in deliveries:
        send_invoices(delivery)


def fails_once(delivery: Delivery):
    if delivery.attempt == 1:
        delivery.send("invoices", "from a failed run")
        raise TransientError
    send_invoices(delivery)


def in_transaction(delivery: Delivery, transaction: HistoryTransaction):
    send_invoices(delivery)


def send_orders(broker, count, **options):
    producer = broker.create_session().create_producer("orders")
    for number in range(count):
        producer.send(str(number), properties={"customer": 7}, **options)
    return [f"{number}.{part}" for number in range(count) for part in range(number % 3)]


def test_second_worker_relays_messages_left_by_first_worker(history, url, broker, receive):
    administration = broker.administration
    administration.create_queue("invoices")
    administration.pause_production(Queue("invoices"))
    expected = send_orders(broker, 6)
    first, second = Worker(url, history=history), Worker(url, history=history)
    for worker in (first, second):
        worker.trigger("orders", name="book", outbox=True)(send_invoices)
    with first:
        wait_until(lambda: first.triggers["book"].counters["completed"] == 6)
    assert history.outbox.backlog("book")[0].waiting == 6
    administration.resume_production(Queue("invoices"))
    with second:
        received = receive("invoices", 6)
        assert second.triggers["book"].counters["new"] == 0
    assert [message.body for message in received] == expected
    assert len({message.properties["uuid"] for message in received}) == 6
    assert history.outbox.backlog("book") == history.in_doubt() == []


@pytest.mark.parametrize("claimed", [True, False])
@pytest.mark.parametrize(
    ("handler", "settings"),
    [
        (send_invoices_async, {"concurrency": 4, "order_by": "customer"}),
        (batch, {"batch": 4}),
        (fails_once, {"retry": Retry(1, first=0.001)}),
        (in_transaction, {}),
    ],
)
@pytest.mark.slow_except(2)
def test_every_kind_of_handler_sends_once_and_in_order(url, broker, receive, tmp_path, handler, settings, claimed):
    expected = send_orders(broker, 6, persistent=claimed)
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        worker = Worker(url, history=history)
        worker.trigger("orders", outbox=True, non_persistent="bypass", **settings)(handler)
        with worker:
            assert [message.body for message in receive("invoices", 6)] == expected


@pytest.mark.parametrize("order_by", ["customer", lambda message: message.properties["customer"]], ids=["property", "function"])
def test_refused_message_holds_later_messages_with_same_order_key(url, broker, receive, tmp_path, order_by):
    broker.administration.create_queue("invoices", bytes_maximum=5000)
    for body in ("a" * 9000, "a2", "b1"):
        broker.send("orders", body, properties={"customer": body[0]})
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        worker = Worker(url, history=history)

        @worker.trigger("orders", name="book", outbox=True, order_by=order_by)
        def book(delivery: Delivery):
            delivery.send("invoices", delivery.message.body)

        with worker:
            wait_until(
                lambda: (
                    [(backlog.waiting, backlog.refused, backlog.held) for backlog in history.outbox.backlog("book")] == [(0, 1, 1)]
                )
            )
            assert receive("invoices", 1)[0].body == "b1"


def test_transaction_that_does_not_commit_sends_nothing(jms, tmp_path):
    worker = Worker(history="memory:")

    @worker.trigger("orders", outbox=True)
    def book(delivery: Delivery, transaction: HistoryTransaction):
        delivery.send("invoices", "never")
        transaction.connection.rollback()

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        jms.run(worker, history=history)
        jms.send("orders", "1")
        assert (len(jms.dead_letters), jms.sent("invoices")) == (1, [])
        jms.stop()


@pytest.mark.parametrize("settings", [{"history": None}, {"transacted": True}, {"history_unavailable": "run"}, {"outbox": "yes"}])
def test_settings_incompatible_with_outbox_are_rejected(url, settings):
    worker = Worker(url, history="memory:")
    worker.trigger("orders", **{"outbox": True} | settings)(send_invoices)
    with pytest.raises(ConfigurationError, match="outbox="):
        worker.start()


@pytest.mark.slow
def test_trigger_chain_writes_exactly_once_at_every_crash_point(jms, tmp_path, database):
    worker, duplicates = Worker(history="sqlite:unused.db"), set()
    worker.trigger("orders", outbox=True)(in_transaction)

    @worker.trigger("invoices")
    def book(body: str, transaction: HistoryTransaction):
        transaction.connection.execute("INSERT INTO invoices VALUES (?)", (body,))

    def check(result):
        assert database.execute("SELECT * FROM invoices").fetchall() == [("1.0",)]
        assert result.in_doubt == result.dead_letters == []
        duplicates.add(worker.triggers["queue:///invoices"].counters["duplicate"])

    jms.crash_everywhere(
        worker,
        [("orders", "1")],
        prepare=lambda: database.executescript("DROP TABLE IF EXISTS invoices; CREATE TABLE invoices (body)"),
        check=check,
        database=lambda: sqlite3.connect(tmp_path / "shop.db"),
    )
    assert duplicates >= {0, 1}


@pytest.mark.slow
def test_crash_everywhere_detects_duplicate_send_by_relay(jms):
    worker = Worker(history="sqlite:unused.db")
    worker.trigger("orders", outbox=True)(send_invoices)

    def check(result):
        assert len(result.messages("invoices")) <= 1

    with pytest.raises(AssertionError, match="a crash after a send to invoices"):
        jms.crash_everywhere(worker, [("orders", "1")], check=check)


def test_failed_member_of_a_batch_sends_nothing(jms):
    worker = Worker(history="memory:")

    @worker.trigger("orders", outbox=True, batch=3)
    def book(deliveries: list[Delivery]):
        for delivery in deliveries:
            send_invoices(delivery)
            if delivery.message.body == "2":
                delivery.fail(ValueError())

    for body in "125":
        jms.send("orders", body)
    jms.run(worker)
    assert [message.body for message in jms.sent("invoices")] == ["1.0", "5.0", "5.1"]
    assert [message.body for message in jms.dead_letters] == ["2"]


@pytest.mark.slow
def test_worker_relays_for_the_application_and_exports_the_backlog(outbox, database, url, broker, receive):
    broker.administration.create_queue("small", bytes_maximum=1)
    with database:
        for queue in ("orders", "small"):
            outbox.send(queue, "1", connection=database)
    worker, registry = Worker(url, history=None, outbox=outbox), CollectorRegistry()
    worker.trigger("orders")(send_invoices)
    registry.register(TriggerCounters(worker))
    with worker:
        assert receive("invoices", 1)[0].body == "1.0"
        wait_until(lambda: registry.get_sample_value("jmsclient_outbox_refused", {"trigger": ""}) == 1)
        wait_until(lambda: registry.get_sample_value("jmsclient_outbox_age_seconds", {"trigger": ""}) == 0)


def test_jms_fixture_does_not_relay_application_outbox_by_default(jms, outbox, database):
    with database:
        outbox.send("orders", "1", connection=database)
    worker = Worker(history="memory:", outbox=outbox)
    worker.trigger("orders", outbox=True)(send_invoices)
    jms.run(worker)
    jms.send("orders", "4")
    assert [message.body for message in jms.sent("invoices")] == ["4.0"]
    jms.stop()
    assert outbox.backlog()[0].waiting == 1
