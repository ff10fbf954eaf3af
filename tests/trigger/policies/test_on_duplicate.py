"""`on_duplicate` answers a Duplicate, and its call never counts as a run or changes the history. TR-34."""

import asyncio
import json
import sqlite3
import threading

import pytest

from jmsclient import (
    ConfigurationError,
    Delivery,
    Message,
    Session,
    Status,
    TransientError,
    Worker,
    WorkerOptions,
    aio,
    connect,
    errors,
)
from jmsclient.exporters.journal_check import JournalCheck
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.commands import Command, Complete
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import Jms
from jmsclient.transport.contract import Verb
from tests.support.recorded import named, verbs
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///payments"
each_mode = pytest.mark.parametrize(
    "settings",
    [{}, {"transacted": True}, {"outbox": True}, {"order_by": "body.id", "concurrency": 4}, {"timeout": 30, "rate_limit": "50/s"}],
    ids=["serial", "transacted", "outbox", "keyed", "limited"],
)
expects_failure = pytest.mark.filterwarnings("ignore:on_duplicate failed")


def answer_again(delivery: Delivery):
    delivery.reply(delivery.status.value)


def service(worker=None, **settings):
    worker = worker or Worker(history="sqlite:replaced-by-the-fixture.db")
    charged = []

    @worker.trigger(Q, id_from="body.id", **{"on_duplicate": answer_again} | settings)
    def authorise(payment: dict, delivery: Delivery):
        charged.append(int(payment["id"]))
        delivery.reply("charged")

    return worker, charged


def request(id_, **headers):
    return Message({"id": id_}, reply_to="answers", **headers)


def replies_to(jms, *ids):
    for id_ in ids:
        jms.send(Q, request(id_))
    return [reply.body for reply in jms.sent("answers")]


@each_mode
def test_repeats_are_answered_and_count_only_as_duplicates(jms, events, settings):
    worker, charged = service(**settings)
    jms.run(worker)
    assert (replies_to(jms, 1, 1, 1), charged) == (["charged", "duplicate", "duplicate"], [1])
    for name, count in {"new": 1, "completed": 1, "duplicate": 2}.items():
        assert worker.triggers[Q].counters[name] == len(named(events, name)) == count


@expects_failure
@each_mode
def test_failure_is_logged_and_neither_retried_nor_stored(jms, events, settings):
    def failing(delivery: Delivery):
        delivery.reply("dropped")
        raise TransientError("down")

    worker, _ = service(on_duplicate=failing, retry=3, suspend_after=1, **settings)
    jms.run(worker)
    assert replies_to(jms, 1, 1, 2) == ["charged", "charged"]
    assert [event.fields["error_type"] for event in named(events, "on_duplicate_failed")] == ["TransientError"]
    assert jms.dead_letters == jms.in_doubt == jms.messages(Q) == []


@pytest.mark.slow
@each_mode
def test_crash_at_any_step_charges_once_and_answers_both_requests(jms, settings):
    def check(scenario):
        assert ({reply.correlation_id for reply in scenario.sent("answers")}, charged) == ({"a", "b"}, [1])

    worker, charged = service(resolver=lambda _: Status.DUPLICATE if charged else Status.NEW, **settings)
    jms.crash_everywhere(worker, [(Q, request(1, correlation_id=id_)) for id_ in "ab"], prepare=charged.clear, check=check)


def test_answer_leaves_a_dead_letter_requeueable_and_ends_no_streak_of_failures(jms):
    worker, _ = service(suspend_after=2)
    jms.run(worker)
    assert replies_to(jms, "bad", "bad") == ["duplicate"]
    jms.send(Q, jms.dead_letters[0])
    assert replies_to(jms, "bad") == ["duplicate"] * 2
    jms.send(Q, request("worse"))
    assert (len(jms.dead_letters), worker.triggers[Q].state) == (3, "suspended")


def test_delivery_limit_ends_the_calls_that_roll_back(jms):
    def rolling_back(delivery: Delivery, session: Session):
        counts.append(delivery.delivery_count)
        session.rollback()

    counts = []
    jms.run(service(on_duplicate=rolling_back, transacted=True, max_deliveries=3)[0])
    assert (replies_to(jms, 1, 1), counts, jms.dead_letters) == (["charged"], [1, 2, 3], [])


