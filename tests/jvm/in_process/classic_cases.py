"""Refused sends and a Java program's settings, on an ActiveMQ Classic that runs in this process from the jars in BROKER_JARS."""

import gc
import os
import select
import socket
import threading
import uuid
import weakref
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import jpype
import pytest

from jmsclient import (
    AcknowledgeMode,
    Delivery,
    InvalidDestinationError,
    JmsClientError,
    ResourceAllocationError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
    Worker,
    connect,
)
from jmsclient.transport.openings import ClientIdInUseError
from jmsclient.transport.reconnect.standby import StandbyTransport
from jmsclient_jvm.context import AUTO, JvmContext
from jmsclient_jvm.profiles.activemq import OpenWireProfile
from jmsclient_jvm.profiles.base import FULL_PREFETCH
from jmsclient_jvm.session_supply import SessionSupply
from jmsclient_jvm.slot import PrefetchingSlot, Slot
from tests.support.brokers.openwire_proxy import RESPONSE, TEXT_MESSAGE, TRANSACTION, OpenWireProxy
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import TIMEOUT, wait_until

JARS = os.environ["BROKER_JARS"]
PIPELINED = "&set.alwaysSyncSend=false"


def activemq(name):
    return jpype.JClass(f"org.apache.activemq.{name}")


@pytest.fixture(scope="module")
def broker():
    jpype.startJVM("-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off", classpath=JARS.split(os.pathsep))
    broker = activemq("broker.BrokerService")()
    broker.setPersistent(False)
    broker.setUseJmx(False)
    broker.setAdvisorySupport(False)  # with advisories, the broker sometimes accepts a send to a full queue
    broker.getSystemUsage().setSendFailIfNoSpace(True)
    rationed, policies = activemq("broker.region.policy.PolicyEntry")(), activemq("broker.region.policy.PolicyMap")()
    rationed.setQueuePrefetch(1)
    policies.put(activemq("command.ActiveMQQueue")("rationed.>"), rationed)
    broker.setDestinationPolicy(policies)
    broker.addConnector("tcp://127.0.0.1:0")
    broker.addConnector("amqp://127.0.0.1:0?transport.transformer=jms")
    broker.start()
    yield broker
    broker.stop()


@pytest.fixture
def address(broker):
    return f"127.0.0.1:{broker.getTransportConnectors()[0].getConnectUri().getPort()}"


@pytest.fixture
def url(address):
    return f"openwire://{address}?classpath={JARS}"


@pytest.fixture
def name():
    return f"q{uuid.uuid4().hex}"


def queue_on(broker, name):
    return broker.getDestination(activemq("command.ActiveMQQueue")(name))


def test_classic_is_recognised_as_a_broker_that_purges_no_queue(address):
    with activemq("ActiveMQConnectionFactory")(f"tcp://{address}").createConnection() as connection:
        session = connection.createSession(True, 0)
        assert OpenWireProfile().source_status(session, None, None, connection, None).needs_consumers is False


@pytest.mark.parametrize("size", [16, FULL_PREFETCH.messages])
def test_ordered_close_fetches_the_backlog_although_the_policy_sets_a_prefetch(url, address, name, size):
    profile, factory = OpenWireProfile(), activemq("ActiveMQConnectionFactory")(f"tcp://{address}")
    profile.enable_prefetch(factory, FULL_PREFETCH._replace(messages=size))
    with connect(url) as sender:
        sender.create_session().create_producer(f"rationed.{name}", persistent=False).send_many(["450"] * 50)
    with factory.createConnection() as connection:
        connection.start()
        session = connection.createSession(True, 0)
        consumer = session.createConsumer(queue := session.createQueue(f"rationed.{name}"))
        profile.prepare_ordered_close(session, consumer, queue, FULL_PREFETCH.messages)
        wait_until(lambda: consumer.getMessageSize() == 50)


@pytest.mark.parametrize("kind", ["queue", "topic"])
@pytest.mark.parametrize("has_replied", [False, True])
@pytest.mark.parametrize("options", [{}, {"transacted": True}, {"outbox": True}], ids=str)
def test_late_reply_is_dropped(url, name, caplog, options, has_replied, kind):
    worker, calls = Worker(url, history="memory:"), []

    @worker.trigger(name, **options)
    def quote(article: str, delivery: Delivery):
        calls.append(article)
        delivery.reply("450")

    with connect(url) as connection, worker:
        session = connection.create_session()
        answers = getattr(session, f"create_temporary_{kind}")()
        if has_replied:
            with session.create_consumer(answers) as consumer:
                connection.send(name, "early", reply_to=answers)
                assert consumer.receive(TIMEOUT) is not None
        answers.delete()
        connection.send(name, "late", reply_to=answers)
        wait_until(lambda: "is dropped" in caplog.text)
        wait_until(lambda: worker.triggers[name].counters["completed"] == 1 + has_replied)
    assert calls.count("late") == 1
    assert "reconnecting" not in caplog.text


