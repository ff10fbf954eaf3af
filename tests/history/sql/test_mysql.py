"""Tests the history and the outbox on MySQL and MariaDB: server settings, limits, locks and outages (TR-49, TR-53)."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from importlib import import_module
from urllib.parse import quote, urlsplit
from uuid import uuid4

import pytest
from sqlalchemy.orm import Session

from jmsclient import Worker
from jmsclient.cli.main import main
from jmsclient.errors import (
    ConfigurationError,
    HistoryDataError,
    HistorySetupError,
    HistoryUnavailableError,
    IllegalStateError,
    LeaseLostError,
)
from jmsclient.history import Claim, Complete, HistoryTransaction, Replace, SqlHistory, State, open_history
from jmsclient.history.commands import Join, Outgoing
from jmsclient.history.outbox import OutboxQueue
from jmsclient.history.sql import failover
from jmsclient.history.sql.drivers import run
from jmsclient.outbox import Outbox
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.history_conformance import HistoryConformanceSuite, OutboxConformanceSuite
from jmsclient.testing.history_conformance.outbox_checks import complete, drain
from jmsclient.transport.contract import Verb
from tests.support.recorded import verbs
from tests.support.servers.firewall import Firewall
from tests.support.servers.mariadb import DRIVER, connect, create_engine, execute, new_database
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.real
ORDERS = "queue:///orders"
LAX = "SET sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI_QUOTES'"
SESSION = "SELECT @@wait_timeout, @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@autocommit, RELEASE_ALL_LOCKS(), {}"
SETTINGS = "@@completion_type, @@sql_mode, @@sql_safe_updates, @@sql_select_limit"


@pytest.fixture(scope="module")
def shared_database(mysql_url):
    with new_database(mysql_url, "CHARACTER SET latin1 COLLATE latin1_german1_ci") as url:
        execute(url, "CREATE TABLE stock (item INT PRIMARY KEY, sold INT)")
        yield url


@pytest.fixture
def url(shared_database):
    execute(shared_database, "REPLACE INTO stock VALUES (1, 0), (2, 0)")
    return shared_database


@pytest.fixture
def history(url):
    """Yield a history whose connections have the settings that are most likely to change or truncate data."""
    settings = {"charset": "latin1", "init_command": LAX, "cursorclass": import_module(f"{DRIVER}.cursors").DictCursor}
    with SqlHistory(lambda: connect(url, autocommit=True, **settings), namespace=uuid4().hex) as opened:
        opened.prepare()
        yield opened


def sell(connection, item=1):
    run(connection, "UPDATE stock SET sold = sold + 1 WHERE item = ?", (item,))


def sold(url):
    return [count for (count,) in execute(url, "SELECT sold FROM stock ORDER BY item")]


def handle(history, id_, action, token="mine"):
    with history.transaction(Complete(trigger=ORDERS, id=id_, token=token)) as transaction:
        action(transaction.connection)


def packet_limit(url):
    return execute(url, "SELECT @@max_allowed_packet")[0][0]


# -- data -----------------------------------------------------------------------------------------------------------------


def test_names_stay_different_in_any_character_set(history):
    HistoryConformanceSuite().test_names_that_differ_only_in_case_accents_or_spaces_are_different(history)
    OutboxConformanceSuite().test_names_that_differ_only_in_case_accents_or_spaces_are_different_queues_and_keys(history)


def test_name_that_is_too_long_is_refused_instead_of_truncated(history, url):
    assert history.claim("t" * 1000, "i" * 100_000).claimed
    with pytest.raises(HistoryDataError, match="a name is too long for MySQL"):
        history.claim("t" * 1001, "1")
    with pytest.raises(HistoryDataError, match="a name is too long for MySQL"):
        history.exchange([Complete(trigger=ORDERS, id="1", token="a", outgoing=[Outgoing("q" * 2000, "", b"")])])
    assert history.lookup(ORDERS, "1") is None
    with connect(url, init_command=LAX) as connection, pytest.raises(ConfigurationError, match="destination 1,500"):
        Outbox(history).send("é" * 300, "body", connection=connection)


def test_large_messages_are_stored_and_one_above_the_packet_limit_fails_alone(history, url):
    complete(history, "a", "", "", "", padding=1 << 20)
    assert [len(envelope) for envelope in drain(history.outbox) + drain(history.outbox)] == [2 + (1 << 20)] * 3
    with pytest.raises(HistoryDataError, match="max_allowed_packet"):
        history.park(ORDERS, "1", token="a", envelope=bytes(packet_limit(url) * 4 // 5), reason="large")
    assert history.claim(ORDERS, "1").claimed


def test_join_set_above_the_packet_limit_keeps_its_earlier_members(url):
    before = packet_limit(url)
    execute(url, "SET GLOBAL max_allowed_packet = 1048576")
    try:
        with SqlHistory(lambda: connect(url, init_command=LAX), namespace=uuid4().hex) as history:

            def join(member):
                return history.exchange(
                    [Join(trigger=ORDERS, id="1", token="a", place=member, member=member, envelope=bytes(600_000), needed=3)]
                )

            join("first")
            with pytest.raises(HistoryDataError, match="max_allowed_packet"):
                join("second")
            assert execute(url, "SELECT length(envelope) > 600000 FROM jmsclient_parked WHERE namespace = %s", [history.namespace])[
                0
            ][0]
    finally:
        execute(url, f"SET GLOBAL max_allowed_packet = {before}")


def test_outbox_takes_every_kind_of_connection_and_follows_its_transaction(history, url):
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    outbox, engine = Outbox(history), create_engine(url)

    async def send_async():
        async_engine = create_async_engine(url.replace("mysql:", "mysql+aiomysql:") + "?charset=latin1")
        async with AsyncSession(async_engine) as session, session.begin():
            await outbox.send_async("orders", b"\xff'\\%s:x", key="é😀", connection=session)
        await async_engine.dispose()

    asyncio.run(send_async())
    for opened in (connect(url, charset="latin1"), engine.connect(), Session(engine)):
        with closing(opened) as connection:
            for end in (connection.rollback, connection.commit):
                outbox.send("orders", b"\xff'\\%s:x", key="é😀", connection=connection)
                end()
    engine.dispose()
    rows = outbox.store.take(OutboxQueue("", ORDERS), "relay", 60)
    assert [(key, b"\xff'\\%s:x" in envelope) for _, key, envelope in rows] == [("é😀", True)] * 4


# -- set-up ---------------------------------------------------------------------------------------------------------------


def test_tables_without_transactions_are_refused_or_reported(mysql_url, events):
    with new_database(mysql_url) as url:
        execute(url, "CREATE TABLE legacy (n INT) ENGINE=MyISAM")
        with open_history(url) as history:
            assert history.claim(ORDERS, "1").claimed
        assert ["(legacy)" in event.text for event in events if event.name == "tables_without_transactions"] == [True]
        execute(url, "DROP TABLE jmsclient_clock")
        execute(url, "CREATE TABLE jmsclient_clock (boot_id BLOB, clock_offset DOUBLE) ENGINE=MyISAM")
        with open_history(url) as history, pytest.raises(HistorySetupError, match="ALTER TABLE jmsclient_clock ENGINE=InnoDB"):
            history.claim(ORDERS, "2")


def test_first_use_does_not_commit_the_applications_transaction(mysql_url):
    with new_database(mysql_url) as url, open_history(url) as history, connect(url) as connection:
        run(connection, "CREATE TABLE effects (n INT)")
        run(connection, "INSERT INTO effects VALUES (1)")
        history.complete_in(connection, ORDERS, "1", token="a")
        connection.rollback()
        assert (execute(url, "SELECT * FROM effects"), history.lookup(ORDERS, "1")) == ([], None)


def test_user_with_only_data_privileges_can_work_and_a_wrong_password_is_explained(history, url):
    name, password, parts = history.namespace, "p@ss/wörd", urlsplit(url)
    execute(url, f"CREATE USER '{name}'@'127.0.0.1' IDENTIFIED BY '{password}'")
    execute(url, f"GRANT SELECT, INSERT, UPDATE, DELETE ON {parts.path[1:]}.* TO '{name}'@'127.0.0.1'")
    address = f"{parts.hostname}:{parts.port}{parts.path}"
    with open_history(f"mariadb+pymysql://{name}:{quote(password, safe='')}@{address}", namespace=name) as limited:
        handle(limited, "1", sell)
        limited.trust()  # another test may have restarted the server
        assert complete(limited, "a", "").done
        assert (drain(limited.outbox), limited.decided(ORDERS), limited.trust(), sold(url)) == ([b"a0"], [], False, [1, 0])
    with open_history(f"mysql://{name}:s3cret@{address}") as refused, pytest.raises(HistoryUnavailableError) as raised:
        refused.statistics()
    execute(url, f"DROP USER '{name}'@'127.0.0.1'")
    assert "Access denied" in str(raised.value)
    assert "s3cret" not in str(raised.value)


def test_engine_gets_its_connections_back_unchanged(url):
    engine = create_engine(url, isolation_level="AUTOCOMMIT", pool_size=1, max_overflow=0)

    def session():
        with engine.connect() as connection:
            return connection.exec_driver_sql(SESSION.format(SETTINGS)).one()

    with engine.connect() as connection:
        connection.exec_driver_sql("SET completion_type = 'CHAIN', sql_mode = '', sql_safe_updates = 1")
    before = session()
    with SqlHistory(engine, namespace=uuid4().hex) as history:
        history.claim(ORDERS, "1", token="mine")
        assert session() == before
        with pytest.raises(ZeroDivisionError):
            handle(history, "1", lambda connection: (sell(connection), 1 / 0))
        assert session() == before
        handle(history, "1", sell)
        assert session() == before
        for token, is_done in [("first", True), ("second", False)]:
            assert history.exchange([Replace(trigger=ORDERS, id="1", source="steps", token=token, value=b"1")])[0].done is is_done
            assert session() == before
    engine.dispose()
    assert sold(url) == [1, 0]


@pytest.mark.parametrize(
    "command",
    [
        "history stats",
        "history show 1 --trigger queue:///orders",
        "history trust",
        "in-doubt list",
        "history purge",
        "history forget 1 --trigger queue:///orders",
    ],
)
def test_commands_take_a_mysql_url(history, url, command):
    handle(history, "1", sell)
    target = [url] if command == "history trust" else ["--history", url, "--namespace", history.namespace]
    assert main([*command.split(), *target]) == 0


# -- locks ----------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_handler_on_an_old_snapshot_commits_after_a_renewal_but_not_after_a_takeover(url, level):
    snapshots = "/*M!101108 , innodb_snapshot_isolation = ON */" if level == "SERIALIZABLE" else ""

    def open_connection():
        connection = connect(url, init_command=f"SET SESSION TRANSACTION ISOLATION LEVEL {level}")
        run(connection, f"SET autocommit = 0 {snapshots}")
        return connection

    with SqlHistory(open_connection, namespace=uuid4().hex) as history:

        def run_batch(ids, meanwhile):
            history.exchange([Claim(trigger=ORDERS, id=id_, token="mine") for id_ in ids])
            with history.transaction([Complete(trigger=ORDERS, id=id_, token="mine") for id_ in ids]) as transaction:
                run(transaction.connection, "SELECT * FROM stock")
                sell(transaction.connection)
                meanwhile(ids[-1])

        def take_over(id_):
            execute(url, "UPDATE jmsclient_entries SET token = 'theirs' WHERE namespace = %s AND id = %s", [history.namespace, id_])

        for ids in ("a", "bc"):
            run_batch(ids, lambda id_: history.renew(ORDERS, id_, token="mine"))
        for ids in ("d", "ef"):
            with pytest.raises((LeaseLostError, HistoryUnavailableError)):
                run_batch(ids, take_over)
        assert (history.statistics(), sold(url)) == ({"completed": 3, "processing": 3}, [2, 0])


def test_relay_and_sweeper_do_not_wait_for_uncommitted_transactions(history, url):
    outbox, queue = Outbox(history), OutboxQueue("", ORDERS)
    with connect(url) as slow, connect(url, autocommit=True) as fast:
        for connection in (fast, slow, fast, slow):
            outbox.send("orders", "body", key="k", connection=connection)
        history.complete_in(slow, ORDERS, "2", token="a")
        for id_ in "13":
            history.complete(ORDERS, id_, token="a", history_ttl=0.001)
        first, second = [row[0] for row in outbox.store.take(queue, "relay", 60)]
        outbox.store.settle(queue, "relay", [], {first: "refused"})
        assert outbox.store.take(queue, "relay", 60) == []
        outbox.store.resolve(outbox.store.refused(queue, 1)[0], retry=True)
        outbox.store.settle(queue, "relay", [first, second], {})
        history.purge_expired()
        slow.commit()
    assert len(outbox.store.take(queue, "relay", 60)) == 2


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("caught", [(), Exception], ids=["raised", "swallowed"])
def test_deadlock_of_two_handlers_is_an_outage(history, url, caught):
    both_locked = threading.Barrier(2)
    first_run = {"12", "21"}
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=history)

        @worker.trigger(ORDERS, concurrency=2, error_destination="errors")
        def book(items: str, transaction: HistoryTransaction):
            sell(transaction.connection, int(items[0]))
            if items in first_run:
                first_run.remove(items)
                both_locked.wait(TIMEOUT)
            with suppress(caught):
                sell(transaction.connection, int(items[1]))

        with worker:
            for items in ("12", "21"):
                backend.deliver(ORDERS, items)
            wait_until(lambda: verbs(backend).count(Verb.ACCEPT) == 2)
        assert (backend.waiting("queue:///errors"), sold(url)) == ([], [2, 2])


@pytest.mark.rule("TR-49")
def test_lock_timeouts_are_outages(history, url):
    history.claim(ORDERS, "1", token="mine")
    with connect(url) as other:
        sell(other)
        history.complete_in(other, ORDERS, "1", token="mine")
        with pytest.raises(HistoryUnavailableError, match="Lock wait timeout"):
            handle(history, "2", lambda connection: (run(connection, "SET innodb_lock_wait_timeout = 1"), sell(connection)))
        with pytest.raises(HistoryUnavailableError) as raised:
            history.claim(ORDERS, "1")
    assert not isinstance(raised.value, (HistoryDataError, HistorySetupError))


@pytest.mark.rule("TR-49")
def test_wait_timeout_in_a_handler_is_an_outage(history, url):
    def sleep_until_disconnected(connection):
        [(id_,)] = run(connection, "SELECT CONNECTION_ID()").rows
        run(connection, "SET wait_timeout = 1")
        sell(connection)
        wait_until(lambda: not execute(url, f"SELECT 1 FROM information_schema.processlist WHERE id = {id_}") or time.sleep(0.1))
        sell(connection)

    with pytest.raises(HistoryUnavailableError):
        handle(history, "1", sleep_until_disconnected)
    handle(history, "1", sell)
    assert sold(url) == [1, 0]


def test_statement_that_commits_implicitly_fails_the_handler(history):
    with pytest.raises(IllegalStateError, match="committed or rolled back"):
        handle(history, "1", lambda connection: run(connection, "DROP TABLE IF EXISTS nothing"))
    assert history.lookup(ORDERS, "1") is None


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("how", ["takeover", "idle worker"])
def test_frozen_workers_locks_are_freed_once_its_lease_has_expired(history, url, how):
    with open_history(url, namespace=history.namespace) as other:

        def freeze(connection):
            sell(connection)
            other.decided(ORDERS)
            sell(connection)  # the lease is alive, so the transaction is too
            history.renew(ORDERS, "1", token="mine", lease=0)
            execute(url, "UPDATE jmsclient_entries SET lease_until = 1 WHERE namespace = %s", [history.namespace])
            if how == "takeover":
                assert other.claim(ORDERS, "1", token="theirs", take_over=True).claimed
            else:
                with open_history(url, namespace="another service") as idle:
                    idle.decided(ORDERS)
            handle(other, "2", sell)

        history.claim(ORDERS, "1", token="mine")
        with pytest.raises(HistoryUnavailableError):
            handle(history, "1", freeze)
    assert sold(url) == [1, 0]


# -- outages --------------------------------------------------------------------------------------------------------------


@pytest.mark.rule("TR-49")
def test_silent_connections_are_given_up_but_a_slow_statement_is_not(history, url):
    def run_through_firewall(id_, drop_at, action):
        with (
            Firewall(url) as firewall,
            SqlHistory(lambda: connect(firewall.url), namespace=history.namespace, operation_timeout=1) as behind,
        ):
            wait_until(lambda: prepared(behind))
            with suppress(HistoryUnavailableError):
                handle(behind, id_, lambda connection: (setattr(firewall, "drop_at", drop_at), action(connection)))

    cases = {
        "statement": (b"stock", sell),
        "commit": (b"COMMIT" if DRIVER == "pymysql" else b"commit", lambda connection: sell(connection, 2)),
        "slow": (None, lambda connection: run(connection, "DO SLEEP(5)")),
    }
    with ThreadPoolExecutor() as pool:
        for future in [pool.submit(run_through_firewall, id_, *case) for id_, case in cases.items()]:
            future.result(TIMEOUT)
    assert [id_ for id_ in cases if history.lookup(ORDERS, id_)] == ["slow"]
    assert sold(url) == [0, 0]


def prepared(history):
    with suppress(HistoryUnavailableError):
        history.prepare()
        return True
    return False


@pytest.mark.rule("TR-49", "TR-53")
def test_restart_is_an_outage_and_a_loss_only_without_durable_commits(mariadb, monkeypatch, events):
    monkeypatch.setattr(failover, "CHECK_INTERVAL", 0)
    with new_database(mariadb.url) as url, open_history(url) as history:

        def redeliver(id_):
            wait_until(lambda: answers(history))
            return history.exchange([Claim(trigger=ORDERS, id=id_, token="a", despite_loss=False, delivery_count=2)])[0]

        mariadb.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 1")
        history.complete(ORDERS, "1", token="a")
        time.sleep(1)  # the server's start time has a resolution of one second
        mariadb.crash()
        assert not answers(history)
        mariadb.start()  # it now flushes its log only once a second
        assert redeliver("2").done
        assert history.lookup(ORDERS, "1").state is State.COMPLETED
        time.sleep(1)
        mariadb.restart()
        assert not redeliver("3").done
        assert ["innodb_flush_log_at_trx_commit" in event.text for event in events if event.name == "history_lost"] == [True]
        assert history.trust()
        assert redeliver("3").done
    with open_history(mariadb.url) as shared:
        shared.trust()  # the restart would make the histories of later tests cautious


def answers(history):
    with suppress(HistoryUnavailableError):
        history.decided(ORDERS)
        return True
    return False


@pytest.mark.rule("TR-53")
def test_another_server_makes_the_history_cautious(mariadb, events):
    [(server_id,)] = mariadb.execute("SELECT @@server_id")
    with new_database(mariadb.url) as url:
        with open_history(url) as history:
            history.claim(ORDERS, "1")
        mariadb.execute(f"SET GLOBAL server_id = {server_id + 1}")
        try:
            with open_history(url) as history:
                assert history.exchange([Claim(trigger=ORDERS, id="2", token="a", despite_loss=False, delivery_count=2)])[
                    0
                ].cautious
        finally:
            mariadb.execute(f"SET GLOBAL server_id = {server_id}")
    assert ["failed over" in event.text for event in events if event.name == "history_lost"] == [True]
