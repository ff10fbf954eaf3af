"""Tests that a consumer's failure does not affect other consumers, and that a worker keeps running at a session limit."""

import re
import shlex
import struct
import threading
import time

import jpype
import pytest

from jmsclient import AcknowledgeMode, Delivery, Worker, events
from jmsclient.cli.main import main
from jmsclient.jms.sending import shared_sessions
from jmsclient.trigger import lane_pool
from jmsclient.trigger.execution import threads
from jmsclient_jvm import executor, session_supply
from jmsclient_jvm.profiles.ibm_mq_reasons import REASONS, reason_error, reason_summary
from jmsclient_jvm.receivers import slot_pool
from jmsclient_jvm.receivers.base import may_have_taken_message
from tests.jvm.ibm_mq.fixtures import URL, put, take_texts
from tests.support.waiting import wait_until


@pytest.fixture
def event_names():
    """Yield a list that collects the names of emitted events."""
    names = []
    unsubscribe = events.subscribe(lambda event: names.append(event.name))
    yield names
    unsubscribe()


def recording_worker(*queues, **options):
    """Return a worker, and a list in which it records each message's text and delivery count."""
    worker, seen = Worker(URL, history="memory:"), []
    for queue in queues:

        @worker.trigger(queue, name=queue, **options)
        def record(text: str, delivery: Delivery):
            seen.append((text, delivery.message.delivery_count))

    return worker, seen


def disable_get(manager):
    manager.getDisabled.add("BROKEN")
    return manager.getDisabled.clear


def put_oversized(manager):
    manager.maxLength.set(1000)
    put("BROKEN", "x" * 2000)
    return lambda: manager.get("BROKEN")


def put_unparsable(manager):
    manager.putUnparsable("BROKEN")
    return lambda: wait_until(lambda: manager.get("BROKEN"))


@pytest.mark.parametrize("break_queue", [disable_get, put_oversized, put_unparsable])
def test_broken_queue_suspends_only_its_trigger_until_repaired(manager, event_names, break_queue):
    worker, seen = recording_worker("BROKEN", "HEALTHY")
    with worker:
        connects = manager.connects.get()
        repair = break_queue(manager)
        wait_until(lambda: "receive_failed" in event_names)
        put("HEALTHY", "meanwhile")
        wait_until(lambda: seen)
        repair()
        put("BROKEN", "afterwards")
        wait_until(lambda: len(seen) == 2 and "receive_resumed" in event_names)
    assert seen == [("meanwhile", 1), ("afterwards", 1)]
    assert (manager.connects.get(), event_names.count("receive_failed")) == (connects, 1)


@pytest.mark.parametrize(
    ("flag", "options"),
    [
        ("YES", {}),
        ("YES", {"concurrency": 4}),
        ("YES", {"batch": 50}),
        ("NO", {"concurrency": 4}),
        ("NO", {"batch": 50}),
        ("NO", {"batch": 50, "transacted": True}),
    ],
    ids=str,
)
def test_oversized_message_does_not_roll_back_earlier_ones(manager, event_names, flag, options):
    worker, seen = Worker(URL), []

    def show(price: str):
        seen.append(int(price))

    def show_all(prices: list[str]):
        seen.extend(map(int, prices))

    worker.trigger(f"BROKEN?readAheadAllowed={flag}", **options)(show_all if "batch" in options else show)
    for number in range(71):
        put("BROKEN", str(number), Persistence=0)
    put_oversized(manager)
    with worker:
        wait_until(lambda: len(seen) + manager.depth("DLQ") >= 71 and "receive_failed" in event_names)
    assert (sorted(seen), manager.depth("BROKEN"), manager.depth("DLQ")) == (list(range(71)), 1, 0)


@pytest.mark.parametrize(
    ("reason", "code", "may_have_taken"),
    [(2010, "JMSWMQ2002", False), (2010, "JMSWMQ1079", True), (2010, "JMSWMQ2007", True), (2030, "JMSWMQ2002", True)],
)
def test_size_error_forces_a_rollback_unless_the_get_was_refused(manager, reason, code, may_have_taken):
    exception = jpype.JClass("javax.jms.JMSException")(f"{code}: failed")
    exception.setLinkedException(jpype.JClass("com.ibm.mq.MQException")(2, reason, "test"))
    assert may_have_taken_message(reason_error(exception, reason_summary(exception))) is may_have_taken


