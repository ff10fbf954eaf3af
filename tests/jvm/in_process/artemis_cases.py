"""Late replies and a Java program's settings, on the Artemis at JVM_URL."""

import os
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from urllib.parse import unquote, urlsplit

import jpype
import pytest

from jmsclient import (
    ConfigurationError,
    ConnectionLostError,
    Delivery,
    IllegalStateError,
    InvalidSelectorError,
    Message,
    Queue,
    ResourceAllocationError,
    TransactionRolledBackError,
    Worker,
    WorkerOptions,
    connect,
)
from jmsclient.operations import dead_letter_queue
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.transport.brokers import misread_selectors
from jmsclient.trigger.sending import send_queue
from jmsclient_jvm.profiles.activemq import ArtemisProfile
from jmsclient_jvm.profiles.base import FULL_PREFETCH
from tests.acceptance import network
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import TIMEOUT, wait_until

URL = os.environ["JVM_URL"]


@pytest.fixture
def name():
    return f"q{uuid.uuid4().hex}"


@pytest.mark.parametrize(
    ("method", "options"),
    [("create_durable_consumer", {}), ("create_durable_consumer", {"no_local": True}), ("create_shared_durable_consumer", {})],
)
def test_changed_subscription_is_refused_and_keeps_its_backlog(name, method, options):
    definition = {"topic": f"topic:///{name}", "name": "billing", "selector": " JMSPriority>1 OR a ", **options}
    with connect(URL, client_id=name) as connection, connect(URL) as other:
        subscribe = getattr(connection.create_session(), method)
        subscribe(**definition).close()
        other.send(f"topic:///{name}", "450")
        for change in ({"selector": "JMSPriority > 1 OR a"}, {"topic": f"topic:///{name}2"}, *[{"no_local": False}] * len(options)):
            with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
                subscribe(**definition | change)
        assert subscribe(**definition).receive(TIMEOUT).text == "450"


def test_subscription_that_compares_properties_is_refused_unless_it_exists(name, caplog, monkeypatch):
    with connect(URL) as connection:
        subscribe = partial(connection.create_session().create_shared_durable_consumer, f"topic:///{name}", name, "a<>b")
        with pytest.raises(InvalidSelectorError, match="a IS NOT NULL"):
            subscribe()
        with monkeypatch.context() as patch:
            patch.setattr(misread_selectors, "reword", lambda selector, _: selector)  # as in 0.18.0
            subscribe().close()
        connection.send(f"topic:///{name}", "450", properties={"a": 1, "b": 2})
        assert subscribe().receive(TIMEOUT).text == "450"
    assert "misreads a comparison" in caplog.text


def test_worker_adopts_a_subscription_with_the_client_id_of_its_factory(name):
    with connect(URL, client_id=name) as connection:
        connection.create_session().create_durable_consumer(f"topic:///{name}", "billing").close()
        connection.send(f"topic:///{name}", "450")
    worker, handled = Worker(f"{URL}&set.clientID={name}", options=WorkerOptions(client_id=name)), []

    @worker.trigger(f"topic:///{name}", subscription="billing", adopt="unshared")
    def bill(price: str):
        handled.append(price)

    with worker:
        wait_until(lambda: handled == ["450"])


def test_other_client_id_than_that_of_the_factory_is_explained(name):
    with pytest.raises(ConfigurationError, match=f"set client_id='{name}'"):
        connect(f"{URL}&set.clientID={name}", client_id="other")


def test_reconnection_by_the_client_gets_a_warning(caplog):
    connect(f"{URL}&set.reconnectAttempts=3").close()
    assert "artemis://one,two" in caplog.text


def test_full_prefetch_stays_bounded_although_the_address_sets_a_window(name):
    server, queue = urlsplit(URL), f"unbounded.{name}"
    with connect(URL) as sender:
        sender.create_session().create_producer(queue).send_many([bytes(50_000)] * 60)
        factory = jpype.JClass(ArtemisProfile._factory_class)(f"tcp://{server.hostname}:{server.port}")
        ArtemisProfile().enable_prefetch(factory, FULL_PREFETCH)
        with factory, factory.createConnection(server.username, unquote(server.password)) as connection:
            connection.start()
            session = connection.createSession(True, 0)
            assert session.createConsumer(session.createQueue(queue)).receive(int(1000 * TIMEOUT)) is not None
            other = sender.create_session().create_consumer(queue)
            assert all(other.receive(TIMEOUT) is not None for _ in range(30))


def test_destination_option_reaches_the_broker(name):
    with connect(URL) as connection:
        for price in ("450", "460"):
            connection.send(f"{name}?vendor.last-value-key=article", price, properties={"article": "tea"})
        session = connection.create_session()
        wait_until(lambda: [message.body for message in session.create_browser(name)] == ["460"])