@pytest.mark.parametrize("outbox", [False, True])
def test_function_reads_in_the_historys_transaction(jms, tmp_path, outbox):
    def look_up(delivery: Delivery, transaction: HistoryTransaction):
        delivery.reply(transaction.connection.execute("SELECT result FROM payments").fetchone()[0])

    worker = Worker()

    @worker.trigger(Q, id_from="body.id", on_duplicate=look_up, outbox=outbox)
    def authorise(transaction: HistoryTransaction):
        transaction.connection.execute("CREATE TABLE payments AS SELECT 'approved' AS result")

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db", check_same_thread=False), namespace="shop") as history:
        jms.run(worker, history=history)
        assert replies_to(jms, 1, 1) == ["approved"]
        jms.stop(worker)


def async_service(on_duplicate):
    worker = Worker(history="sqlite:replaced-by-the-fixture.db")

    @worker.trigger(Q, id_from="body.id", on_duplicate=on_duplicate)
    async def authorise(payment: dict): ...

    return worker


def test_next_worker_answers_after_a_stop_has_cancelled_the_call(jms):
    async def hanging_once(delivery: Delivery):
        if not started.is_set():
            started.set()
            await asyncio.Event().wait()
        answer_again(delivery)

    worker, started = async_service(hanging_once), threading.Event()
    jms.run(worker)
    for _ in range(2):
        jms.send(Q, request(1))
    assert started.wait(TIMEOUT)
    worker.stop(0)
    jms.run(worker)
    assert (replies_to(jms), jms.in_doubt) == (["duplicate"], [])


@expects_failure
def test_call_that_cancels_itself_has_failed(jms, events):
    async def cancelled():
        raise asyncio.CancelledError

    jms.run(async_service(cancelled))
    assert (replies_to(jms, 1, 1), len(named(events, "duplicate")), len(named(events, "on_duplicate_failed"))) == ([], 1, 1)


def test_resolvers_duplicate_is_recorded_before_the_call_and_passes_the_audit(backend, tmp_path):
    def look_up():
        outcomes.append(history.lookup(Q, "1", source="key").outcome)

    history, outcomes, journal = MemoryHistory(), [], tmp_path / "journal"
    history.claim(Q, "1", source="key", lease=0.0)
    worker = Worker(backend.url, history=history, options=WorkerOptions(journal=journal))
    with service(worker, on_duplicate=look_up, resolver=lambda _: Status.DUPLICATE)[0]:
        backend.deliver(Q, [request(id_) for id_ in (1, 2, 2)])
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT] * 3)
        assert [worker.triggers[Q].counters[name] for name in ("completed", "duplicate")] == [1, 2]
    assert outcomes == ["resolver: duplicate"] * 2
    audit = JournalCheck()
    assert audit.read(journal.read_text().splitlines())
    crashed_run = {"run": "killed", "time": 1, "event": "new", "trigger": Q, "id": "1", "claimed": True}
    assert audit.read([json.dumps(crashed_run)])
    report = audit.report()
    assert (report.findings, report.unfinished) == ([], 0)


@pytest.mark.slow
def test_call_during_an_outage_is_not_recorded_afterwards(backend, events, switchable):
    history = switchable(MemoryHistory())
    worker, _ = service(Worker(backend.url, history=history), resolver=lambda _: Status.DUPLICATE, history_unavailable="resolver")
    with worker:
        history.failing_command = Command
        backend.deliver(Q, request(1))
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
        history.failing_command = None
        wait_until(lambda: any("available again" in event.text for event in events))
    assert ([reply.body() for reply in backend.waiting("answers")], history.lookup(Q, "1", source="key")) == (["duplicate"], None)


def history_after_first_request():
    history = MemoryHistory()
    history.exchange([Complete(trigger=Q, id="1", source="key", token="first")])
    return history


def test_stop_returns_a_duplicate_whose_reply_is_unsent(backend, events):
    worker, _ = service(Worker(backend.url, history=history_after_first_request()))
    backend.refuse_sends(errors.DestinationPausedError("paused"))
    with worker:
        backend.deliver(Q, request(1))
        wait_until(lambda: named(events, "send_delayed"))
        worker.stop(0)
    assert (len(backend.waiting(Q)), named(events, "on_duplicate_failed")) == (1, [])


def test_duplicate_is_answered_after_the_broker_has_rolled_back(backend, events):
    def refused_once(delivery: Delivery):
        backend.refuse_commits(errors.TransactionRolledBackError("failover") if delivery.delivery_count == 1 else None)
        answer_again(delivery)

    with service(Worker(backend.url, history=history_after_first_request()), on_duplicate=refused_once, transacted=True)[0]:
        backend.deliver(Q, request(1))
        wait_until(lambda: backend.waiting("answers"))
    assert (len(named(events, "commit_rolled_back")), named(events, "on_duplicate_failed")) == (1, [])


