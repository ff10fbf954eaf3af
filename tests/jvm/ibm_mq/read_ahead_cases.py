"""IBM's own read ahead, which `persistence=NON` turns on, on the IBM MQ double. Its counters show that its buffer is used."""

import time
from concurrent.futures import ThreadPoolExecutor

import jpype
import pytest

from jmsclient import ConsumerOptions, connect, events
from jmsclient_jvm.context import JvmContext
from tests.jvm.ibm_mq.feed import CLIENT_BUFFER, PRICES, WINDOW, Reader, put_prices, source
from tests.jvm.ibm_mq.fixtures import QUICK_URL, put, take_texts
from tests.jvm.ibm_mq.scenes import play_through_client_buffer
from tests.support.waiting import TIMEOUT, wait_until

TRIGGER_KINDS = {"serial": {}, "concurrent": {"concurrency": 3}, "batch": {"batch": 3}}
SCENES = (
    "deliver_all_empties_the_read_ahead_buffer",
    "deliver_current_discards_the_read_ahead_buffer",
    "trigger_reads_ahead_in_order",
    "stop_accounts_for_the_buffer_of_ibms_client",
    *(f"{kind}_trigger_stops_under_deliver_{policy}" for kind in TRIGGER_KINDS for policy in ("all", "current")),
)
each_policy = pytest.mark.parametrize("policy", ["DELIVER_ALL", "DELIVER_CURRENT"])


@pytest.fixture
def connection(manager):
    with connect(QUICK_URL) as connection:
        yield connection


@pytest.fixture
def discarded():
    """Yield the prices that events report as discarded."""
    prices = []

    def record(event):
        if event.name == "discarded":
            prices.extend(bytes.fromhex(each.removeprefix("ID:")).decode().strip() for each in event.fields["message_ids"])

    unsubscribe = events.subscribe(record)
    yield prices
    unsubscribe()


def wait_for_trigger(reader, worker):
    reader.wait_for_full_buffers(lambda: worker.triggers["prices"].buffer["fetched"])


@pytest.mark.usefixtures("manager")
@pytest.mark.parametrize("name", SCENES)
def test_acceptance_scene_passes_through_the_clients_buffer(tmp_path, name):
    play_through_client_buffer(name, tmp_path)


@pytest.mark.rule("RA-16")
@each_policy
@pytest.mark.parametrize("kind", TRIGGER_KINDS)
def test_stop_runs_or_reports_every_message_of_the_clients_buffer(client_buffer, discarded, kind, policy):
    put_prices()
    reader = Reader()
    with reader.worker(policy, **TRIGGER_KINDS[kind]) as worker:
        wait_for_trigger(reader, worker)
        worker.request_stop()
        reader.proceed.set()
        (report,) = worker.stop().triggers
    assert sorted(reader.seen + discarded) + take_texts("PRICES") == PRICES
    assert (report.discarded, client_buffer.discarded.get()) == (len(discarded), 0)
    if policy == "DELIVER_ALL":
        assert (len(reader.seen) > CLIENT_BUFFER, discarded) == (True, [])
    else:
        assert len(reader.seen) <= 3
    assert kind == "concurrent" or reader.seen == sorted(reader.seen)


@pytest.mark.rule("RA-16")
def test_delayed_close_takes_no_further_messages_from_the_queue(session, client_buffer, monkeypatch):
    def close_late(context, consumer, original=JvmContext.close_consumer):
        time.sleep(1)  # stands for a wait for the GIL or a processor
        original(context, consumer)

    put_prices()
    consumer = session.create_consumer(source("DELIVER_CURRENT"), options=ConsumerOptions(read_ahead_messages=WINDOW))
    assert consumer.receive(TIMEOUT).text == PRICES[0]
    monkeypatch.setattr(JvmContext, "close_consumer", close_late)
    assert consumer.close().discarded == CLIENT_BUFFER
    assert take_texts("PRICES") == PRICES[1 + CLIENT_BUFFER :]


@pytest.mark.rule("RA-16")
@each_policy
@pytest.mark.parametrize("closed", ["consumer", "session", "connection"])
def test_close_delivers_or_reports_every_message_of_the_clients_buffer(connection, client_buffer, discarded, closed, policy):
    put_prices()
    reader, session = Reader(), connection.create_session()
    consumer = reader.consumer(session, policy)
    reader.wait_for_full_buffers(lambda: consumer.read_ahead.fetched)
    with ThreadPoolExecutor() as threads:
        closing = threads.submit({"consumer": consumer, "session": session, "connection": connection}[closed].close)
        try:
            wait_until(lambda: client_buffer.delivered.get() + client_buffer.discarded.get() >= CLIENT_BUFFER)
        finally:
            reader.proceed.set()
        closing.result()
    assert reader.seen + discarded + take_texts("PRICES") == PRICES
    assert (discarded == []) if policy == "DELIVER_ALL" else (reader.seen == PRICES[:1])


@each_policy
def test_suspension_loses_nothing_of_the_clients_buffer(client_buffer, policy):
    put_prices()
    reader = Reader()
    with reader.worker(policy) as worker:
        wait_for_trigger(reader, worker)
        worker.triggers["prices"].suspend()
        wait_until(lambda: not client_buffer.held.get())
        reader.proceed.set()
        worker.triggers["prices"].resume()
        wait_until(lambda: PRICES[-1] in reader.seen)
    assert reader.seen == PRICES