@pytest.mark.parametrize("settings", [{}, {"concurrency": 3}, {"transacted": True}])
def test_second_worker_keeps_a_purging_queue_that_admits_two_consumers(name, settings):
    with connect(URL) as connection:  # only a send creates the queue with these options
        connection.send(f"{name}?vendor.max-consumers=2&vendor.purge-on-no-consumers=true", "purged")
    first, second, handled = Worker(URL, history="memory:"), Worker(URL, history="memory:"), []

    def quote(article: str):
        handled.append(article)

    for worker in (first, second):
        worker.trigger(name, **settings)(quote)
    with connect(URL) as connection, first, second:
        for trigger in (first.triggers[name], second.triggers[name]):
            trigger.suspend()
            wait_until(lambda trigger=trigger: trigger.state == "suspended")
        for number in range(10):
            connection.send(name, str(number))
        first.stop()
        second.triggers[name].resume()
        wait_until(lambda: len(handled) == 10)


@pytest.mark.parametrize("has_replied", [False, True])
@pytest.mark.parametrize("transacted", [False, True])
def test_late_reply_does_not_fail_its_request(name, transacted, has_replied):
    worker = Worker(URL, history="memory:")

    @worker.trigger(name, transacted=transacted)
    def quote(article: str, delivery: Delivery):
        delivery.reply("450")

    with connect(URL) as connection, worker:
        session = connection.create_session()
        answers = session.create_temporary_queue()
        if has_replied:
            with session.create_consumer(answers) as consumer:
                connection.send(name, "early", reply_to=answers)
                assert consumer.receive(TIMEOUT) is not None
        answers.delete()
        connection.send(name, "late", reply_to=answers)
        wait_until(lambda: worker.triggers[name].counters["completed"] == 1 + has_replied)
        assert worker.triggers[name].counters["failed"] == 0


@pytest.mark.parametrize("prefix", ["forbidden", "readonly"])
@pytest.mark.parametrize("transacted", [False, True])
def test_refused_send_fails_only_its_own_message(name, caplog, transacted, prefix):
    worker = Worker(URL, history="memory:")

    @worker.trigger(name, transacted=transacted, error_destination=f"{name}.failed")
    def forward(target: str, delivery: Delivery):
        delivery.send(target, "invoice")

    with connect(URL) as connection, worker:
        connection.send(name, f"{prefix}.{name}")
        connection.send(name, f"{name}.out")
        session = connection.create_session()
        assert session.create_consumer(f"{name}.out").receive(TIMEOUT).body == "invoice"
        assert session.create_consumer(f"{name}.failed").receive(TIMEOUT).body == f"{prefix}.{name}"
        assert worker.triggers[name].counters["failed"] == 1
    assert "reconnecting" not in caplog.text


def test_full_queue_is_reported_as_full(name):
    with connect(URL) as connection, pytest.raises(ResourceAllocationError):
        [connection.send(f"full.{name}", "i" * 40_000) for _ in range(60)]


def test_commit_that_a_full_queue_refuses_delays_each_redelivery(name):
    worker, runs = Worker(f"{URL}&set.producerWindowSize=-1", history="memory:"), []  # without credits, only the commit fails

    @worker.trigger(name, transacted=True, max_deliveries=5, error_destination=f"{name}.failed")
    def book(order: str, delivery: Delivery):
        runs.append(time.monotonic())
        delivery.send(f"full.{name}", "invoice")

    with connect(URL) as connection, worker:
        with pytest.raises(ResourceAllocationError):
            [connection.send(f"full.{name}", "i" * 40_000) for _ in range(60)]
        connection.send(name, "tea")
        assert connection.create_session().create_consumer(f"{name}.failed").receive(TIMEOUT).body == "tea"
    assert len(runs) == 5
    assert runs[4] - runs[3] >= 0.8


def texts_on(connection, queue):
    return [message.text for message in connection.create_session().create_browser(queue)]


def invoice(text):
    """Return a message that has a duplicate id, unless its text is in capitals."""
    return Message(text, properties={"_AMQ_DUPL_ID": text} if text.islower() else {})


def drops(caplog):
    return sum(record.levelname == "WARNING" and "dropped a message" in record.getMessage() for record in caplog.records)


def test_known_duplicate_id_drops_only_its_own_message(name, caplog):
    with connect(URL) as connection:
        producer = connection.create_session().create_producer(name)
        producer.send(invoice("b"))
        assert len(producer.send_many(map(invoice, "aXbccY"))) == 6
        assert texts_on(connection, name) == list("baXcY")
    assert drops(caplog) == 2


