"""A missing entry proves nothing about a redelivery that the history cannot have seen, and only about such a redelivery."""

import json
import time
from types import SimpleNamespace
from uuid import uuid4

import fakeredis
import pytest

from jmsclient import AcknowledgeMode, ConfigurationError, HistoryUnavailableError, Queue, Status, Worker, connect
from jmsclient.errors import ConnectionLostError
from jmsclient.history import RedisHistory, State, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.trigger_records import TriggerFacts, TriggerRecord, read_facts
from jmsclient.outbox.records import new_content
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.trigger.state.in_flight import predates_history
from jmsclient.worker.trigger_records import LocalNoticeBoard
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-30")
TRIGGER = "queue:///orders"
SHORT = {"history_ttl": 0.5, "lease": 0.1}


class Shop:
    def __init__(self, connection, url, history):
        self.connection, self.url, self.history, self.runs = connection, url, history, []

    def worker(self, **settings):
        worker = Worker(self.url, history=self.history)
        worker.trigger("orders", **settings)(self.book)
        return worker

    def book(self, order: str) -> None:
        self.runs.append(order)

    def redeliver(self, *orders):
        """Leave these orders on the queue as a consumer does that ends without acknowledging them."""
        with self.connection.create_session(AcknowledgeMode.CLIENT) as session:
            consumer = session.create_consumer("orders")
            for order in orders:
                self.connection.send("orders", order)
                assert consumer.receive(TIMEOUT).text == order

    def drain(self, **settings):
        """Run a worker until the queue is empty, and return the number of messages that were In Doubt."""
        with self.worker(**settings) as worker:
            wait_until(lambda: not self.connection.administration.messages("orders"))
            return worker.triggers["orders"].counters["in_doubt"]

    def kill_replica(self):
        """Leave the record of a process that never stopped."""
        record = TriggerRecord(self.history.notices, TRIGGER, wall=time.time, **SHORT)
        facts = read_facts(self.history.notices)[TRIGGER]
        record.open(facts, facts.sources or "", is_new=False)
        record.announce(facts)

    def recorded_runs(self):
        return read_facts(self.history.notices)[TRIGGER].runs

    def wait_for_downtime(self):
        wait_until(lambda: all(run.age > SHORT["history_ttl"] for run in self.recorded_runs()))


@pytest.fixture
def shop(tmp_path):
    url = f"embedded:{uuid4().hex}"
    with connect(url) as connection, open_history(f"sqlite:{tmp_path}/history.db", namespace="default") as history:
        yield Shop(connection, url, history)


def test_first_process_parks_an_older_redelivery_and_runs_the_backlog(shop):
    shop.redeliver("crashed")
    shop.connection.send("orders", "waiting")
    assert (shop.drain(), shop.runs) == (1, ["waiting"])
    assert [parked.reason for parked in shop.history.in_doubt()] == ["history_lost"]


def test_warning_does_not_advise_trust_which_would_leave_the_doubt(shop, events):
    shop.history = RedisHistory(fakeredis.FakeRedis(), namespace="default")
    shop.history.trust()
    shop.redeliver("crashed")
    shop.drain()
    (text,) = [event.text for event in events if event.name == "in_doubt"]
    assert "decide --new" in text
    assert "history trust" not in text


def test_history_in_memory_dead_letters_an_older_redelivery(shop):
    shop.history = "memory:"
    shop.redeliver("crashed")
    assert (shop.drain(), shop.runs, len(shop.connection.administration.messages("DLQ"))) == (1, [], 1)


def test_trigger_that_runs_every_doubt_reports_it(shop):
    shop.redeliver("crashed")
    assert (shop.drain(in_doubt="run"), shop.runs) == (1, ["crashed"])


def test_resolver_decides_in_order(shop):
    shop.redeliver("1", "done", "2")
    shop.connection.send("orders", "3")
    shop.drain(resolver=lambda request: Status.DUPLICATE if request.message.text == "done" else Status.NEW)
    assert shop.runs == ["1", "2", "3"]