@pytest.mark.parametrize("transacted", [False, True])
@pytest.mark.parametrize("pipelines", [False, True])
def test_full_queue_fails_only_its_own_send(broker, url, name, caplog, transacted, pipelines):
    queue_on(broker, name).getMemoryUsage().setLimit(1)
    with connect(url + PIPELINED * pipelines) as connection:
        connection.send(name, "fills the queue", persistent=False)
        session = connection.create_session(AcknowledgeMode.TRANSACTED if transacted else AcknowledgeMode.AUTO)
        producer = session.create_producer(name)
        if transacted and pipelines:
            producer.send("refused at the commit")
            with pytest.raises(TransactionRolledBackError):
                session.commit()
        with pytest.raises(ResourceAllocationError):
            producer.send("refused")
        connection.send(f"{name}.other", "accepted")
        assert len(list(session.create_browser(name))) == 1
    assert "reconnecting" not in caplog.text


@pytest.mark.parametrize("transacted", [False, True])
def test_handler_waits_for_a_full_queue_that_refuses_its_send(broker, url, name, caplog, transacted):
    queue_on(broker, f"{name}.full").getMemoryUsage().setLimit(1)
    worker, calls = Worker(url, history="memory:"), []

    @worker.trigger(name, transacted=transacted)
    def book(order: str, delivery: Delivery):
        calls.append(order)
        delivery.send(f"{name}.full", order)

    with connect(url) as connection, worker:
        connection.send(f"{name}.full", "fills the queue", persistent=False)
        connection.send(name, "tea")
        wait_until(lambda: "it keeps the messages and retries" in caplog.text)
        consumer = connection.create_session().create_consumer(f"{name}.full")
        assert [consumer.receive(TIMEOUT).text for _ in range(2)] == ["fills the queue", "tea"]
    assert calls == ["tea"]


def test_send_that_a_small_queue_refuses_goes_out_in_parts(broker, url, name):
    queue_on(broker, name).getMemoryUsage().setLimit(20_000)
    lines, received = [str(number).ljust(2000) for number in range(40)], []
    with connect(url) as connection:
        connection.create_session().create_consumer(name, listener=lambda message: received.append(message.text))
        connection.create_session().create_producer(name).send_many(lines)
        wait_until(lambda: len(received) >= len(lines))
    assert received == lines


BULK = [f"order {number}" for number in range(6)]


def stored(broker, name):
    return [str(message.getText()) for message in queue_on(broker, name).browse()]


@pytest.fixture
def bulk(broker, url, name):
    """Yield a proxy, and a producer behind it that has sent enough to put `BULK` into one call."""
    with OpenWireProxy(url) as proxy, connect(proxy.url) as connection:
        producer = connection.create_session().create_producer(name)
        producer.send_many(["warm-up"] * 50)
        queue_on(broker, name).purge()
        yield proxy, producer


def test_bulk_sends_overlap_and_the_commit_waits_for_the_last_answer(broker, name, bulk):
    (proxy, producer), commands, held, has_all = bulk, [], [], threading.Event()

    def answer_late(direction, kind, data):
        if kind in (TRANSACTION, TEXT_MESSAGE):
            commands.append(kind)
            if commands.count(TEXT_MESSAGE) == len(BULK):
                has_all.set()
        elif kind == RESPONSE and TEXT_MESSAGE in commands and len(held) < len(BULK):
            held.append(has_all.wait(1))
            if len(held) == len(BULK):
                threading.Event().wait(0.1)  # a commit that did not wait would come now
                commands.append(RESPONSE)
        return data

    proxy.on_command = answer_late
    producer.send_many(BULK)
    assert all(held)
    assert commands == [TRANSACTION, *[TEXT_MESSAGE] * len(BULK), RESPONSE, TRANSACTION]
    assert stored(broker, name) == BULK


