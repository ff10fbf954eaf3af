"""Artemis's core client reports each refusal, and the refusal affects nothing else."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest

from jmsclient import (
    AcknowledgeMode,
    ConnectionLostError,
    Delivery,
    JmsClientError,
    Message,
    SendError,
    TransactionRolledBackError,
    aio,
    connect,
)
from jmsclient.trigger.sending import send_queue
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import TIMEOUT, wait_until

BAD = {"bad": True}
LARGE = "x" * 300_000
TRANSACTED = AcknowledgeMode.TRANSACTED


@pytest.fixture
def picky(shop):
    """A queue whose plugin rejects the messages with `BAD`."""
    shop.command("reject-marked", shop.invoices)
    return shop.invoices


def booking(queue):
    def book(order: str, delivery: Delivery):
        delivery.send(queue, order, properties=BAD if "bad" in order else {})

    return book


@pytest.mark.parametrize(("body", "persistent"), [("small", True), ("small", False), (LARGE, True), ({"a": 1}, True)], ids=range(4))
def test_transaction_with_a_refused_send_commits_nothing(shop, picky, body, persistent):
    shop.order("order")
    with connect(shop.url) as connection:
        session = connection.create_session(TRANSACTED)
        consumer, producer = session.create_consumer(shop.orders), session.create_producer(picky)
        assert consumer.receive(TIMEOUT).text == "order"
        producer.send(body, properties=BAD, persistent=persistent)
        producer.send("good")
        with pytest.raises(TransactionRolledBackError, match=f"{picky}.*rejected by policy"):
            session.commit()
        assert (shop.count(picky), shop.count(shop.orders)) == (0, 1)
        assert consumer.receive(TIMEOUT).text == "order"
        producer.send(body, persistent=persistent)
        session.commit()
    assert (shop.count(picky), shop.count(shop.orders)) == (1, 0)


def test_asyncio_transaction_with_a_refused_send_commits_nothing(shop, picky):
    async def transact():
        async with aio.connect(shop.url) as connection:
            session = await connection.create_session(TRANSACTED)
            consumer, producer = await session.create_consumer(shop.orders), await session.create_producer(picky)
            assert (await consumer.receive(TIMEOUT)).text == "order"
            await producer.send("good")
            await producer.send("bad", properties=BAD)
            with pytest.raises(TransactionRolledBackError):
                await session.commit()

    shop.order("order")
    asyncio.run(transact())
    assert (shop.count(picky), shop.count(shop.orders)) == (0, 1)


@pytest.mark.parametrize("position", [0, 1, 4])
def test_send_many_confirms_the_messages_before_the_rejected_one(shop, picky, position):
    with connect(shop.url) as connection, pytest.raises(SendError, match="rejected by policy") as caught:
        connection.create_session().create_producer(picky).send_many(
            [Message(str(number), properties=BAD if number == position else {}) for number in range(5)]
        )
    assert (len(caught.value.confirmed), caught.value.in_doubt, len(caught.value.unsent)) == (position, (), 5 - position)
    assert shop.take(picky) == [str(number) for number in range(position)]


@pytest.mark.parametrize("receives", [False, True])
def test_refusal_fails_no_other_request_under_load(shop, picky, receives):
    """After its refused send, each transaction opens a producer, looks a reply queue up, closes a consumer, or just ends."""

    def transact(connection):
        session, other = connection.create_session(TRANSACTED), shop.queue("other")
        producer = session.create_producer(picky)
        for number in range(32):
            consumer = session.create_consumer(other, selector="unused") if receives else None
            producer.send("bad", properties=BAD)
            if number % 4 == 0:
                session.create_producer(other).send("undone")
            elif number % 4 == 1:
                producer.send("undone", reply_to=other)
            elif number % 4 == 2 and consumer:
                consumer.close()
            if number // 4 % 2:
                session.rollback()
            else:
                with pytest.raises(TransactionRolledBackError, match=picky):
                    session.commit()
            producer.send("good")
            session.commit()
            if consumer:
                consumer.close()
        return shop.count(other)

    with connect(shop.url) as connection, ThreadPoolExecutor(4) as pool:
        assert list(pool.map(transact, [connection] * 4)) == [0] * 4
    assert (shop.count(picky), shop.events()) == (4 * 32, [])


def test_large_messages_at_a_full_queue_leave_a_receiving_session_working(shop):
    shop.command("limit", shop.invoices)
    with connect(shop.url) as connection:
        session = connection.create_session(TRANSACTED)
        session.create_consumer(shop.orders)
        producer, confirmed = session.create_producer(shop.invoices), 0
        shop.fill(shop.invoices)
        before = shop.count(shop.invoices)
        for _ in range(20):
            try:
                producer.send(LARGE)
                session.commit()
                confirmed += 1
            except JmsClientError:
                session.rollback()
        session.create_producer(shop.failed).send("elsewhere")
        session.commit()
    assert (confirmed, shop.count(shop.invoices) - before, shop.count(shop.failed), shop.events()) == (0, 0, 1, [])


def test_other_calls_of_a_shared_send_complete_before_the_rejected_one_is_parked(shop, picky, monkeypatch):
    orders = [f"good {number}" for number in range(30)]
    shop.order("bad 1", *orders[:3], "bad 2", *orders[3:])
    with shop.worker(booking(picky), concurrency=8):
        wait_until(lambda: shop.count(picky) == len(orders), TIMEOUT)
        monkeypatch.setattr(send_queue, "REFUSAL_TIMEOUT", 0)
        wait_until(lambda: len(shop.history.in_doubt()) == 2)
    assert [parked.reason for parked in shop.history.in_doubt()] == ["send_in_doubt"] * 2
    assert sorted(shop.take(picky)) == sorted(orders)


def test_other_rows_of_an_outbox_batch_complete(shop, picky):
    shop.order("a", "bad 1", "b", "bad 2", "c")
    with shop.worker(booking(picky), outbox=True, concurrency=4):
        wait_until(
            lambda: shop.count(picky) == 3 and shop.outbox_rows() == 2 and "outbox_blocked" in shop.events(), message=shop.events
        )
        shop.command("accept", picky)
        wait_until(lambda: not shop.outbox_rows())
    assert sorted(shop.take(picky)) == ["a", "b", "bad 1", "bad 2", "c"]


def test_transacted_batch_fails_together_and_logs_that(shop, picky, caplog):
    def book_all(deliveries: list[Delivery]):
        for delivery in deliveries:
            booking(picky)(delivery.message.text, delivery)

    shop.order("bad")
    with shop.worker(book_all, transacted=True, batch=3):
        wait_until(lambda: "commit_rolled_back" in shop.events())
    assert f"rejected a message for '{picky}'" in caplog.text
    assert (shop.count(picky), shop.count(shop.orders) + shop.count(shop.failed)) == (0, 1)


def test_message_with_a_duplicate_id_arrives_once_its_deleted_queue_is_back(shop):
    with connect(shop.url) as connection:
        producer = connection.create_session().create_producer(shop.invoices)
        shop.command("delete", shop.invoices)
        with pytest.raises(JmsClientError):
            producer.send("invoice", properties={"_AMQ_DUPL_ID": "17"})
        shop.command("create", shop.invoices)
        producer.send("invoice", properties={"_AMQ_DUPL_ID": "17"})
    assert shop.count(shop.invoices) == 1


def test_blocked_queue_delays_a_send_without_failing_it(shop):
    shop.command("block", shop.invoices)
    bodies, taken = [f"{number:03}" + "x" * 10_000 for number in range(30)], []
    with connect(shop.url) as connection, ThreadPoolExecutor(1) as pool:
        sending = pool.submit(connection.create_session().create_producer(shop.invoices).send_many, bodies)
        consumer = connection.create_session().create_consumer(shop.invoices)
        taken += [consumer.receive(2 * TIMEOUT).text for _ in bodies]
        sending.result(TIMEOUT)
    assert taken == bodies


def test_answer_that_times_out_is_an_outage_and_commits_nothing(shop):
    with Proxy(shop.url) as proxy, connect(f"{proxy.url}&set.callTimeout=3000") as connection:
        session = connection.create_session(TRANSACTED)
        producer = session.create_producer(shop.invoices)
        producer.send("first")
        session.commit()
        proxy.swallow("from the broker")
        producer.send_many(["debit", "credit"])
        with pytest.raises(TransactionRolledBackError, match="did not answer a send") as caught:
            session.commit()
        proxy.heal()
    assert isinstance(caught.value.__cause__, ConnectionLostError)
    assert shop.count(shop.invoices) == 1


@pytest.mark.parametrize("setting", ["reconnectAttempts", "serverLocator.failoverAttempts"])
def test_client_that_may_reconnect_repeats_no_send_after_refusals(shop, picky, setting):
    with Proxy(shop.url) as proxy, connect(f"{proxy.url}&set.{setting}=5") as connection:
        session = connection.create_session(TRANSACTED)
        session.create_consumer(shop.orders)
        producer = session.create_producer(picky)
        for _ in range(6):
            producer.send("bad", properties=BAD)
            with pytest.raises(TransactionRolledBackError):
                session.commit()
        for _ in range(3):
            producer.send("good")
            session.commit()
        proxy.cut_clients()
        wait_until(lambda: "link_back" in shop.events(), message=shop.events)
        connection.send(picky, "last")
    assert (shop.take(picky), shop.events().count("client_reconnects")) == (["good"] * 3 + ["last"], 1)


def test_factory_from_jndi_reports_refusals(shop, picky):
    parts = urlsplit(shop.url)
    naming = "jndi.java.naming.factory.initial=org.apache.activemq.artemis.jndi.ActiveMQInitialContextFactory"
    address = f"jndi.connectionFactory.Shop=tcp://127.0.0.1:{parts.port}"
    with connect(f"jvm://app:{parts.password}@?{parts.query}&factory=Shop&{naming}&{address}") as connection:
        with pytest.raises(SendError, match="rejected by policy"):
            connection.send(picky, "bad", properties=BAD)
        connection.send(picky, "good")
    assert shop.take(picky) == ["good"]


def test_setting_that_prevents_the_answers_warns_once_at_the_first_send(shop):
    with connect(f"{shop.url}&set.confirmationWindowSize=-1") as connection:
        producer = connection.create_session().create_producer(shop.invoices)
        assert shop.events() == []
        producer.send_many(["a", "b"])
        producer.send("c")
    assert (shop.count(shop.invoices), shop.events()) == (3, ["refusals_unreported"])


def test_without_transactions_a_refusal_fails_only_its_own_persistent_send(shop, picky):
    with connect(f"{shop.url}&transactions=no") as connection:
        producer = connection.create_session().create_producer(picky)
        for _ in range(20):
            producer.send("lost", properties=BAD, persistent=False)
            producer.send("good")
        with pytest.raises(JmsClientError, match="rejected by policy"):
            producer.send("bad", properties=BAD)
    assert (shop.count(picky), shop.events()) == (20, [])