def test_first_process_runs_a_redelivery_that_was_sent_after_its_start(shop):
    with shop.worker(enabled=False) as worker:
        pass_millisecond()
        shop.redeliver("buffered")
        worker.triggers["orders"].resume()
        wait_until(lambda: shop.runs == ["buffered"])


def pass_millisecond():
    started = time.time()
    wait_until(lambda: time.time() > started + 0.002)  # a timestamp has only milliseconds


@pytest.mark.parametrize("is_first_running", [True, False])
def test_later_process_parks_a_redelivery_from_before_the_first_start(shop, is_first_running):
    shop.redeliver("crashed")
    with shop.worker(enabled=False) as first:
        if not is_first_running:
            first.stop()
        assert (shop.drain(), shop.runs) == (1, [])


def test_later_process_parks_the_message_that_another_program_held_while_the_first_one_worked(shop):
    with shop.connection.create_session(AcknowledgeMode.CLIENT) as other_program:
        shop.connection.send("orders", "crashed")
        assert other_program.create_consumer("orders").receive(TIMEOUT).text == "crashed"
        pass_millisecond()
        shop.connection.send("orders", "waiting")
        with shop.worker():
            wait_until(lambda: shop.runs == ["waiting"])
    assert (shop.drain(), shop.runs) == (1, ["waiting"])


def test_later_process_runs_the_backlog_that_the_first_one_has_only_buffered(shop):
    """The later process has started before the first one got a message, so it must read the record again."""
    shop.connection.send("orders", "first")
    shop.connection.send("orders", "buffered", properties={"is_buffered": True})
    pass_millisecond()
    with shop.worker(enabled=False, selector="is_buffered IS NULL") as first, shop.worker(enabled=False) as later:
        first.triggers["orders"].resume()
        wait_until(lambda: shop.runs == ["first"])
        with shop.connection.create_session(AcknowledgeMode.CLIENT) as killed_buffer:
            assert killed_buffer.create_consumer("orders", selector="is_buffered").receive(TIMEOUT)
        later.triggers["orders"].resume()
        wait_until(lambda: shop.runs == ["first", "buffered"])


def test_message_that_waits_for_its_batch_counts_as_a_first_delivery(shop):
    """It has no claim yet, and the next process would doubt it after a kill."""

    def book(orders: list[str]) -> None: ...

    shop.book = book
    shop.connection.send("orders", "waiting")
    with shop.worker(batch=10, batch_wait=2 * TIMEOUT):
        wait_until(lambda: read_facts(shop.history.notices)[TRIGGER].oldest_delivery < time.time())


def test_first_delivery_is_recorded_before_its_handler_starts(shop):
    """Otherwise a kill in that handler would make the next process doubt the whole buffer."""
    shop.connection.send("orders", "first")
    pass_millisecond()
    seen = []
    worker = Worker(shop.url, history=shop.history)
    worker.trigger("orders")(lambda: seen.append(read_facts(shop.history.notices)[TRIGGER]))
    with worker:
        wait_until(lambda: seen)
    assert seen[0].oldest_delivery < seen[0].first_start


def test_later_process_doubts_a_message_without_a_timestamp_until_the_first_delivery():
    board = LocalNoticeBoard()
    first, later = (TriggerRecord(board, TRIGGER, history_ttl=100, lease=1, wall=time.time) for _ in range(2))
    first.open(TriggerFacts(), "", is_new=True)
    first.announce(TriggerFacts())
    later.open(read_facts(board)[TRIGGER], "", is_new=False)
    assert later.may_have_missed(None)
    first.note_first_delivery(None)
    later.reread_first_start()
    assert not later.may_have_missed(None)


def order_text(order: str) -> str:
    return order


def order_in_capitals(order: str) -> str:
    return order.upper()


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [(None, "body", 1), ("body", None, 1), (order_text, order_in_capitals, 1), ("body", "body", 0), (order_text, order_text, 0)],
)
def test_older_redelivery_is_doubted_after_a_change_of_id_from(shop, old, new, expected):
    shop.drain(id_from=old)
    shop.redeliver("crashed")
    assert shop.drain(id_from=new) == expected
    shop.redeliver("buffered")
    assert shop.drain(id_from=new) == 0


