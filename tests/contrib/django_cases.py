"""Tests that need a configured Django. `test_django.py` runs them in a separate pytest process, with the example's settings."""

import asyncio
import io
import json
import os
import shlex
from functools import partial
from queue import SimpleQueue

import pytest
from asgiref.sync import async_to_sync
from django import db
from django.core import checks
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction
from shop.models import Invoice, Order

from jmsclient import ConfigurationError, Delivery, Middleware, TransientError, connect
from jmsclient.cli.config_checks import check_start
from jmsclient.contrib.django import DjangoHistory, DjangoWorker, outbox
from jmsclient.history import HistoryTransaction
from jmsclient.trigger.policies.in_doubt_text import instructions

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def worker():
    return DjangoWorker(discover=False)


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


def fail(error):
    raise error


def catch_integrity_error():
    with pytest.raises(db.IntegrityError):
        Order.objects.create(cents=None)


def violate_deferred_constraint():
    execute("CREATE TABLE line (id BIGINT REFERENCES shop_order (id) DEFERRABLE INITIALLY DEFERRED)")
    execute("INSERT INTO line VALUES (-1)")


# Each case is (action after the handler's first write, expected number of calls, error type of the dead letter).
FIRST_CALLS = {
    "raises": (lambda: fail(KeyError()), 1, "KeyError"),
    "is retried": (lambda: fail(TransientError()), 2, None),
    "sets rollback": (lambda: transaction.set_rollback(True), 1, "IllegalStateError"),
    "hides an error": (catch_integrity_error, 1, "IllegalStateError"),
    "uses a savepoint": (transaction.atomic(catch_integrity_error), 1, None),
    "commits": (transaction.commit, 1, "TransactionManagementError"),
    "fails at the commit": (violate_deferred_constraint, 1, "IntegrityError"),
    "fails after the commit": (lambda: transaction.on_commit(lambda: fail(TransientError())), 1, None),
}
if "PGDATABASE" in os.environ:
    FIRST_CALLS["is disconnected"] = (lambda: execute("SELECT pg_terminate_backend(pg_backend_pid())"), 2, None)
    FIRST_CALLS["deadlocks"] = (lambda: execute("DO 'BEGIN RAISE deadlock_detected; END'"), 2, None)
if connections["default"].vendor == "mysql":
    del FIRST_CALLS["fails at the commit"]  # MySQL has no deferred constraints
    FIRST_CALLS["is disconnected"] = (lambda: execute("KILL CONNECTION_ID()"), 2, None)
    FIRST_CALLS["deadlocks"] = (lambda: execute("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213"), 2, None)


def test_on_commit_callback_is_listed_with_its_line(jms, worker):
    lines = []

    def notify():
        lines.extend(line.partition(":")[0] for _, _, line in worker.triggers["in"].long_runs(0))

    @worker.trigger("in")
    def handle(cents: str, atomic: HistoryTransaction):
        transaction.on_commit(notify)

    jms.run(worker)
    jms.send("in", "5")
    assert (jms.dead_letters, lines) == ([], ["notify() at django_cases.py"])


@pytest.mark.parametrize("settings", [{}, {"outbox": True}, {"outbox": True, "non_persistent": "bypass"}], ids=str)
def test_on_commit_callback_sends_unless_transaction_rolls_back(jms, worker, settings):
    @worker.trigger("in", **settings)
    def handle(cents: str, delivery: Delivery, atomic: HistoryTransaction):
        transaction.on_commit(lambda: delivery.send("out", f"committed {cents}"))
        Order.objects.create(cents=cents)
        delivery.send("out", f"created {cents}")

    jms.run(worker)
    for cents in ("-1", "5"):
        jms.send("in", cents, persistent=False)
    assert [message.body for message in jms.sent("out")] == ["created 5", "committed 5"]
    assert len(jms.dead_letters) == 1


def test_delayed_messages_wait_in_the_outbox(jms, worker):
    @worker.trigger("in", outbox=True)
    def handle(cents: str, delivery: Delivery, atomic: HistoryTransaction):
        delivery.send("out", "from the trigger", delivery_delay=1200)
        outbox.send("out", "from the application", delivery_delay=600)

    jms.run(worker)
    jms.send("in", "5")
    assert (len(jms.sent("out")), jms.messages("out")) == (2, [])
    assert [jms.receive("out").body for _ in range(2)] == ["from the application", "from the trigger"]


def test_delayed_message_is_cancelled_with_the_transaction():
    uuid = outbox.send("out", "reminder", delivery_delay=600)
    with transaction.atomic():
        assert outbox.cancel(uuid)
        transaction.set_rollback(True)
    assert [async_to_sync(outbox.acancel)(uuid), outbox.cancel(uuid)] == [True, False]