def test_refused_socket_of_an_extra_session_keeps_the_connection(manager, event_names, monkeypatch):
    monkeypatch.setitem(REASONS, 2537, REASONS[2538])  # the double's limit now looks like an unreachable listener
    worker, seen = Worker(URL), []
    manager.maxSessions.set(manager.openSessions.get() + 6)
    connects = manager.connects.get() + 1

    @worker.trigger("ORDERS", concurrency=16)
    def book(order: str):
        wait_until(lambda: "session_limit" in event_names or manager.connects.get() > connects)
        seen.append(order)

    for number in range(20):
        put("ORDERS", str(number))
    with worker:
        wait_until(lambda: len(seen) + manager.depth("DLQ") >= 20)
    assert (len(seen), manager.connects.get()) == (20, connects)


def test_failed_commit_repeats_no_handler_and_keeps_the_connection(manager, session, event_names):
    worker, seen = Worker(URL, history="memory:"), []

    @worker.trigger("ORDERS")
    def book(order: str):
        seen.append(order)
        manager.failingCommits.set(order == "1")

    with worker:
        connects = manager.connects.get()
        session.create_producer("ORDERS").send("1", properties={"uuid": "1"})
        wait_until(lambda: "settlement_failed" in event_names)
        put("ORDERS", "2")
        wait_until(lambda: "2" in seen)
    assert (seen, manager.depth("ORDERS"), manager.depth("DLQ"), manager.connects.get()) == (["1", "2"], 0, 0, connects)


@pytest.mark.parametrize("transacted", [False, True])
def test_handlers_send_without_backout_at_session_limit(manager, event_names, transacted):
    worker, counts = Worker(URL), []
    manager.maxSessions.set(manager.openSessions.get() + 6)

    @worker.trigger("ORDERS", concurrency=16, transacted=transacted)
    def book(order: str, delivery: Delivery):
        wait_until(lambda: "session_limit" in event_names)
        counts.append(delivery.message.delivery_count)
        if order == "0":
            raise ValueError(order)
        delivery.send("BOOKED", order)

    for number in range(40):
        put("ORDERS", str(number))
    with worker:
        wait_until(lambda: (manager.depth("BOOKED"), manager.depth("DLQ")) == (39, 1))
    assert (counts, event_names.count("session_limit")) == ([1] * 40, 1)


@pytest.mark.parametrize("transacted", [False, True])
def test_idle_trigger_yields_sessions_to_busy_trigger_at_limit(manager, monkeypatch, transacted):
    for module in (slot_pool, lane_pool):
        monkeypatch.setattr(module, "IDLE_TIMEOUT", 600)
    worker, barrier = Worker(URL), threading.Barrier(7)
    manager.maxSessions.set(manager.openSessions.get() + 10)
    for queue in "AB":

        @worker.trigger(queue, name=queue, concurrency=6, transacted=transacted)
        def book(order: str):
            barrier.wait(30)

    with worker:
        for queue in "AB":
            for _ in range(6):
                put(queue, "order")
            barrier.wait(30)


def test_new_consumer_leaves_sending_session_for_handlers_at_limit(manager, event_names, monkeypatch):
    monkeypatch.setattr(session_supply, "WAIT_TIMEOUT", 50)
    worker, refused, free_capacity = Worker(URL), threading.Event(), session_supply.SessionSupply._free_capacity
    monkeypatch.setattr(
        session_supply.SessionSupply, "_free_capacity", lambda *arguments: (free_capacity(*arguments), refused.set())[0]
    )
    manager.maxSessions.set(manager.openSessions.get() + 5)

    @worker.trigger("LATE", name="late")
    def ignore(order: str): ...

    @worker.trigger("ORDERS", concurrency=8)
    def book(order: str, delivery: Delivery):
        assert refused.wait(30)
        time.sleep(0.3)  # lets the new consumer request a session again before the handler does
        delivery.send("BOOKED", order)

    with worker:
        worker.triggers["late"].disable()
        for number in range(8):
            put("ORDERS", str(number))
        wait_until(lambda: "session_limit" in event_names)
        worker.triggers["late"].enable()
        wait_until(lambda: manager.depth("BOOKED") == 8)


def test_unused_sending_session_is_closed_at_session_limit(manager, monkeypatch, connection):
    monkeypatch.setattr(executor, "IDLE_TIMEOUT", 600)
    manager.maxSessions.set(manager.openSessions.get() + 2)
    producers = [connection.create_session().create_producer("Q") for _ in range(2)]
    consumer = connection.create_session().create_consumer("Q")
    for producer in producers:
        producer.send("order")
        assert consumer.receive(30).text == "order"


@pytest.fixture
def short_idle_timeouts(monkeypatch):
    for module in (slot_pool, executor, lane_pool, threads, shared_sessions):
        monkeypatch.setattr(module, "IDLE_TIMEOUT", 0.2)