def test_redelivery_is_doubted_while_a_replica_has_another_id_from(shop):
    """In a rolling update, that replica can crash in a message that was sent after the new one's start."""
    shop.drain()
    shop.kill_replica()
    with shop.worker(id_from="body", enabled=False), shop.worker(id_from="body", enabled=False) as second:
        pass_millisecond()
        shop.redeliver("crashed")
        second.triggers["orders"].resume()
        wait_until(shop.history.in_doubt)
    assert shop.runs == []


def test_doubt_ends_for_new_messages_once_the_replica_with_another_id_from_has_stopped():
    board, clock = LocalNoticeBoard(), ManualClock()
    old, new = (TriggerRecord(board, TRIGGER, history_ttl=100, lease=1, wall=clock.wall, id_from=key) for key in ("", "body"))
    for record in (old, new):
        record.open(read_facts(board)[TRIGGER], "", is_new=False)
        record.announce(read_facts(board)[TRIGGER])
    clock.advance(10)
    old.close(has_started=True, has_caught_up=True)
    new.refresh(read_facts(board)[TRIGGER], is_consuming=True)
    assert (new.may_have_missed(clock.wall() - 1), new.may_have_missed(clock.wall() + 1)) == (True, False)


def test_record_of_a_release_without_id_from_is_no_change(shop):
    shop.history.notices.post("triggers.1", "earlier", json.dumps({"trigger": TRIGGER, "fact": "sources", "value": "x"}), 60)
    shop.redeliver("buffered")
    assert (shop.drain(id_from="body"), shop.runs) == (0, ["buffered"])


def test_later_process_runs_a_redelivery_without_an_entry(shop):
    shop.drain()
    shop.redeliver("buffered")
    assert (shop.drain(), shop.runs) == (0, ["buffered"])


@pytest.mark.parametrize(("has_run", "expected"), [(False, (1, [])), (True, (0, ["17"]))])
def test_start_that_fails_before_the_trigger_runs_leaves_its_record_as_it_was(shop, monkeypatch, has_run, expected):
    def lacks_table():
        raise ConfigurationError("the outbox has no table")

    if has_run:
        shop.drain()
    shop.redeliver("17")
    monkeypatch.setattr(shop.history.outbox, "prepare", lacks_table)
    with pytest.raises(ConfigurationError, match="no table"):
        shop.worker(outbox=True).start()
    assert (shop.drain(), shop.runs) == expected


def test_entries_of_an_earlier_release_stand_for_a_record(shop):
    shop.history.complete(TRIGGER, "earlier", token="a")
    shop.redeliver("buffered")
    assert (shop.drain(), shop.runs) == (0, ["buffered"])


def test_entries_of_another_trigger_prove_nothing(shop):
    shop.history.complete("other", "earlier", token="a")
    shop.redeliver("crashed")
    assert (shop.drain(), shop.runs) == (1, [])


def test_ordinary_kill_leaves_a_buffered_message_new(shop):
    shop.drain()
    shop.kill_replica()
    shop.redeliver("buffered")
    assert (shop.drain(), shop.runs) == (0, ["buffered"])


def test_clean_stop_leaves_no_run_in_the_record(shop):
    shop.drain()
    wait_until(lambda: not shop.recorded_runs())


def test_stop_without_the_broker_counts_as_a_kill(shop):
    """The broker may have missed the last acknowledgements."""
    with ScriptedBackend() as backend:
        shop.url = f"{backend.url}?reconnect=yes"
        with shop.worker() as worker:
            backend.refuse_connect(ConnectionLostError("the broker is down"))
            backend.lose_link()
            wait_until(lambda: not worker.connected)
    assert len(shop.recorded_runs()) == 1


@pytest.mark.slow
def test_kill_before_a_long_downtime_is_doubted_until_a_process_has_caught_up(shop):
    shop.drain(**SHORT)
    shop.kill_replica()
    shop.redeliver("crashed")
    shop.wait_for_downtime()
    with shop.worker(enabled=False, **SHORT):  # a replica that takes no messages changes nothing
        assert (shop.drain(**SHORT), shop.runs) == (1, [])
    shop.redeliver("buffered")
    assert (shop.drain(**SHORT), shop.runs) == (0, ["buffered"])


