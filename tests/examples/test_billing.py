"""Runs the FastAPI billing example under uvicorn, while the service is killed and its database restarts (TR-36).

JMSCLIENT_TEST_BILLING_KILLS sets the number of kills. The test places 100 orders per kill.
"""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import jmsclient
from jmsclient.history import open_history
from jmsclient.outbox import Outbox
from tests.support.environment import unavailable
from tests.support.example_projects import EXAMPLES
from tests.support.servers.mariadb import MariadbServer, mariadb_program
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.waiting import TIMEOUT, wait_until

KILLS = int(os.environ.get("JMSCLIENT_TEST_BILLING_KILLS", "1"))
ORDERS = range(100 * KILLS)
COMMITTED = [order for order in ORDERS if order % 10]

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-36"), pytest.mark.timeout(200 + 100 * KILLS)]


class Service:
    """The example's process, with an embedded broker. Its port stays open while it restarts."""

    def __init__(self, folder, database_url, stack):
        self.broker_url, self.log = f"embedded:?store={folder / 'broker.db'}", folder / "log.txt"
        self._environment = {**os.environ, "JMSCLIENT_URL": self.broker_url, "DATABASE_URL": database_url, "SENTRY_DSN": ""}
        self._socket = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._output = stack.enter_context(self.log.open("w"))
        self.url = f"http://127.0.0.1:{self._socket.getsockname()[1]}"
        migrate = [sys.executable, "-m", "alembic", "upgrade", "head"]
        subprocess.run(migrate, cwd=EXAMPLES / "fastapi", env=self._environment, check=True, timeout=2 * TIMEOUT)
        self.start()
        stack.callback(self.kill)

    def start(self):
        descriptor = self._socket.fileno()
        options = [f"--app-dir={EXAMPLES / 'fastapi'}", "--no-access-log", f"--fd={descriptor}"]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "uvicorn", "billing:app", *options],
            pass_fds=[descriptor],
            cwd=self.log.parent,
            env=self._environment,
            stderr=self._output,
        )

    def kill(self):
        self.process.kill()
        self.process.wait(TIMEOUT)


def start_database(driver, stack):
    server_class, program = (
        (MariadbServer, mariadb_program()) if driver == "aiomysql" else (PostgresqlServer, postgresql_programs())
    )
    if program is None:
        unavailable(f"the database for {driver} is not installed")
    server = server_class(program)
    stack.callback(server.stop)
    return server


@pytest.mark.parametrize("driver", ["asyncpg", "aiomysql"])
def test_every_committed_order_gets_one_invoice_despite_kills_and_a_database_restart(driver, tmp_path):
    import httpx2

    responses = {}

    def place(order):
        """Repeat the request until the service accepts or refuses it. Every tenth order exceeds the credit limit."""
        while responses.get(order) not in (202, 402) and not client.is_closed:
            if order in responses:
                time.sleep(0.1)
            responses[order] = None
            with suppress(httpx2.TransportError):
                body = {"id": order, "cents": 100 if order % 10 else 1_000_000}
                responses[order] = client.post("/orders", json=body).status_code

    def wait_for_orders(number):
        wait_until(lambda: len(responses) >= number, 4 * TIMEOUT, message=service.log.read_text)

    def column(query):
        return sorted(value for (value,) in database.execute(query))

    with ExitStack() as stack:
        database = start_database(driver, stack)
        service = Service(tmp_path, database.url.replace(":", f"+{driver}:", 1), stack)
        customers = stack.enter_context(ThreadPoolExecutor(8))
        client = stack.enter_context(httpx2.Client(base_url=service.url, timeout=TIMEOUT, trust_env=False))
        requests = [customers.submit(place, order) for order in ORDERS]
        for kill in range(KILLS):
            if kill == KILLS // 2:
                wait_for_orders(100 * kill + 30)
                database.crash_and_restart()
            wait_for_orders(100 * kill + 70)
            service.kill()
            service.start()
        for request in requests:
            request.result()

        history = stack.enter_context(open_history(database.url, namespace="billing", operation_timeout=TIMEOUT))
        wait_until(lambda: not any(queue.waiting for queue in Outbox(history).backlog()), message=service.log.read_text)
        all_completed = {"completed": len(COMMITTED)}
        wait_until(lambda: history.statistics() == all_completed, TIMEOUT * (3 + KILLS), message=history.statistics)
        assert len(client.get("/orders/1/invoices").json()) == 1
        service.process.terminate()
        service.process.wait(2 * TIMEOUT)

        assert sorted(order for order, status in responses.items() if status == 202) == COMMITTED
        assert column("SELECT id FROM orders") == column("SELECT order_id FROM invoices") == COMMITTED
        assert column("SELECT count(*) FROM jmsclient_outbox") == [len(COMMITTED)], "one delayed message per invoice"
        assert history.in_doubt() == []
        with jmsclient.connect(service.broker_url) as broker:
            assert list(broker.create_session().create_browser("DLQ")) == []
    assert "Application shutdown complete" in service.log.read_text()


def test_request_that_overlaps_its_repeat_is_accepted_and_invoiced_once(tmp_path):
    import httpx2
    import psycopg

    waiting = "SELECT count(*) FROM pg_locks WHERE relation = 'orders'::regclass AND NOT granted"
    with ExitStack() as stack:
        database = start_database("asyncpg", stack)
        service = Service(tmp_path, database.url.replace(":", "+asyncpg:", 1), stack)
        customers = stack.enter_context(ThreadPoolExecutor(2))
        client = stack.enter_context(httpx2.Client(base_url=service.url, timeout=2 * TIMEOUT, trust_env=False))
        with psycopg.connect(database.url) as connection:
            connection.execute("LOCK TABLE orders IN SHARE MODE")  # lets both requests read, and holds up their inserts
            requests = [customers.submit(client.post, "/orders", json={"id": 17, "cents": 950}) for _ in range(2)]
            wait_until(lambda: database.execute(waiting) == [(2,)], 2 * TIMEOUT, message=service.log.read_text)

        assert [request.result().status_code for request in requests] == [202, 202]
        wait_until(lambda: client.get("/orders/17/invoices").json(), message=service.log.read_text)
        assert client.get("/orders/17/invoices").json() == [{"cents": 950, "due": False}]