@pytest.mark.parametrize("transacted", [False, True])
@pytest.mark.usefixtures("short_idle_timeouts")
def test_sessions_and_threads_are_released_after_each_burst(manager, transacted):
    worker, barrier, queues = Worker(URL), threading.Barrier(32), [f"Q{number}" for number in range(10)]
    sessions, threads_before = manager.openSessions.get(), threading.active_count()
    for queue in queues:

        @worker.trigger(queue, name=queue, concurrency=32, transacted=transacted)
        def book(order: str, delivery: Delivery):
            if order == "slow":
                barrier.wait(30)
            delivery.send("BOOKED", order)

    def is_at_rest():
        return manager.openSessions.get() == sessions + len(queues) and threading.active_count() - threads_before < 40

    with worker:
        assert threading.active_count() - threads_before < 40
        for burst in (1, 2):
            for queue in ["Q0"] * 32 + queues[1:]:
                put(queue, "slow" if queue == "Q0" else "quick")
            wait_until(lambda burst=burst: manager.depth("BOOKED") == 41 * burst)
            wait_until(is_at_rest)
    assert manager.depth("DLQ") == 0


@pytest.mark.usefixtures("short_idle_timeouts")
def test_idle_producer_releases_its_session_but_not_an_open_transaction(manager, connection):
    before, transaction = manager.openSessions.get(), connection.create_session(AcknowledgeMode.TRANSACTED)
    transaction.create_producer("COMMITTED").send("1")
    producer = connection.create_session().create_producer("PLAIN")
    for text in "12":
        producer.send(text)
        wait_until(lambda: manager.openSessions.get() == before + 1)
    transaction.commit()
    wait_until(lambda: manager.openSessions.get() == before)
    producer.close()
    assert (manager.depth("COMMITTED"), manager.depth("PLAIN")) == (1, 2)


def with_header(*folders):
    """Return an MQRFH2 header with these folders, followed by a JSON body."""
    padded = [folder.encode() + b" " * (-len(folder) % 4) for folder in folders]
    data = b"".join(struct.pack(">i", len(folder)) + folder for folder in padded)
    return b"RFH " + struct.pack(">4i8s2i", 2, 36 + len(data), 273, 1208, b"MQSTR   ", 0, 1208) + data + b"{}"


UNPARSABLE = {
    "map": with_header("<mcd><Msd>jms_map</Msd></mcd>"),
    "stream": with_header("<mcd><Msd>jms_stream</Msd></mcd>"),
    "ampersand": with_header("<mcd><Msd>jms_text</Msd></mcd>", "<usr><a>x & y</a></usr>"),
    "no header": b"a text that is long enough to be mistaken for a header",
    "short": b"hi",
}


@pytest.mark.parametrize("kind", ["ampersand", "no header", "short"])
def test_log_names_another_tool_for_an_unparsable_header(manager, caplog, kind):
    worker, _ = recording_worker("BROKEN")
    put("BROKEN", UNPARSABLE[kind], Format="MQHRF2  ", Encoding=273)
    with worker:
        wait_until(lambda: "dmpmqmsg" in caplog.text)
    assert (manager.depth("BROKEN"), "resumes by itself" in caplog.text) == (1, False)


@pytest.mark.parametrize("kind", ["map", "stream"])
def test_logged_commands_show_and_remove_an_unparsable_message(manager, caplog, capfd, kind):
    worker, seen = recording_worker("BROKEN")
    put("BROKEN", UNPARSABLE[kind], Format="MQHRF2  ", Encoding=273)
    put("BROKEN", "good")
    with worker:
        wait_until(lambda: "cannot parse" in caplog.text)
    assert (seen, "resumes by itself" in caplog.text) == ([], False)
    commands = re.findall(r"jmsclient ((?:browse|receive) .*? --count 1)", caplog.text)
    for command, left in zip(commands, (2, 1), strict=True):
        assert main([*shlex.split(command), "--url", URL]) == 0
        assert (len(capfd.readouterr().out.splitlines()), manager.depth("BROKEN")) == (1, left)
    assert take_texts("BROKEN") == ["good"]


def test_other_failed_receives_advise_no_removal(manager, caplog):
    worker, _ = recording_worker("BROKEN")
    disable_get(manager)
    with worker:
        wait_until(lambda: "resumes by itself" in caplog.text)
    assert "messageBody" not in caplog.text


def test_at_most_once_deletes_no_unparsable_message_and_delivers_those_before_it(manager, session, caplog):
    for text in "ab":
        put("BROKEN", text)
    put("BROKEN", UNPARSABLE["map"], Format="MQHRF2  ", Encoding=273)
    with session.create_consumer("BROKEN", at_most_once=True, prefetch=10) as consumer:
        assert [consumer.receive(30).text for _ in "ab"] == ["a", "b"]
        assert consumer.receive(0.2) is None
    assert (manager.depth("BROKEN"), "cannot parse" in caplog.text) == (1, True)