@pytest.mark.slow
def test_clean_stop_that_took_no_message_keeps_the_record_of_a_kill(shop):
    shop.drain()
    shop.kill_replica()
    shop.redeliver("crashed")
    shop.wait_for_downtime()
    with shop.worker(enabled=False, **SHORT):
        pass
    assert (shop.drain(**SHORT), shop.runs) == (1, [])


def test_first_process_runs_a_redelivery_that_became_due_after_its_start():
    clock = ManualClock()
    record = TriggerRecord(LocalNoticeBoard(), TRIGGER, history_ttl=100, lease=1, wall=clock.wall)
    record.open(TriggerFacts(), "", is_new=True)

    def is_doubted(delay):
        content = new_content(Queue("orders"), "17", {})
        content.timestamp, content.delivery_time = clock.wall() - 10, clock.wall() - 10 + delay
        return predates_history(record, SimpleNamespace(content=content, delivery_count=2))

    assert (is_doubted(5), is_doubted(15)) == (True, False)


@pytest.mark.slow
def test_replica_that_outlives_a_kill_prevents_the_doubt(shop):
    with shop.worker(**SHORT):
        shop.kill_replica()
        wait_until(lambda: len(shop.recorded_runs()) == 1)
    shop.redeliver("buffered")
    assert (shop.drain(**SHORT), shop.runs) == (0, ["buffered"])


@pytest.mark.rule("TR-42")
@pytest.mark.parametrize("is_renewed", [False, True])
def test_running_entry_outlives_a_downtime_because_the_redelivery_may_be_unmarked(shop, is_renewed):
    clock = ManualClock()
    shop.history, states = MemoryHistory(namespace="default", clock=clock), []

    def entry():
        return shop.history.lookup(TRIGGER, "17", source="uuid")

    def book(order: str) -> None:
        if is_renewed:
            clock.advance(0.05)
            wait_until(lambda: entry().updated < 0.01)
        clock.advance(7 * 86400)
        states.append(entry().state)

    shop.book = book
    shop.connection.send("orders", "tea", properties={"uuid": "17"})
    shop.drain(lease=0.1 if is_renewed else 300)
    assert states == [State.PROCESSING]
    clock.advance(86401)
    assert entry() is None


def refuse(*_):
    raise HistoryUnavailableError("down")


@pytest.mark.parametrize("method", ["read", "post"])
def test_entries_decide_if_the_store_refuses_notices(shop, monkeypatch, method):
    monkeypatch.setattr(shop.history.notices, method, refuse)
    shop.redeliver("crashed")
    assert shop.drain() == 1
    shop.redeliver("buffered")
    assert (shop.drain(), shop.runs) == (0, ["buffered"])


def test_record_is_read_once_the_history_is_available(shop, monkeypatch):
    shop.drain()
    shop.redeliver("buffered")
    with monkeypatch.context() as outage:
        outage.setattr(shop.history.notices, "read", refuse)
        outage.setattr(shop.history, "lookup_many", refuse)
        worker = shop.worker(enabled=False)
        worker.start()
    try:
        worker.triggers["orders"].resume()
        wait_until(lambda: shop.runs == ["buffered"])
    finally:
        worker.stop()


def test_message_without_a_timestamp_is_doubted_for_one_history_ttl():
    clock = ManualClock()
    record = TriggerRecord(LocalNoticeBoard(), TRIGGER, history_ttl=100, lease=1, wall=clock.wall)
    record.open(TriggerFacts(), "", is_new=True)
    assert record.may_have_missed(None)
    clock.advance(101)
    assert not record.may_have_missed(None)


def test_damaged_notice_is_ignored(shop):
    shop.history.notices.post("triggers.1", "damaged", "[", 60)
    shop.connection.send("orders", "17")
    assert (shop.drain(), shop.runs) == (0, ["17"])