def test_handler_cancels_a_delayed_message_in_its_transaction(jms, worker):
    uuids, results = [], []

    @worker.trigger("in", outbox=True)
    def handle(action: str, delivery: Delivery, atomic: HistoryTransaction):
        if action == "remind":
            uuids.append(delivery.send("out", "reminder", delivery_delay=600).uuid)
        else:
            results.append(delivery.cancel_delayed(uuids[0]))
        if action == "fail":
            raise ValueError

    jms.run(worker)
    for action in ("remind", "fail", "cancel", "cancel"):
        jms.send("in", action)
        jms.settled()
    assert (results, [letter.text for letter in jms.dead_letters]) == ([True, True, False], ["fail"])


@pytest.mark.parametrize(("action", "call_count", "error"), FIRST_CALLS.values(), ids=FIRST_CALLS)
def test_writes_and_sends_commit_with_the_history(jms, worker, action, call_count, error):
    calls = []

    @worker.trigger("in", retry=1, outbox=True)
    def handle(cents: str, delivery: Delivery, atomic: HistoryTransaction):
        calls.append(Order.objects.create(cents=cents))
        outbox.send("out", "from the application")
        delivery.send("out", "from the trigger")
        if len(calls) == 1:
            action()

    jms.run(worker)
    jms.send("in", "5")
    assert [message.properties["JMS_jmsclient_error_type"] for message in jms.dead_letters] == ([error] if error else [])
    assert (Order.objects.count(), len(jms.sent("out"))) == ((0, 0) if error else (1, 2))
    assert (len(calls), jms.in_doubt) == (call_count, [])


@pytest.mark.parametrize("outbox", [False, True])
def test_batch_commits_and_sends_without_its_failed_message(jms, worker, outbox):
    calls = []

    @worker.trigger("in", batch=3, batch_wait=5, outbox=outbox)
    def handle(amounts: list[str], deliveries: list[Delivery], atomic: HistoryTransaction):
        calls.append(amounts)
        for cents, delivery in zip(amounts, deliveries, strict=True):
            Order.objects.create(cents=cents)
            transaction.on_commit(partial(delivery.send, "out", cents))
            if cents == "2":
                delivery.fail(ValueError())

    for cents in "123":
        jms.send("in", cents)
    jms.run(worker)
    assert [[message.body for message in messages] for messages in (jms.sent("out"), jms.dead_letters)] == [["1", "3"], ["2"]]
    assert (calls, sorted(Order.objects.values_list("cents", flat=True))) == ([["1", "2", "3"], ["1", "3"]], [1, 3])


def test_concurrent_handlers_skip_duplicates_and_close_their_connections(jms, worker):
    used = set()

    @worker.trigger("in", concurrency=3)
    def handle(cents: str, atomic: HistoryTransaction):
        used.add(atomic.connection)
        assert not Order.objects.filter(cents=cents).exists()
        Order.objects.create(cents=cents)

    for _ in range(2):
        jms.run(worker)
        for number in range(10):
            jms.send("in", str(number), properties={"uuid": f"order-{number}"})
        assert (jms.dead_letters, Order.objects.count()) == ([], 10)
        jms.stop()
        assert {wrapper.connection for wrapper in used} == {None}


def test_stale_connection_is_replaced(jms, worker):
    @worker.trigger("in")
    def handle(cents: str):
        Order.objects.create(cents=cents)
        connection.connection.close()

    jms.run(worker)
    for _ in range(5):
        jms.send("in", "1")
    assert (jms.dead_letters, Order.objects.count()) == ([], 5)


def test_atomic_handler_needs_no_ping_to_replace_a_connection_that_the_server_has_ended(settings, monkeypatch, caplog):
    settings.JMSCLIENT = {"URL": "embedded:unpinged", "RELAY": False}
    worker, sessions, pings = DjangoWorker(discover=False), SimpleQueue(), []
    query, end = {
        "postgresql": ("SELECT pg_backend_pid()", "SELECT pg_terminate_backend({}, 30000)"),
        "mysql": ("SELECT CONNECTION_ID()", "KILL {}"),
        "sqlite": ("SELECT 1", "SELECT {}"),
    }[connection.vendor]
    is_usable = (wrapper := type(connections["default"])).is_usable
    monkeypatch.setattr(wrapper, "is_usable", lambda self: pings.append(self) or is_usable(self))

    @worker.trigger("in")
    def handle(cents: str, atomic: HistoryTransaction):
        Order.objects.create(cents=cents)
        with connection.cursor() as cursor:
            cursor.execute(query)
            transaction.on_commit(partial(sessions.put, cursor.fetchone()[0]))

    def book():
        broker.send("in", "1")
        return sessions.get(timeout=30)

    with connect("embedded:unpinged") as broker, worker:
        session = book()
        assert (book(), pings) == (session, [])
        execute(end.format(session))
        book()
    assert Order.objects.count() == 3
    assert [record.getMessage() for record in caplog.records if record.name == "jmsclient.trigger"] == []