def run_splitter(tmp_path, name, orders, *, is_async=False, history=True, **settings):
    """Send each word of an order with its first letter as the id. Return the arrived lines, the dead letters and the calls."""
    worker, calls = Worker(URL, history=f"sqlite:{tmp_path}/history.db" if history else None), []

    def split_all(batch: list[str], deliveries: list[Delivery]):
        calls.append(batch)
        for order, delivery in zip(batch, deliveries, strict=True):
            for word in order.split():
                delivery.send(f"{name}.out", word, properties={"_AMQ_DUPL_ID": word[0]})

    def split(order: str, delivery: Delivery):
        split_all([order], [delivery])

    async def split_async(order: str, delivery: Delivery):
        split(order, delivery)

    handler = split_async if is_async else split_all if "batch" in settings else split
    worker.trigger(name, error_destination=f"{name}.failed", **settings)(handler)
    with connect(URL) as connection:
        connection.send(f"{name}.out", "known", properties={"_AMQ_DUPL_ID": "k"})
        connection.create_session().create_producer(name).send_many(orders)
        with worker:
            trigger = worker.triggers[name]
            wait_until(lambda: trigger.counters["completed"] + len(texts_on(connection, f"{name}.failed")) >= len(orders))
            wait_until(lambda: orders[-1] in texts_on(connection, f"{name}.out"))
        return " ".join(texts_on(connection, f"{name}.out")[1:]), texts_on(connection, f"{name}.failed"), calls


@pytest.mark.parametrize(
    "settings", [{}, {"is_async": True}, {"batch": 4, "batch_wait": 0.5}, {"outbox": True}, {"outbox": True, "batch": 4}], ids=str
)
def test_only_the_lines_of_one_order_may_share_an_id(tmp_path, name, caplog, settings):
    lines, failed, _ = run_splitter(tmp_path, name, ["a1 a2 a3", "a4 b1 b2", "k1", "z"], **settings)
    assert (lines, failed, drops(caplog)) == ("a1 a2 a3 b1 b2 z", [], 2)


@pytest.mark.parametrize("history", [False, True])
@pytest.mark.parametrize("settings", [{}, {"is_async": True}, {"concurrency": 3}, {"batch": 4, "batch_wait": 0.1}], ids=str)
def test_known_id_fails_a_transacted_handler_after_one_run(tmp_path, name, caplog, settings, history):
    orders = ["a1 a2", "b1 k1", "k2", "k3", "z"]
    lines, failed, calls = run_splitter(tmp_path, name, orders, transacted=True, history=history, **settings)
    assert (sorted(lines.split()), sorted(failed)) == (["a1", "a2", "z"], orders[1:4])
    assert sorted(calls) == [[order] for order in orders]
    assert (caplog.text.count("failed: MessageFormatError"), "In Doubt" in caplog.text) == (3, False)


def run_with_lost_confirmation(monkeypatch, tmp_path, name, invoices, *, commits, **settings):
    """Cut the connection at the first commit of a handler's sends. Return the invoices that arrived, and the parked count."""
    worker, runs, cuts = Worker(URL, history=f"sqlite:{tmp_path}/history.db"), [], []

    def commit_sends(_, session):
        if not cuts:
            if commits:
                session.commit()
            cuts.append(network.cut())
        session.commit()

    @worker.trigger(name, **settings)
    def book(order: str, delivery: Delivery):
        runs.append(order)
        for text in order:
            delivery.send(f"{name}.out", invoice(text))

    with connect(URL) as connection:
        connection.create_session().create_producer(name).send_many([invoices, "z"])
    monkeypatch.setattr(ArtemisProfile, "commit_sends", commit_sends)
    with worker:
        wait_until(lambda: cuts)
        with connect(URL) as connection:
            wait_until(lambda: "z" in texts_on(connection, f"{name}.out"))
            assert runs == [invoices, "z"]
            return "".join(texts_on(connection, f"{name}.out")), worker.triggers[name].counters["parked"]


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("outbox", [False, True])
def test_unconfirmed_sends_with_duplicate_ids_arrive_once(monkeypatch, tmp_path, name, caplog, commits, outbox):
    assert run_with_lost_confirmation(monkeypatch, tmp_path, name, "abbc", commits=commits, outbox=outbox) == ("abbcz", 0)
    assert drops(caplog) == 0


@pytest.mark.parametrize("obstacle", ["no id", "another node", "too late"])
def test_unconfirmed_send_is_parked_if_the_broker_may_not_recognise_it(monkeypatch, tmp_path, name, obstacle):
    if obstacle == "another node":
        monkeypatch.setattr(ArtemisProfile, "duplicate_cache", lambda *_: uuid.uuid4().hex)
    elif obstacle == "too late":
        monkeypatch.setattr(send_queue, "REPEAT_TIMEOUT", 0.0)
    arrived, parked = run_with_lost_confirmation(monkeypatch, tmp_path, name, "aX" if obstacle == "no id" else "ab", commits=False)
    assert (arrived, parked > 0) == ("z", True)


