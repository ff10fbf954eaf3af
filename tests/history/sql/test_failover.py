"""Tests that a PostgreSQL history detects a failover or restore that may have lost entries, without false alarms (TR-53)."""

import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from psycopg.rows import dict_row

import jmsclient
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Claim, Complete, HistoryTransaction, Replace, SqlHistory, State, open_history
from jmsclient.history.sql import failover, marks
from jmsclient.history.sql.postgresql import dialect
from jmsclient.history.sql_tables import schema
from tests.support.environment import unavailable
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.servers.postgresql_proxy import PostgresqlProxy
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real


class Site:
    """A PostgreSQL server behind a proxy. Histories connect as the unprivileged role `app`."""

    def __init__(self, stack, template):
        self.stack = stack
        self.server = self.copy(template)
        self.proxy = stack.enter_context(PostgresqlProxy(self.server.port))
        self.url = self.proxy.url.replace("test@", "app@")

    def copy(self, server, mode=""):
        copy = server.copy(mode)
        self.stack.callback(copy.stop)
        return copy

    def open(self, url=None):
        return self.stack.enter_context(open_history(url or self.url, operation_timeout=30))

    def standby(self, *, synchronous):
        standby = self.copy(self.server, "standby")
        self.server.configure("synchronous_standby_names", "*" if synchronous else "")
        wait_until(lambda: self.server.execute("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"))
        return standby

    def disconnect(self, standby):
        """Wait until the standby has caught up, then stop its replication."""
        [(position,)] = self.server.execute("SELECT pg_current_wal_flush_lsn()")
        wait_until(lambda: standby.execute(f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == [(True,)])
        standby.execute("ALTER SYSTEM SET primary_conninfo = ''")
        standby.execute("SELECT pg_reload_conf()")
        wait_until(lambda: not self.server.execute("SELECT 1 FROM pg_stat_replication"))

    def move_to(self, server):
        self.server.crash()
        if server.execute("SELECT pg_is_in_recovery()") == [(True,)]:
            server.promote()
        self.server = server
        self.proxy.switch(server.port)


@pytest.fixture(scope="module")
def template():
    """Yield a server for the tests to copy, because copying is faster than creating a server."""
    server = PostgresqlServer(postgresql_programs() or unavailable("PostgreSQL is not installed"))
    server.execute("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app")
    yield server
    server.stop()


@pytest.fixture
def site(template, monkeypatch):
    monkeypatch.setattr(failover, "CHECK_INTERVAL", 0)
    with ExitStack() as stack:
        yield Site(stack, template)


def process(history, id_="1"):
    history.complete("orders", id_, token=reconnected(history).claim("orders", id_).token)


def reconnected(history):
    def responds():
        try:
            return history.decided("orders") == []
        except HistoryUnavailableError:
            return False

    wait_until(responds)
    return history


def is_cautious(history):
    """Return whether a redelivered message without an entry is refused."""
    [reply] = reconnected(history).exchange([Claim(trigger="orders", id=uuid4().hex, token="t", delivery_count=2)])
    assert reply.cautious is not reply.done
    return reply.cautious


def losses(events):
    return [event.text for event in events if event.name == "history_lost"]


def test_every_connection_source_detects_failover_to_lagging_standby(site, events):
    pgbouncer = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer") or unavailable("PgBouncer is not installed")
    engine = sqlalchemy.create_engine(site.url.replace("postgresql:", "postgresql+psycopg:"), isolation_level="SERIALIZABLE")
    site.stack.callback(engine.dispose)
    histories = [
        site.open(),
        site.open(site.stack.enter_context(site.server.behind_pgbouncer(pgbouncer, site.proxy.port))),
        site.stack.enter_context(SqlHistory(engine)),
        site.stack.enter_context(SqlHistory(lambda: psycopg.connect(site.url, row_factory=dict_row))),
    ]
    standby = site.standby(synchronous=False)
    assert not any(map(is_cautious, histories))
    site.disconnect(standby)
    for number, history in enumerate(histories):
        process(history, str(number))
    site.move_to(standby)
    assert all(map(is_cautious, histories * 2))
    assert len(losses(events)) == len(histories)
    assert all("failed over" in text and "parked messages and unsent outbox messages" in text for text in losses(events))
    assert len({history.lost_at("orders") for history in histories}) == 1
    assert all(history.seconds_since_loss("orders") < 3600 for history in histories)

    assert is_cautious(site.open())  # a process that starts later
    assert len(losses(events)) == len(histories) + 1
    assert [site.open().trust(), site.open().trust()] == [True, False]
    assert not any(map(is_cautious, histories))
    assert len(losses(events)) == len(histories) + 1
    assert {history.seconds_since_loss("orders") for history in histories} == {float("inf")}


def test_claim_detects_data_loss_between_periodic_checks(site, events, monkeypatch):
    monkeypatch.setattr(failover, "CHECK_INTERVAL", 3600)
    history = site.open()
    process(history)
    site.move_to(site.copy(site.server, "recovery"))
    assert is_cautious(history)
    assert history.lost_at("orders") is None
    assert is_cautious(history)
    assert len(losses(events)) == 1


def test_replacement_with_caution_is_refused_after_a_data_loss(site):
    process(site.open())
    site.move_to(site.copy(site.server, "recovery"))
    [reply] = site.open().exchange([Replace(trigger="orders", id="1", source="steps", token="t", value=b"1", caution=3600)])
    assert (reply.done, reply.cautious) == (False, True)


def test_cautious_mode_allows_first_deliveries_and_ends_after_history_ttl(site):
    process(site.open())
    site.move_to(site.copy(site.server, "recovery"))
    history = site.open()

    def claim(*settings):
        replies = history.exchange(
            [Claim(**{"trigger": "orders", "id": uuid4().hex, "token": "t", **fields}) for fields in settings]
        )
        return [(reply.done, reply.cautious) for reply in replies]

    assert claim({}) == [(True, True)]
    assert claim({}, {"delivery_count": 2, "despite_loss": True}) == [(True, True)] * 2
    assert claim({}, {"delivery_count": 2}, {"delivery_count": 0}) == [(True, True), (False, True), (False, True)]
    assert history.exchange([Claim(trigger="orders", id="1", token="t", delivery_count=2)])[0].entry.state is State.COMPLETED
    wait_until(lambda: claim({"delivery_count": 2, "history_ttl": 0.1}) == [(True, False)])


def test_redelivery_is_in_doubt_unless_handler_uses_history_transaction(site):
    process(site.open())
    site.move_to(site.copy(site.server, "recovery"))
    url, history, ran = f"embedded:{uuid4().hex}?private=yes", site.open(), []
    worker = jmsclient.Worker(url, history=history)

    @worker.trigger("plain")
    def plain(body: str) -> None:
        ran.append("plain")

    @worker.trigger("shared")
    def shared(body: str, transaction: HistoryTransaction) -> None:
        ran.append("shared")

    with worker:  # the first process of a trigger would doubt both redeliveries
        pass
    with jmsclient.connect(url) as connection:
        connection.start()
        for queue in ("plain", "shared"):
            connection.create_session().create_producer(queue).send("tea")
            with connection.create_session(jmsclient.AcknowledgeMode.CLIENT) as session:
                assert session.create_consumer(queue).receive(30)
        with worker:
            wait_until(lambda: ran and history.in_doubt())
    assert (ran, [parked.reason for parked in history.in_doubt()]) == (["shared"], ["history_lost"])


def test_restart_and_synchronous_standby_promotion_report_no_loss(site, events):
    histories = [site.open(), site.open(site.proxy.url)]
    for stop in (site.server.shut_down, site.server.crash):
        process(histories[0], stop.__name__)
        stop()
        site.server.start()
        assert not any(map(is_cautious, [site.open(), *histories]))
    site.server.execute("VACUUM FULL jmsclient_entries")
    standby = site.standby(synchronous=True)
    process(histories[0])
    site.move_to(standby)
    assert not any(map(is_cautious, [site.open(), *histories]))
    assert losses(events) == []


def test_recovery_from_backup_is_data_loss_despite_synchronous_standby(site):
    site.standby(synchronous=True)
    process(site.open())
    site.move_to(site.copy(site.server, "recovery"))
    assert is_cautious(site.open())


def test_worker_detects_failover_to_formerly_synchronous_standby(site):
    standby, history = site.standby(synchronous=True), site.open()
    process(history)
    site.disconnect(standby)
    site.server.configure("synchronous_standby_names", "")
    process(history, "2")
    site.move_to(standby)
    assert is_cautious(history)


def test_base_backup_started_without_recovery_is_detected(site):
    """Each history gets its own backup, because the first history that detects a loss records it for all others."""
    plain, shared = site.open(), site.open()
    plain.prepare()
    process(site.open(site.proxy.url))
    # The server itself started from a backup, and PostgreSQL reports a backup's time in whole seconds.
    wait_until(lambda: site.server.execute("SELECT now() > pg_postmaster_start_time() + '1 second'") == [(True,)])
    backups = [site.copy(site.server) for _ in range(3)]
    process(plain, "2")
    with shared.transaction(Complete(trigger="orders", id="3", token=shared.claim("orders", "3").token)):
        pass
    for backup, observer in zip(backups, [plain, shared, site.open(site.proxy.url)], strict=True):
        site.move_to(backup)
        assert is_cautious(observer)


def test_django_history_detects_lost_transaction(site):
    command = [sys.executable, Path(__file__).with_name("django_failover_program.py"), str(site.proxy.port)]
    program = site.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    site.stack.callback(program.kill)
    assert program.stdout.readline() == "claimed\n"
    backup = site.copy(site.server)
    print(file=program.stdin, flush=True)
    assert program.stdout.readline() == "completed\n"
    site.move_to(backup)
    assert program.communicate("\n", timeout=60)[0] == "doubted\n"


def test_restored_dump_and_truncated_table_are_detected(site, events):
    history, dump = site.open(), "dump"
    process(history)
    site.server.run("pg_dump", "-d", site.server.url, "--format=custom", "-f", dump)
    site.server.run("pg_restore", "-d", site.server.url, "--clean", dump)
    assert is_cautious(site.open())
    assert history.trust()
    process(history, "2")
    site.server.execute("TRUNCATE jmsclient_entries")
    assert is_cautious(history)
    assert ["dump" in text for text in losses(events)] == [True, False]


def test_crash_is_data_loss_without_synchronous_commit(site):
    site.server.configure("synchronous_commit", "off")
    process(site.open())
    site.server.shut_down()
    site.server.start()
    assert not is_cautious(site.open())
    site.server.execute("CHECKPOINT")
    site.server.crash_and_restart()
    assert is_cautious(site.open())


def test_role_without_access_to_loss_marks_gets_one_warning(site, events):
    site.server.execute(";".join([*schema("postgresql"), "GRANT ALL ON jmsclient_entries, jmsclient_parked TO app"]))
    history = site.open()
    process(history)
    assert not is_cautious(history)
    [warning] = [event for event in events if event.area == "history"]
    assert (warning.name, "permission denied" in warning.text) == ("history_loss_undetectable", True)


def test_existing_tables_in_a_postgresql_publication_open_without_cautious_mode(site, events):
    grants = "GRANT ALL ON jmsclient_entries, jmsclient_parked TO app; GRANT SELECT, INSERT ON jmsclient_clock TO app"
    site.server.execute(";".join([*schema("postgresql"), grants, "CREATE PUBLICATION everything FOR ALL TABLES"]))
    histories = [site.open(), site.open(f"{site.url}?options=-csynchronous_commit%3Doff")]
    assert not any(map(is_cautious, histories * 3))
    assert site.server.execute("SELECT count(*) FROM jmsclient_clock") == [(2,)]  # differing settings do not rewrite the mark
    assert [event for event in events if event.area == "history"] == []


@pytest.mark.parametrize(
    ("mode", "names", "standbys", "durability"),
    [
        ("on", "", 1, marks.ON_DISK),
        ("local", "*", 1, marks.ON_DISK),
        ("remote_write", "a, b", 1, marks.ON_STANDBYS),
        ("on", "a, b", 2, marks.ON_DISK),
        ("on", "ANY 1 (a, b)", 2, marks.ON_DISK),
        ("remote_apply", "first 2(a, b)", 2, marks.ON_STANDBYS),
        ("on", "2 (a, b, c)", 3, marks.ON_DISK),
    ],
)
def test_standby_durability_requires_waiting_for_every_standby(mode, names, standbys, durability):
    assert dialect._durability(mode, names, standbys) == durability
