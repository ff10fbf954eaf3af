"""Tests MySQL and MariaDB servers with unusual settings, table maintenance, old versions and TLS (TR-49, TR-53)."""

import logging
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from urllib.parse import quote
from uuid import uuid4

import pymysql
import pytest

from jmsclient import Delivery, Worker
from jmsclient.errors import HistorySetupError, HistoryUnavailableError
from jmsclient.history import Claim, HistoryTransaction, open_history
from jmsclient.history.commands import Park, Replace
from jmsclient.history.sql import failover
from jmsclient.history.sql.drivers import run
from jmsclient.history.sql.mysql import url as urls
from jmsclient.history.sql.mysql.driver import MysqlDriver
from jmsclient.testing import ScriptedBackend
from tests.support.certificates import issue
from tests.support.recorded import named
from tests.support.servers.mariadb import MariadbServer, execute, mariadb_program, new_database
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.real
ORDERS = "queue:///orders"


@pytest.fixture
def url(mysql_url, monkeypatch):
    monkeypatch.setattr(failover, "CHECK_INTERVAL", 0)
    with new_database(mysql_url) as url:
        yield url


def book_orders(url, events):
    """Run a worker whose handler writes a row and sends through the outbox, and check that nothing goes wrong."""
    execute(url.partition("?")[0], "CREATE TABLE orders (name VARCHAR(9) PRIMARY KEY)")
    with ScriptedBackend() as backend, open_history(url) as history:
        worker = Worker(backend.url, history=history)

        @worker.trigger(ORDERS, outbox=True)
        def book(name: str, transaction: HistoryTransaction, delivery: Delivery):
            run(transaction.connection, "INSERT INTO orders VALUES (?)", (name,))
            delivery.send("invoices", name)

        backend.deliver(ORDERS, ["a", "b", "c"])
        with worker:
            wait_until(lambda: len(backend.waiting("invoices")) >= 3 and not execute(url, "SELECT id FROM jmsclient_outbox"))
        assert [content.body() for content in backend.waiting("invoices")] == ["a", "b", "c"]
        assert history.statistics() == {"completed": 3}
        for id_ in "xy":
            history.exchange([Park(trigger=ORDERS, id=id_, token="t", envelope=b"copy", reason="timeout")])
        assert [parked.id for parked in history.in_doubt()] == ["x", "y"]
    assert [event.text for event in events if event.level >= logging.WARNING] == []


@pytest.mark.parametrize(
    "setting",
    [
        "sql_safe_updates = 1",
        "sql_select_limit = 1",
        "completion_type = 'CHAIN'",
        "@unused = 0 /*M! , sql_mode = 'EMPTY_STRING_IS_NULL' */",
    ],
)
def test_server_setting_stops_neither_the_history_nor_the_relay(url, events, setting):
    book_orders(f"{url}?init_command={quote(f'SET {setting}')}", events)


def test_records_are_written_in_mariadbs_oracle_mode(url):
    setting = quote("SET @unused = 0 /*M! , sql_mode = 'ORACLE' */")
    with open_history(f"{url}?init_command={setting}") as history:
        for token, expected in (("first", None), ("second", "first")):
            command = Replace(trigger=ORDERS, id="17", source="steps", token=token, expected=expected, value=b"ledger")
            assert history.exchange([command])[0].done


def rewrite_statements(monkeypatch, old, new):
    original = MysqlDriver.execute
    monkeypatch.setattr(MysqlDriver, "execute", lambda self, text, values=(): original(self, text.replace(old, new), values))


def test_relay_works_on_a_server_without_json_table(url, events, monkeypatch):
    rewrite_statements(monkeypatch, "JSON_TABLE", "UNKNOWN_TABLE")
    book_orders(url, events)


@pytest.mark.parametrize(
    ("version", "advice"), [("5.6.51-log", "MySQL 5.6.* to 5.7"), ("10.1.48-MariaDB", "MariaDB 10.1.* to 10.2")]
)
def test_server_that_is_too_old_is_refused_by_name(url, monkeypatch, version, advice):
    rewrite_statements(monkeypatch, "VERSION()", repr(version))
    with open_history(url) as history, pytest.raises(HistorySetupError, match=advice):
        history.claim(ORDERS, "1")
    assert execute(url, "SHOW TABLES") == []


# -- data loss ------------------------------------------------------------------------------------------------------------


def is_cautious(history):
    with suppress(HistoryUnavailableError):
        history.decided(ORDERS)  # checks the server, and replaces a connection that it has closed
    return history.exchange([Claim(trigger=ORDERS, id=uuid4().hex, token="a", despite_loss=False, delivery_count=2)])[0].cautious