def test_reply_that_the_outbox_cannot_store_leaves_no_dead_letter(backend, events, monkeypatch):
    def refusing(commands):
        if any(command.source == "outbox" for command in commands):
            raise errors.HistoryDataError("too large")
        return exchange(commands)

    history = history_after_first_request()
    exchange = history.exchange
    monkeypatch.setattr(history, "exchange", refusing)
    with service(Worker(backend.url, history=history), outbox=True, error_destination="DLQ")[0]:
        backend.deliver(Q, request(1))
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert (len(named(events, "on_duplicate_failed")), backend.waiting("DLQ")) == (1, [])


def read_ahead_service(backend, history, ids, may_return, **settings):
    """Send non-persistent requests, and return a worker whose handler waits for `may_return`."""
    worker = Worker(backend.url, history=history)
    settings |= {"id_from": "body.id", "on_duplicate": answer_again, "non_persistent": "read_ahead"}

    @worker.trigger(f"{Q}?readAheadAllowed=YES", **settings)
    def authorise(delivery: Delivery):
        wait_until(may_return)
        delivery.reply("charged")

    with connect(backend.url) as connection:
        for id_ in ids:
            connection.send(Q, request(id_), persistent=False)
    return worker


def test_stop_answers_read_ahead_repeats_that_wait_for_the_first_run(backend, events):
    def is_stopping():
        return backend.demand(Q) == 0

    worker = read_ahead_service(backend, "memory:", (1, 1, 1), is_stopping, concurrency=4)
    with worker:
        wait_until(lambda: len(named(events, "in_progress")) >= 2)
    assert [reply.body() for reply in backend.waiting("answers")] == ["charged", "duplicate", "duplicate"]


@pytest.mark.slow
def test_disable_stores_no_duplicate_that_was_read_ahead(backend, events):
    disabled = threading.Event()
    with read_ahead_service(backend, history_after_first_request(), (2, 1), disabled.is_set, error_destination="DLQ") as worker:
        wait_until(lambda: named(events, "new") and not backend.waiting(Q))
        worker.triggers[Q].disable(0)
        disabled.set()
    assert (len(named(events, "duplicate")), backend.waiting("DLQ")) == (1, [])


@pytest.mark.parametrize(("error", "report"), [(AssertionError, AssertionError), (KeyError, UserWarning)])
def test_fixture_reports_a_failing_function(error, report):
    def failing():
        raise error("no result")

    def play():
        with Jms() as jms:
            jms.run(service(on_duplicate=failing)[0])
            replies_to(jms, 1, 1)

    with pytest.raises(report, match="no result"):
        play()


def test_settings_file_names_the_function(backend, tmp_path, monkeypatch):
    (file := tmp_path / "jmsclient.toml").write_text(f'[triggers.payments]\non_duplicate = "{__name__}:answer_again"')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, id_from="body.id")(lambda: None)
    with worker:
        backend.deliver(Q, [request(1), request(1)])
        wait_until(lambda: [reply.body() for reply in backend.waiting("answers")] == ["duplicate"])


def plain(): ...
async def asynchronous(): ...
def in_transaction(transaction: HistoryTransaction): ...
async def with_session(session: aio.Session): ...


@pytest.mark.parametrize(
    ("handler", "source", "settings", "problem"),
    [
        (plain, Q, {"history": None}, "needs a history"),
        (plain, Q, {"batch": 5}, "batch or a join"),
        (plain, [Q, "refunds"], {"kind": "or", "activation": "id"}, "batch or a join"),
        (plain, f"{Q}?offset=first", {}, "stream"),
        (plain, Q, {"on_duplicate": "service:repeat"}, "expected a function"),
        (plain, Q, {"on_duplicate": lambda payment: None}, "not annotated"),
        (plain, Q, {"on_duplicate": asynchronous}, "both"),
        (asynchronous, Q, {}, "both"),
        (plain, Q, {"on_duplicate": in_transaction}, "only if the handler takes one"),
        (asynchronous, Q, {"on_duplicate": with_session, "transacted": True}, "same kind"),
    ],
)
def test_unsuitable_trigger_is_refused_at_the_start(backend, handler, source, settings, problem):
    worker = Worker(backend.url, history="memory:")
    (worker.join if isinstance(source, list) else worker.trigger)(source, **{"on_duplicate": plain} | settings)(handler)
    with pytest.raises(ConfigurationError, match=f"on_duplicate= .*{problem}"):
        worker.start()
