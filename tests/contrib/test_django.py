"""The Django app and its example. Django runs only in child processes, because its settings are global."""

import http.client
import re
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from jmsclient import connect
from tests.support.brokers.fixtures import started
from tests.support.brokers.launching import die_with_parent, free_port
from tests.support.brokers.rabbitmq42 import RabbitMQ42
from tests.support.import_path import python_path
from tests.support.servers.mariadb import DRIVER, execute, new_database
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.waiting import wait_until

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "django"
MANAGE = (sys.executable, str(EXAMPLE / "manage.py"))
pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture(autouse=True)
def sqlite(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("PGDATABASE", "JMSCLIENT_URL", "DJANGO_SETTINGS_MODULE"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def postgresql(monkeypatch):
    programs = postgresql_programs() or pytest.skip("PostgreSQL is not installed")
    server = PostgresqlServer(programs)
    for name, value in {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "test", "PGDATABASE": "postgres"}.items():
        monkeypatch.setenv(name, value)
    yield server
    server.stop()


@pytest.fixture
def mysql(mysql_url, monkeypatch, tmp_path):
    """Make the example's settings use a new MySQL database, and yield its URL."""
    with new_database(mysql_url) as url:
        parts = urlsplit(url)
        login = {"HOST": parts.hostname, "PORT": parts.port, "USER": parts.username, "PASSWORD": parts.password or ""}
        database = {"ENGINE": "django.db.backends.mysql", "NAME": parts.path[1:], "CONN_MAX_AGE": 600, **login}
        driver = ""
        if DRIVER == "pymysql":
            driver, database["OPTIONS"] = "import pymysql\npymysql.install_as_MySQLdb()\n", {"ssl_disabled": True}
        Path("on_mysql.py").write_text(f"{driver}from shop.settings import *\nDATABASES = {{'default': {database!r}}}\n")
        monkeypatch.setenv("PYTHONPATH", python_path(tmp_path))
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "on_mysql")
        yield url


@pytest.fixture
def broker(tmp_path_factory):
    yield from started(RabbitMQ42, tmp_path_factory)


def run(*command):
    result = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


class Service:
    """A manage.py command in the background."""

    def __init__(self, name, *arguments):
        self._log = Path(f"{name}.log")
        self._command = [*die_with_parent(), *MANAGE, *arguments]

    def __enter__(self):
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(self._command, stdout=log, stderr=log)
        return self

    def __exit__(self, *raised):
        self.process.kill()
        self.process.wait()

    def kill_and_restart(self):
        assert self.process.poll() is None, self._log.read_text()
        self.__exit__()
        self.__enter__()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0, self._log.read_text()


@pytest.mark.parametrize("database", ["sqlite", *[pytest.param(name, marks=pytest.mark.real) for name in ("postgresql", "mysql")]])
def test_django_cases_and_example_tests_pass(request, database):
    request.getfixturevalue(database)
    options = ["-c", EXAMPLE / "pytest.ini", "-p", "no:cacheprovider", "--noconftest", "--tb=short"]
    output = run(sys.executable, "-m", "pytest", *options, EXAMPLE, Path(__file__).with_name("django_cases.py"))
    assert re.search(r"= \d+ passed in ", output), output  # a test database that cannot be dropped would add a warning


@pytest.mark.real
@pytest.mark.parametrize("cases", ["django_dropped_connections.py", "django_pool.py"])
def test_dropped_connection_cases_pass(postgresql, monkeypatch, cases):
    monkeypatch.setenv("PYTHONPATH", python_path())
    options = ["-c", EXAMPLE / "pytest.ini", "-p", "no:cacheprovider", "--noconftest", "--tb=short"]
    run(sys.executable, "-m", "pytest", *options, Path(__file__).with_name(cases))


def test_manage_py_migrates_and_runs_worker_processes():
    run(*MANAGE, "migrate")
    run(*MANAGE, "jmsclient", "send", "orders", '{"id": 1, "cents": 5}')
    with closing(sqlite3.connect("shop.db")) as database, Service("worker", "jmsclient", "run", "--workers=2") as worker:
        wait_until(lambda: database.execute("SELECT order_id, cents FROM shop_invoice").fetchall() == [(1, 5)])
        worker.stop()
        run(*MANAGE, "migrate", "jmsclient", "zero")
        assert database.execute("SELECT name FROM sqlite_master WHERE name LIKE 'jmsclient%'").fetchall() == []


@pytest.mark.real
def test_project_that_an_older_release_migrated_on_mysql_gets_the_tables(mysql):
    run(*MANAGE, "migrate", "jmsclient", "0002", "--fake")
    run(*MANAGE, "migrate")
    run(*MANAGE, "jmsclient", "send", "orders", '{"id": 1, "cents": 5}')
    with Service("worker", "jmsclient", "run") as worker:
        wait_until(lambda: execute(mysql, "SELECT order_id, cents FROM shop_invoice") == [(1, 5)] or time.sleep(0.1))
        worker.stop()
    run(*MANAGE, "migrate", "jmsclient", "zero")
    assert execute(mysql, "SHOW TABLES LIKE 'jmsclient%'") == []


def test_handlers_write_to_another_database_is_logged_once_and_a_send_in_its_transaction_is_refused():
    output = run(sys.executable, Path(__file__).with_name("django_two_databases.py"))
    in_handlers = ["SELECT", "INSERT", "warned archive", "DELETE", "not an outage"]
    in_views = [
        "default 1",
        "archive refused 1",
        "cancel refused 1",
        "both 2",
        "request refused 2",
        "warned archive",
        "on_commit 3",
    ]
    assert output.splitlines() == [*in_handlers, *in_views]


def post_order(port, number):
    """Post an order once the server is listening. The shop declines every tenth order.

    Return the HTTP status, or None if the server was killed during the request.
    """
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as client:

        def connected():
            with suppress(ConnectionError):
                client.connect()
            return client.sock

        wait_until(connected)
        try:
            client.request("POST", f"/orders/{number if number % 10 else 1_000_000 + number}")
            return client.getresponse().status
        except (ConnectionError, http.client.HTTPException):
            return None


@pytest.mark.real
def test_each_committed_order_has_one_invoice_after_kills_and_restarts(postgresql, broker, monkeypatch, tmp_path):
    Path("separate_relay.py").write_text("from shop.settings import *\nJMSCLIENT['RELAY'] = False\n")
    monkeypatch.setenv("JMSCLIENT_URL", broker.url)
    run(*MANAGE, "migrate")
    port, statuses = free_port(), {}

    def query(sql):
        with psycopg.connect(postgresql.url) as database:
            return database.execute(sql).fetchall()

    def wait_for_new_row(table):
        with psycopg.connect(postgresql.url, autocommit=True) as database:
            count = f"SELECT count(*) FROM {table}"
            before = database.execute(count).fetchone()
            wait_until(lambda: database.execute(count).fetchone() != before or all(future.done() for future in statuses.values()))

    with ExitStack() as stack:
        clients = stack.enter_context(ThreadPoolExecutor(2))
        stack.callback(clients.shutdown, cancel_futures=True)
        web = stack.enter_context(Service("web", "runserver", "--noreload", "--nothreading", str(port)))
        relay = stack.enter_context(Service("relay", "jmsclient", "outbox", "run"))
        options = ["--concurrency=4", "--settings=separate_relay", f"--pythonpath={tmp_path}"]
        worker = stack.enter_context(Service("worker", "jmsclient", "run", *options))
        victims = [worker, web, relay] * 6 + [worker, web]

        for index, victim in enumerate(victims):
            numbers = range(index * 100, index * 100 + 100)
            statuses |= {number: clients.submit(post_order, port, number) for number in numbers}
            wait_for_new_row("shop_invoice")  # all three processes are now running
            if index == 7:  # this round does not kill the worker, so the worker must reconnect by itself
                postgresql.crash_and_restart()
            if index == 13:
                broker.kill()
                broker.start()
            victim.kill_and_restart()
            statuses[numbers[-1]].result()
            # Let the victim recover, so that the next kill also interrupts work.
            probe = "SELECT 1 FROM shop_invoice WHERE order_id = (SELECT max(id) FROM shop_order)"
            wait_until(lambda probe=probe: query(probe) or time.sleep(0.1))

        wait_until(lambda: not query("SELECT id FROM shop_order EXCEPT SELECT order_id FROM shop_invoice") or time.sleep(0.2))
        wait_until(lambda: not query("SELECT 1 FROM jmsclient_outbox"))
        wait_until(lambda: re.search(r"^orders\s+0$", broker.control("list_queues", "name", "messages"), re.MULTILINE))
        relay.stop()
        worker.stop()

    orders = query("SELECT id, cents FROM shop_order ORDER BY 1")
    assert query("SELECT order_id, cents FROM shop_invoice ORDER BY 1") == orders
    accepted = {number for number, status in statuses.items() if status.result() == 201}
    assert accepted <= {cents for _, cents in orders} <= {number for number in statuses if number % 10}
    assert len(accepted) > 1650
    assert query("SELECT state, count(*) FROM jmsclient_entries GROUP BY state") == [("completed", len(orders))]
    assert query("SELECT id FROM jmsclient_parked") == []
    with connect(broker.url) as connection:
        assert connection.create_session().create_consumer("DLQ").receive(1) is None