@pytest.fixture
def prefetching(monkeypatch):
    """Return a list that says for each request for a prefetching consumer whether the client had one."""
    results, open_prefetching = [], ArtemisProfile.open_prefetching

    def record(*arguments, **options):
        results.append((consumer := open_prefetching(*arguments, **options)) is not None)
        return consumer

    monkeypatch.setattr(ArtemisProfile, "open_prefetching", record)
    return results


def fill(connection, queue, sizes):
    texts = [str(number).ljust(size) for number, size in enumerate(sizes)]
    messages = [Message(text, properties={"odd": number % 2}) for number, text in enumerate(texts)]
    connection.create_session().create_producer(queue).send_many(messages)
    return texts


def browsed(connection, queue, selector=None):
    with connection.create_session() as session:
        return list(session.create_browser(queue, selector))


@pytest.mark.parametrize("sizes", [[1000] * 600, [10, 300_000, 300_000, 90_000] * 4], ids=["small", "large"])
def test_browser_prefetches_all_of_a_paged_queue_without_another_connection(name, prefetching, sizes):
    with Proxy(URL) as proxy, connect(proxy.url) as connection:
        proxy.refusing = True
        texts = fill(connection, queue := f"paged.{name}", sizes)
        assert [message.text for message in browsed(connection, queue)] == texts
        assert [message.text for message in browsed(connection, queue, "odd = 1")] == texts[1::2]
    assert prefetching == [True, True]


def test_prefetching_browser_ends_although_messages_keep_arriving(name):
    has_ended = threading.Event()

    def feed(producer):
        """Return whether the browser has ended during the traffic."""
        for _ in range(100):
            if has_ended.wait(0.1):
                return True
            producer.send("new")
        return False

    with connect(URL) as connection, ThreadPoolExecutor() as pool:
        texts = fill(connection, name, [2000] * 100)
        feeding = pool.submit(feed, connection.create_session().create_producer(name))
        listed = [message.text for message in browsed(connection, name)]
        has_ended.set()
        assert feeding.result(TIMEOUT)
    assert listed[: len(texts)] == texts


def test_browser_does_not_prefetch_if_read_ahead_is_forbidden(name, prefetching):
    with connect(URL) as connection:
        texts = fill(connection, name, [10] * 3)
        assert [message.text for message in browsed(connection, f"{name}?readAheadAllowed=NO")] == texts
    assert prefetching == []


def test_prefetching_browser_does_not_take_a_cut_for_the_end(name):
    with Proxy(URL) as proxy, connect(proxy.url) as connection:
        fill(connection, name, [10_000] * 100)
        messages = iter(connection.create_session().create_browser(name))
        next(messages)
        proxy.cut()
        with pytest.raises(ConnectionLostError):
            list(messages)


def test_retry_prefetches_and_moves_only_the_selected_letters(name, prefetching):
    with connect(URL) as connection:
        texts = fill(connection, name, [10] * 240 + [300_000] * 2)
        with DeadLetterQueue(connection, Queue(name)) as letters:
            selected = letters.find(lambda message: message.properties["odd"], None)
            with pytest.raises(TransactionRolledBackError):
                letters.requeue(selected[:5], Queue(f"readonly.{name}"))
            letters.requeue(selected, Queue(f"{name}.again"))
        assert prefetching == [True] * 4
        assert [message.text for message in browsed(connection, f"{name}.again")] == texts[1::2]
        assert [message.text for message in browsed(connection, name)] == texts[::2]
        assert connection.administration.statistics(name).messages_current == len(texts[::2])
        assert connection.create_session().create_consumer(name).receive(TIMEOUT).delivery_count == 1


def test_retry_waits_only_once_for_letters_that_are_stored_as_amqp(name, prefetching, monkeypatch):
    with connect(f"amqp://{urlsplit(URL).netloc}") as amqp, connect(URL) as connection:
        amqp.create_session().create_producer(name).send_many(["a", "b", "c"])
        connection.send(name, "core")
        with DeadLetterQueue(connection, Queue(name)) as letters:
            *stored_as_amqp, core = letters.find(lambda message: True, None)
            prefetching.clear()
            with monkeypatch.context() as patch:
                patch.setattr(dead_letter_queue, "SELECTION_TIMEOUT", 0.1)
                for message in stored_as_amqp:
                    with pytest.raises(IllegalStateError, match="use the broker's amqp:// URL"):
                        letters.requeue([message], Queue(f"{name}.again"))
            assert prefetching == [True]
            letters.requeue([core], Queue(f"{name}.again"))
        assert [message.text for message in browsed(connection, f"{name}.again")] == ["core"]
        assert [message.text for message in browsed(connection, name)] == ["a", "b", "c"]