def test_bulk_send_with_reordered_answers_is_rolled_back_and_repeated(broker, name, bulk):
    (proxy, producer), answers, sends = bulk, [], []

    def swap(direction, kind, data):
        sends.extend([data] * (kind == TEXT_MESSAGE))
        if kind != RESPONSE or not sends:
            return data
        answers.append(data)
        return {2: b"", 3: data + answers[-2:][0]}.get(len(answers), data)

    proxy.on_command = swap
    producer.send_many(BULK)
    assert len(sends) > len(BULK)
    assert stored(broker, name) == BULK


@pytest.mark.parametrize("position", [0, 3, 5])
def test_refusal_in_a_bulk_send_commits_none_of_it(broker, name, bulk, position):
    def refuse(_, message):
        if message.getText() == BULK[position]:
            raise jpype.JClass("jakarta.jms.MessageFormatRuntimeException")("rejected by policy")

    interceptor = jpype.JProxy(activemq("broker.region.policy.MessageInterceptorStrategy"), dict={"process": refuse})
    queue_on(broker, name).setMessageInterceptorStrategy(interceptor)
    _, producer = bulk
    with pytest.raises(JmsClientError, match="rejected by policy") as caught:
        producer.send_many(BULK)
    assert not isinstance(caught.value, SendError)
    producer.send("later")
    assert stored(broker, name) == ["later"]


@pytest.mark.parametrize(
    ("direction", "step"),
    [*(("from the client", step) for step in range(len(BULK) + 2)), *(("from the broker", step) for step in range(len(BULK) + 1))],
)
def test_cut_in_a_bulk_send_is_in_doubt_only_at_the_commit(broker, name, bulk, direction, step):
    (proxy, producer), seen = bulk, []

    def cut(way, kind, data):
        if way != direction or kind not in (TRANSACTION, TEXT_MESSAGE, RESPONSE):
            return data
        seen.append(kind)
        return None if len(seen) == step + 1 else data

    proxy.on_command = cut
    is_at_commit = step == len(BULK) + (direction == "from the client")
    if is_at_commit:
        with pytest.raises(SendError) as caught:
            producer.send_many(BULK)
        assert len(caught.value.in_doubt) == len(BULK)
    else:
        producer.send_many(BULK)  # the messages are known to be unsent, so they go out on the next connection
    assert len(seen) > step
    assert stored(broker, name) == ([] if is_at_commit and direction == "from the client" else BULK)


def test_bulk_send_to_a_queue_that_blocks_keeps_its_order_and_holds_up_no_other(broker, url, name, bulk):
    lines, received = [str(number).ljust(2000) for number in range(60)], []
    usage = queue_on(broker, name).getMemoryUsage()
    usage.setLimit(40_000)
    broker.getSystemUsage().setSendFailIfNoSpace(False)
    try:
        with connect(url) as connection, ThreadPoolExecutor() as pool:
            producer = connection.create_session().create_producer(name)
            producer.send("first")
            sending = pool.submit(producer.send_many, lines)
            wait_until(usage.isFull)
            connection.send(f"{name}.other", "accepted")
            connection.create_session().create_consumer(name, listener=lambda message: received.append(message.text))
            sending.result(TIMEOUT)
            wait_until(lambda: len(received) > len(lines))
    finally:
        broker.getSystemUsage().setSendFailIfNoSpace(True)
    assert received == ["first", *lines]
    wait_until(lambda: usage.getUsage() == 0)


def test_message_whose_commit_was_refused_is_redelivered_in_order(broker, url, name):
    queue_on(broker, f"{name}.full").getMemoryUsage().setLimit(1)
    worker, calls = Worker(url + PIPELINED, history="memory:"), []

    @worker.trigger(name, transacted=True)
    def book(order: str, delivery: Delivery):
        calls.append(order)
        delivery.send(f"{name}.full" if len(calls) == 1 else f"{name}.out", order)

    with connect(url) as connection:
        connection.send(f"{name}.full", "fills the queue", persistent=False)
        connection.send(name, "first")
        connection.send(name, "second")
    with worker:
        wait_until(lambda: "second" in calls)
    assert calls == ["first", "first", "second"]


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_reply_over_amqp_reaches_a_java_requester(broker, url, name, kind):
    worker = Worker(f"amqp://127.0.0.1:{broker.getTransportConnectors()[1].getConnectUri().getPort()}")

    @worker.trigger(name)
    def quote(article: str, delivery: Delivery):
        delivery.reply("450")

    with connect(url) as connection, worker:
        session = connection.create_session()
        answers = getattr(session, f"create_temporary_{kind}")()
        consumer = session.create_consumer(answers)
        connection.send(name, "tea", reply_to=answers)
        assert consumer.receive(TIMEOUT).text == "450"