def test_async_handlers_use_the_orm(jms, worker):
    @worker.trigger("in", concurrency=3)
    async def handle(cents: str):
        await Order.objects.acreate(cents=cents)
        await outbox.asend("out", cents)

    jms.run(worker)
    for number in "123":
        jms.send("in", number)
    assert sorted(message.body for message in jms.sent("out")) == list("123")
    assert Order.objects.count() == 3


def test_relay_crash_creates_no_duplicate_invoice(jms):
    worker = DjangoWorker()

    @worker.trigger("in")
    def handle(cents: str, atomic: HistoryTransaction):
        outbox.send("orders", {"id": 1, "cents": int(cents)})

    jms.crash_everywhere(worker, [("in", "5")], prepare=Invoice.objects.all().delete, check=lambda _: Invoice.objects.get())


def test_crash_between_two_writes_is_harmless_only_in_a_transaction(jms):
    def book(cents: str):
        if not Order.objects.exists():
            Order.objects.create(cents=cents)
            Order.objects.create(cents=cents)

    def search(handler, **arguments):
        worker = DjangoWorker(discover=False)
        worker.trigger("in", in_doubt="run")(handler)
        arguments |= {"prepare": Order.objects.all().delete, "check": lambda _: Order.objects.count() == 2}
        jms.crash_everywhere(worker, [("in", "5")], **arguments)

    if connection.vendor != "mysql":  # the fixture does not see the commits of mysqlclient
        with pytest.raises(AssertionError, match=r"^a crash after a commit"):
            search(book)
    nested = transaction.atomic(transaction.atomic(book))
    search(nested, inside=nested)


def count_waiting():
    call_command("jmsclient", "outbox", "stats", "--format=json", "--settings=shop.settings", stdout=(output := io.StringIO()))
    return sum(json.loads(line)["waiting"] for line in output.getvalue().splitlines())


def test_send_follows_savepoints_and_flush_empties_the_outbox():
    with transaction.atomic():
        outbox.send("out", "kept")
        with transaction.atomic():
            async_to_sync(outbox.asend)("out", "discarded")
            transaction.set_rollback(True)
    assert count_waiting() == 1
    call_command("flush", interactive=False)
    assert count_waiting() == 0


def test_migration_adds_the_parked_index_to_older_tables():
    call_command("migrate", "jmsclient", "0003", verbosity=0)
    if connection.vendor == "mysql":
        execute("ALTER TABLE jmsclient_entries DROP INDEX jmsclient_entries_parked, ADD INDEX jmsclient_entries_leases (state)")
    else:
        execute("DROP INDEX jmsclient_entries_parked")
    call_command("migrate", "jmsclient", verbosity=0)
    with connection.cursor() as cursor:
        assert "jmsclient_entries_parked" in connection.introspection.get_constraints(cursor, "jmsclient_entries")


def test_missing_tables_error_suggests_migrate(capsys):
    call_command("makemigrations", check=True)
    execute("DROP TABLE jmsclient_outbox")
    execute("DROP TABLE jmsclient_entries")
    with pytest.raises(ConfigurationError, match=r"manage\.py migrate"):
        outbox.send("out", "x")
    with pytest.raises(CommandError):
        count_waiting()
    assert "manage.py migrate" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        ("amqp://host", "expected a dict"),
        ({"url": "embedded:"}, "unknown key 'url'"),
        ({"RELAY": "no"}, "expected bool"),
        ({"NAMESPACE": ""}, "is empty"),
        ({"DATABASE": "other"}, "no alias 'other'"),
    ],
)
def test_system_check_explains_a_wrong_setting(settings, setting, text):
    settings.JMSCLIENT = setting
    (problem,) = checks.run_checks()
    assert text in problem.msg


@pytest.mark.parametrize("url", ["postgresql://history.example.com/shop", "sqlite:history.db"])
def test_atomic_handler_is_refused_if_the_history_is_a_url(settings, url):
    settings.JMSCLIENT = {"URL": "embedded:", "HISTORY": url}
    for attempt in (DjangoWorker.start, check_start):
        with pytest.raises(ConfigurationError, match="would be outside that transaction"):
            attempt(DjangoWorker())