def for_each_table(url, *statements):
    time.sleep(1.1)  # a table's creation time has a resolution of one second
    for (table,) in execute(url, "SHOW TABLES"):
        for statement in statements:
            execute(url, statement.format(table))


RESTORE = ("RENAME TABLE {0} TO dump", "CREATE TABLE {0} LIKE dump", "INSERT INTO {0} SELECT * FROM dump", "DROP TABLE dump")


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize("keeps_running", [True, False])
@pytest.mark.parametrize("maintenance", ["OPTIMIZE TABLE {}", "ALTER TABLE {} COMMENT 'checked'"])
def test_restore_is_a_loss_but_table_maintenance_is_not(url, events, maintenance, keeps_running):
    with open_history(url) as first:

        def is_cautious_after(*statements):
            for_each_table(url, *statements)
            with nullcontext(first) if keeps_running else open_history(url) as history:
                return is_cautious(history)

        first.complete(ORDERS, "1", token="a")
        assert not is_cautious(first)
        assert not is_cautious_after(maintenance)
        assert execute(url, "SELECT MAX(clock_offset) FROM jmsclient_clock") == [(2,)]  # a mark has the new creation time
        assert is_cautious_after(*RESTORE)
    assert ["restored from a dump" in event.text for event in named(events, "history_lost")] == [True]


@pytest.mark.rule("TR-53")
def test_running_worker_notices_a_loss_behind_table_maintenance(url):
    with open_history(url) as history:
        assert not is_cautious(history)
        history.complete(ORDERS, "1", token="a")
        execute(url, "DELETE FROM jmsclient_entries")
        for_each_table(url, "OPTIMIZE TABLE {}")
        assert is_cautious(history)


# -- a server with TLS and a binary log -------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """Return the path of a self-signed certificate for 127.0.0.1. The file also holds its key."""
    path = tmp_path_factory.mktemp("tls") / "server.pem"
    server = issue("server", hosts=["127.0.0.1"])
    path.write_bytes(server.key_pem() + server.certificate_pem())
    return path


@pytest.fixture(scope="module")
def own_server(mysql_url, certificate):
    if (program := mariadb_program()) is None:
        pytest.skip("needs a MariaDB or MySQL program")
    server = MariadbServer(program, f"--ssl-cert={certificate}", f"--ssl-key={certificate}", "--log-bin=log", fsync=True)
    yield server
    server.stop()


def cipher(url):
    with closing(urls.connect(urls.parse(url))) as connection:
        return run(connection, "SHOW STATUS LIKE 'Ssl_cipher'").rows[0][1]


def test_url_uses_tls_if_the_server_offers_it_and_verifies_with_ssl_ca(own_server, certificate):
    verified = f"{own_server.url}?ssl_ca={quote(str(certificate))}"
    assert cipher(own_server.url)
    assert cipher(verified)
    assert not cipher(f"{own_server.url}?ssl_disabled=yes")
    with pytest.raises(pymysql.OperationalError, match="CERTIFICATE_VERIFY_FAILED"):
        cipher(verified.replace("127.0.0.1", "localhost"))


@pytest.mark.parametrize("version", [pymysql.VERSION, (1, 1, 0)])
def test_ssl_ca_sends_nothing_to_a_server_without_tls(certificate, monkeypatch, version):
    def greet(listener):
        greeting = b"\x0a8.0.33\0" + bytes(13) + (0xFFFF & ~pymysql.constants.CLIENT.SSL).to_bytes(2, "little") + bytes(16)
        with listener.accept()[0] as client:
            client.sendall(len(greeting).to_bytes(4, "little") + greeting)
            with suppress(ConnectionResetError):
                return client.recv(1024)

    monkeypatch.setattr(pymysql, "VERSION", version)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        received = pool.submit(greet, listener)
        with pytest.raises(pymysql.OperationalError, match="SSL is required"):
            cipher(f"mysql://root:secret@127.0.0.1:{listener.getsockname()[1]}/shop?ssl_ca={quote(str(certificate))}")
        assert not received.result(TIMEOUT)


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize(("sync_binlog", "is_loss"), [(0, True), (1, False)])
def test_restart_is_a_loss_if_the_binary_log_was_not_flushed(own_server, sync_binlog, is_loss):
    own_server.execute(f"SET GLOBAL sync_binlog = {sync_binlog}")
    with new_database(own_server.url) as url:
        with open_history(url) as history:
            assert not is_cautious(history)
        time.sleep(1)  # the server's start time has a resolution of one second
        own_server.crash_and_restart()
        with open_history(url) as history:
            assert is_cautious(history) == is_loss