def test_durable_subscriber_does_not_prefetch(broker, url, name):
    with connect(url, client_id=name) as connection:
        connection.create_session().create_durable_consumer(f"topic:///{name}", "ward")
        topic = broker.getDestination(activemq("command.ActiveMQTopic")(name))
        assert [consumer.getPrefetchSize() for consumer in topic.getConsumers()] == [0]


@pytest.mark.parametrize(
    ("setting", "advice"),
    [("brokerURL=failover:(tcp://{})", "openwire://one,two"), ("prefetchPolicy.all=5", "durableTopicPrefetch=0")],
)
def test_risky_setting_is_accepted_with_one_warning(url, address, caplog, setting, advice):
    for _ in range(2):
        connect(f"{url}&set.{setting.format(address)}").close()
    assert caplog.text.count(advice) == 1


def test_commit_that_a_failover_interrupted_is_in_doubt(url, name, monkeypatch):
    def commit(_):
        raise jpype.JClass("jakarta.jms.TransactionRolledBackException")("Transaction completion in doubt due to failover.")

    monkeypatch.setattr(Slot, "commit", commit)
    with connect(url) as connection:
        with pytest.raises(SendError) as raised:
            connection.send(name, "invoice")
        assert len(raised.value.in_doubt) == 1
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        session.create_producer(name).send("invoice")
        with pytest.raises(TransactionInDoubtError):
            session.commit()


def test_destination_options_reach_the_broker(broker, url, name):
    consumers = []
    with connect(url) as connection:
        options = "vendor.consumer.exclusive=true&vendor.consumer.priority=7"
        connection.create_session().create_consumer(f"{name}?{options}", listener=print)
        wait_until(lambda: consumers.extend(queue_on(broker, name).getConsumers()) or consumers)
        consumer = consumers[0].getConsumerInfo()
        assert (consumer.isExclusive(), consumer.getPriority()) == (True, 7)


def test_prefetch_option_is_explained(url, name):
    with connect(url) as connection, pytest.raises(InvalidDestinationError, match="readAheadAllowed"):
        connection.create_session().create_consumer(f"{name}?vendor.consumer.prefetchSize=10")