def test_middleware_is_loaded_by_path(settings):
    settings.JMSCLIENT = {"MIDDLEWARE": ["jmsclient.Middleware"]}
    assert type(DjangoWorker().middleware[-1]) is Middleware
    settings.JMSCLIENT = {"MIDDLEWARE": ["shop.Missing"]}
    with pytest.raises(ConfigurationError, match="cannot import"):
        DjangoWorker()


def test_unsupported_database_engine_requires_separate_history(jms, settings, monkeypatch):
    monkeypatch.setattr(type(connections["default"]), "vendor", "oracle")
    for call in (DjangoHistory, lambda: outbox.send("out", "x")):
        with pytest.raises(ConfigurationError, match="redis://"):
            call()
    settings.JMSCLIENT = {"HISTORY": "redis://localhost"}
    assert checks.run_checks() == []
    worker = DjangoWorker(discover=False)

    @worker.trigger("in")
    def handle(cents: str):
        Order.objects.create(cents=cents)

    jms.run(worker)
    jms.send("in", "1")
    assert (jms.dead_letters, Order.objects.count()) == ([], 1)


def test_fixture_refuses_a_real_database_and_an_open_transaction(jms, monkeypatch):
    with transaction.atomic(), pytest.raises(ConfigurationError, match="transaction=True"):
        jms.run(DjangoWorker())
    monkeypatch.setitem(connection.settings_dict, "NAME", "shop")
    with pytest.raises(ConfigurationError, match="must be a test database"):
        jms.run(DjangoWorker())


def test_config_shows_the_history_alias(capsys):
    call_command("jmsclient", "config")
    assert "django:default" in capsys.readouterr().out


def test_explain_uses_the_projects_worker(capsys):
    call_command("jmsclient", "explain", "--all")
    printed = capsys.readouterr().out
    assert "History is down" in printed
    assert "ConnectionMiddleware" not in printed


def test_history_list_reads_the_projects_history(capsys):
    with DjangoHistory(namespace="listed") as history:
        history.complete("orders", "17", token="a")
    call_command("jmsclient", "history", "list", "--namespace", "listed", "--since", "1h")
    assert capsys.readouterr().out.splitlines()[1].split()[:3] == ["orders", "17", "completed"]


def test_logged_in_doubt_command_works_when_pasted(capsys):
    with DjangoHistory(namespace="other") as history:
        history.park("queue:///in", "7", source="uuid", token="t", envelope=b"", reason="abandoned")
        logged = instructions(history, "queue:///in", "7", "abandoned").split("`")[1]
        python, script, *arguments = shlex.split(logged.replace(" show ", " decide --duplicate "))
        assert (python, script) == ("python", "manage.py")
        call_command(*arguments)
        assert history.in_doubt() == []
    assert "in 7: duplicate" in capsys.readouterr().out


class ArchiveRouter:
    def db_for_write(self, model, **hints):
        return "archive" if model is Invoice else None


def test_system_check_finds_a_router_to_another_database(settings):
    settings.DATABASE_ROUTERS = [ArchiveRouter()]
    (problem,) = checks.run_checks()
    assert problem.id == "jmsclient.W002"
    assert "shop.Invoice go to database 'archive'" in problem.msg


def test_system_check_finds_deferred_sqlite_transactions(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {})
    assert [problem.id for problem in checks.run_checks()] == (["jmsclient.W003"] if connection.vendor == "sqlite" else [])


def test_burst_of_async_handlers_waits_for_connections(jms, monkeypatch):
    monkeypatch.setattr("jmsclient.contrib.django.connection_limit.MAX_CONNECTED_CALLS", 2)
    worker, started, connected, counts = DjangoWorker(discover=False), asyncio.Barrier(6), set(), []

    @worker.trigger("in", concurrency=6)
    async def handle(cents: str):
        await started.wait()
        await Order.objects.acreate(cents=cents)
        connected.add(cents)
        await asyncio.sleep(0.05)
        counts.append(len(connected))
        connected.remove(cents)

    for number in "123456":
        jms.send("in", number)
    jms.run(worker)
    assert (jms.dead_letters, Order.objects.count()) == ([], 6)
    assert max(counts) <= 2


def test_worker_without_triggers_relays_what_a_view_sent(jms, worker):
    with transaction.atomic():
        outbox.send("orders", {"id": 1})
    jms.run(worker)
    assert [message.body for message in jms.sent("orders")] == [{"id": 1}]