@each_policy
@pytest.mark.parametrize("timeout", [0, TIMEOUT])
def test_receive_gets_every_message_in_order(session, client_buffer, policy, timeout):
    put_prices()
    consumer, seen = session.create_consumer(source(policy), options=ConsumerOptions(read_ahead_messages=WINDOW)), []

    def receive_all():
        while PRICES[-1] not in seen and (message := consumer.receive(timeout)) is not None:
            seen.append(message.text)
        return PRICES[-1] in seen

    wait_until(receive_all)
    assert seen == PRICES
    assert client_buffer.delivered.get() > CLIENT_BUFFER


@each_policy
def test_quiesce_lets_a_consumer_without_a_listener_receive_the_clients_buffer(session, client_buffer, policy):
    put_prices()
    with session.create_consumer(source(policy), options=ConsumerOptions(read_ahead_messages=WINDOW)) as consumer:
        seen = [consumer.receive(TIMEOUT).text]
        wait_until(lambda: consumer.read_ahead.fetched >= WINDOW and client_buffer.held.get())
        consumer.quiesce()
        seen += [message.text for message in iter(lambda: consumer.receive(0), None)]
    assert seen + take_texts("PRICES") == PRICES
    assert len(seen) > CLIENT_BUFFER


def assert_only_the_client_lost_prices(seen, in_client):
    """Check that the prices ran in order, except those in the client's buffer and in its call of the listener."""
    lost = [price for price in PRICES if price not in seen]
    assert seen == sorted(set(seen))
    assert WINDOW < in_client <= len(lost) <= in_client + 1
    assert lost == PRICES[int(lost[0]) : int(lost[-1]) + 1]


@each_policy
def test_trigger_runs_its_own_buffer_and_goes_on_after_a_cut(manager, client_buffer, policy):
    put_prices()
    reader = Reader()
    with reader.worker(policy) as worker:
        wait_for_trigger(reader, worker)
        manager.breakConnections()
        reader.proceed.set()
        wait_until(lambda: PRICES[-1] in reader.seen)
    assert_only_the_client_lost_prices(reader.seen, client_buffer.discarded.get())
    assert client_buffer.delivered.get() > 2 * CLIENT_BUFFER


@each_policy
def test_listener_gets_its_own_buffer_and_goes_on_after_a_cut(manager, session, client_buffer, policy):
    put_prices()
    reader = Reader()
    with reader.consumer(session, policy) as consumer:
        reader.wait_for_full_buffers(lambda: consumer.read_ahead.fetched)
        manager.breakConnections()
        reader.proceed.set()
        wait_until(lambda: PRICES[-1] in reader.seen)
    assert_only_the_client_lost_prices(reader.seen, client_buffer.discarded.get())
    assert client_buffer.delivered.get() > 2 * CLIENT_BUFFER


def test_listening_trigger_resumes_after_get_was_disabled(manager, client_buffer, caplog):
    reader = Reader()
    reader.proceed.set()
    manager.getDisabled.add("PRICES")
    put_prices()
    with reader.worker():
        connects = manager.connects.get()
        wait_until(lambda: "MQRC_GET_INHIBITED" in caplog.text)
        manager.getDisabled.clear()
        wait_until(lambda: PRICES[-1] in reader.seen)
    assert (reader.seen, manager.connects.get()) == (PRICES, connects)
    assert client_buffer.delivered.get() > CLIENT_BUFFER


@pytest.mark.parametrize("reason", [2009, 2003], ids=["cut", "backed out"])
def test_at_most_once_hands_over_no_message_whose_commit_has_failed(session, reason):
    faults = jpype.JClass("Faults")
    faults.add("acknowledge", "READINGS", reason, "first")
    put("READINGS", "first")
    put("READINGS", "second")
    consumer = session.create_consumer("READINGS", at_most_once=True)
    assert wait_until(lambda: consumer.receive(0.05) or faults.count.get() > 0) is True
    faults.clear()
    assert [consumer.receive(TIMEOUT).text for _ in range(2)] == ["first", "second"]


def test_at_most_once_with_read_ahead_repeats_no_persistent_message_whose_acknowledgement_is_cut(session):
    jpype.JClass("Faults").add("acknowledge", "READINGS", 2009, "first")
    put("READINGS", "first")
    put("READINGS", "second")
    consumer = session.create_consumer("READINGS?readAheadAllowed=YES", at_most_once=True)
    assert [consumer.receive(TIMEOUT).text for _ in range(2)] == ["first", "second"]


def test_at_most_once_commits_once_per_batch_before_the_hand_over(manager, session):
    put_prices()
    commits = manager.commits.get()
    with session.create_consumer("PRICES", at_most_once=True, prefetch=len(PRICES)) as consumer:
        assert consumer.receive(TIMEOUT).text == PRICES[0]
        assert manager.commits.get() > commits
        assert [consumer.receive(TIMEOUT).text for _ in PRICES[1:]] == PRICES[1:]
    assert manager.commits.get() - commits < len(PRICES)


def test_at_most_once_takes_only_the_message_that_is_asked_for(session):
    put_prices()
    with session.create_consumer("PRICES", at_most_once=True) as consumer:
        assert consumer.receive(TIMEOUT).text == PRICES[0]
    assert take_texts("PRICES") == PRICES[1:]


@pytest.mark.rule("RA-1.3")
@pytest.mark.usefixtures("inquiries")
@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("query", ["", "&obey_defreada=yes"])
def test_defreada_fills_the_clients_buffer_only_with_consent(client_buffer, query, at_most_once):
    client_buffer.defreada.put("PRICES", jpype.JInt(1))
    put_prices()
    with connect(QUICK_URL + query) as connection:
        consumer = connection.create_session().create_consumer("PRICES?persistence=NON", at_most_once=at_most_once)
        assert [consumer.receive(TIMEOUT).text for _ in range(3)] == PRICES[:3]
    assert bool(client_buffer.delivered.get()) == bool(query)