@pytest.fixture
def second_broker():
    """Yield a socket that stands for the second broker of a list, and that nothing should contact."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


@pytest.mark.parametrize("protocol", ["openwire", "amqp"])
def test_standby_waits_for_the_broker_that_holds_its_subscription(broker, second_broker, url, name, protocol):
    port = broker.getTransportConnectors()[int(protocol == "amqp")].getConnectUri().getPort()
    query = f"?classpath={JARS}" * (protocol == "openwire")
    urls = [f"{protocol}://127.0.0.1:{number}{query}" for number in (port, second_broker.getsockname()[1])]
    both, prices = f"failover:({','.join(urls)})", []

    def book(price: str):
        prices.append(price)

    active, standby = Worker(both, history="memory:"), Worker(both, history="memory:")
    for worker in (active, standby):
        worker.trigger(f"topic:///{name}", subscription=name)(book)
    with connect(url) as connection, active, standby:
        active.stop()
        connection.send(f"topic:///{name}", "450")
        wait_until(lambda: prices == ["450"])
        [subscription] = broker.getDestination(activemq("command.ActiveMQTopic")(name)).getConsumers()
        subscription.getContext().getConnection().stop()
        connection.send(f"topic:///{name}", "460")
        wait_until(lambda: prices == ["450", "460"])
    assert select.select([second_broker], [], [], 0)[0] == []


def test_transaction_rolls_back_at_once_if_another_process_takes_its_subscription(broker, url, name, caplog, monkeypatch):
    worker = Worker(url, history="memory:")

    def refuse(*_):
        raise ClientIdInUseError("in use")

    @worker.trigger(f"topic:///{name}", subscription=name, transacted=True)
    def book(price: str, delivery: Delivery):
        monkeypatch.setattr(StandbyTransport, "_connect", refuse)
        [subscription] = broker.getDestination(activemq("command.ActiveMQTopic")(name)).getConsumers()
        subscription.getContext().getConnection().stop()
        delivery.send(f"{name}.out", price)

    with connect(url) as connection, worker:
        connection.send(f"topic:///{name}", "450")
        wait_until(lambda: "was rolled back" in caplog.text)
    assert "another process has taken over" in caplog.text


@pytest.fixture
def contexts(monkeypatch):
    """Return a list that collects a weak reference to the context of each new connection."""
    references, connect_context = [], JvmContext.connect
    monkeypatch.setattr(JvmContext, "connect", lambda self: (references.append(weakref.ref(self)), connect_context(self)))
    return references


@pytest.mark.parametrize("is_reported_late", [False, True])
def test_refused_second_connection_keeps_the_first(url, contexts, monkeypatch, is_reported_late):
    refusal, listeners, create_session = jpype.JClass("jakarta.jms.JMSException")("refused"), [], JvmContext.create_session

    def refuse(context, mode, connection):
        listeners.append(context.api.ExceptionListener @ connection.getExceptionListener())
        if is_reported_late:
            raise refusal
        listeners[0].onException(refusal)
        return create_session(context, mode, connection)

    with connect(url):
        context = contexts[0]()
        monkeypatch.setattr(JvmContext, "create_session", refuse)
        with pytest.raises(jpype.JException, match="refused"):
            PrefetchingSlot(context, AUTO, FULL_PREFETCH)
        monkeypatch.undo()
        listeners[0].onException(refusal)
        assert (context.is_alive(), context.dependents) == (True, set())


def test_loss_of_an_admitted_second_connection_is_noticed(broker, url, contexts):
    with connect(url):
        context = contexts[0]()
        PrefetchingSlot(context, AUTO, FULL_PREFETCH)
        broker.getTransportConnectors()[0].getConnections()[-1].stop()
        wait_until(lambda: context.failure)


def test_lost_connection_is_freed(url, contexts):
    with Proxy(url) as proxy, connect(proxy.url):
        PrefetchingSlot(contexts[0](), AUTO, FULL_PREFETCH)
        listener = contexts[0]().connection.getExceptionListener()  # a failed connection often keeps it, but not always
        proxy.cut()
        wait_until(lambda: len(contexts) > 1)

    def is_freed():
        gc.collect()
        return contexts[0]() is None

    wait_until(is_freed)
    del listener


def test_timeout_is_not_reported_as_a_session_limit(url, name, caplog, monkeypatch):
    def time_out(_):
        monkeypatch.undo()
        raise jpype.JClass("jakarta.jms.JMSException")("AMQ219014: Timed out after waiting 30000 ms for response")

    worker, done = Worker(url, history="memory:"), []

    @worker.trigger(name, concurrency=2, order_by=True)
    def book(order: str):
        done.append(order)

    monkeypatch.setattr(SessionSupply, "_fill_reserve", time_out)
    with connect(url) as connection, worker:
        connection.send(name, "tea")
        wait_until(lambda: done)
    assert ("reconnecting" in caplog.text, "refused a further session" in caplog.text) == (True, False)


@pytest.fixture
def late_listener(monkeypatch):
    """Hold back the report of a lost connection, as a busy machine does. The client closes its sessions only after that report."""
    called, released, on_exception = threading.Event(), threading.Event(), JvmContext._on_exception

    def report_late(context, error):
        called.set()
        released.wait(TIMEOUT)
        on_exception(context, error)

    monkeypatch.setattr(JvmContext, "_on_exception", report_late)
    yield called, released
    released.set()


@pytest.mark.parametrize("opens_first", [False, True])
def test_send_after_unreported_loss_does_not_fail_the_message(url, name, late_listener, opens_first):
    (called, released), both_run, runs = late_listener, threading.Barrier(2), []
    with Proxy(url) as proxy, connect(url) as connection:
        worker = Worker(proxy.url, history="memory:")

        @worker.trigger(name, concurrency=2, transacted=True)
        def book(order: str, delivery: Delivery):
            runs.append(order)
            is_first_run = runs.count(order) == 1
            producer = delivery.session.create_producer(f"{name}.out")
            if opens_first:
                producer.send("opened")
            if is_first_run:
                both_run.wait(TIMEOUT)
                proxy.cut()
                assert called.wait(TIMEOUT)
            try:
                producer.send(order)
            finally:
                if is_first_run:
                    both_run.wait(TIMEOUT)
                    released.set()

        with worker:
            for order in ("tea", "milk"):
                connection.send(name, order)
            connection.start()
            outputs = connection.create_session().create_consumer(f"{name}.out")
            expected = ["milk", "opened", "opened", "tea"] if opens_first else ["milk", "tea"]
            texts = [message.text for message in islice(iter(lambda: outputs.receive(TIMEOUT), None), len(expected))]
    assert sorted(texts) == expected
