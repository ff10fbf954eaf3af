"""The SQL history works at every isolation level, with any row factory, and behind PgBouncer."""

import shutil
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from psycopg.rows import dict_row, scalar_row

from jmsclient.errors import HistoryUnavailableError, LeaseLostError
from jmsclient.history import Complete, SqlHistory, State, open_history
from jmsclient.history.sql.drivers import driver_of, run
from tests.support.environment import unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real

SERIALIZABLE = "-c default_transaction_isolation=serializable"
ENGINES = {
    **{level: {"isolation_level": level} for level in ("AUTOCOMMIT", "READ UNCOMMITTED", "REPEATABLE READ", "SERIALIZABLE")},
    "driver autocommit": {"connect_args": {"autocommit": True}},
    "engine on pgbouncer": {},
}
CONNECTIONS = {
    "dict rows": {"row_factory": dict_row},
    "scalar rows, raw cursor": {"row_factory": scalar_row, "cursor_factory": psycopg.RawCursor},
    "serializable server": {"options": SERIALIZABLE},
    "psycopg on pgbouncer": {},
}


def engine_for(url, **options):
    return sqlalchemy.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), **options)


def completion(claim):
    return Complete(trigger="orders", id="1", source="JMSMessageID", token=claim.token, outcome="done", history_ttl=600)


@pytest.fixture(scope="module")
def pgbouncer_url(postgresql):
    program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
    if program is None:
        unavailable("PgBouncer is not installed")
    with postgresql.behind_pgbouncer(program) as url:
        yield url


@pytest.fixture(params=[*ENGINES, *CONNECTIONS])
def history(request):
    name = request.param
    url = request.getfixturevalue("pgbouncer_url" if "pgbouncer" in name else "postgresql_url")
    source = engine_for(url, **ENGINES[name]) if name in ENGINES else lambda: psycopg.connect(url, **CONNECTIONS[name])
    with SqlHistory(source, namespace=uuid4().hex, operation_timeout=30) as opened:
        yield opened
    if name in ENGINES:
        source.dispose()


def test_exactly_one_caller_gets_a_contested_claim(history):
    barrier = threading.Barrier(2)

    def claim(number):
        barrier.wait(30)
        return history.claim("orders", str(number)).claimed

    with ThreadPoolExecutor(2) as pool:
        assert [sum(pool.map(claim, [number] * 2)) for number in range(20)] == [1] * 20


def test_handler_commits_after_its_lease_was_renewed(history):
    claim = history.claim("orders", "1", lease=0.05)
    with history.transaction(completion(claim)) as transaction:
        run(transaction.connection, "SELECT pg_sleep(0.06)")
        history.renew("orders", "1", token=claim.token, lease=60)
        assert not history.claim("orders", "1", take_over=True).claimed
    assert history.lookup("orders", "1").state is State.COMPLETED
    assert history.statistics() == {"completed": 1}


def test_handler_is_rolled_back_if_another_worker_takes_over_its_message(history):
    claim, table = history.claim("orders", "1", lease=0.01), f"effect_{uuid4().hex}"

    def handle():
        with history.transaction(completion(claim)) as transaction:
            run(transaction.connection, f"CREATE TABLE {table} (n INTEGER)")
            wait_until(lambda: history.claim("orders", "1", take_over=True).claimed)

    with pytest.raises((LeaseLostError, HistoryUnavailableError)):
        handle()
    with history.transaction(None) as transaction:
        assert run(transaction.connection, "SELECT to_regclass(?)", (table,)).rows[0][0] is None


def test_handler_connection_keeps_isolation_level_and_row_factory(postgresql_url):
    with SqlHistory(lambda: psycopg.connect(postgresql_url, options=SERIALIZABLE, row_factory=dict_row)) as history:
        history.statistics()
        with history.transaction(None) as transaction:
            assert (
                transaction.connection.execute("SHOW transaction_isolation").fetchone()["transaction_isolation"] == "serializable"
            )


def test_autocommit_engine_survives_a_disconnect_and_stays_in_autocommit(postgresql_url):
    name = uuid4().hex
    engine = engine_for(postgresql_url, isolation_level="AUTOCOMMIT", connect_args={"application_name": name})
    with SqlHistory(engine, namespace=name, operation_timeout=30) as history:
        claim = history.claim("orders", "1")
        with engine.connect() as connection:
            assert driver_of(connection).raw.autocommit
            history.complete_in(connection, "orders", "1", token=claim.token)
        with psycopg.connect(postgresql_url) as other:
            other.execute("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = %s", (name,))
        with pytest.raises(HistoryUnavailableError):
            history.statistics()
        assert history.statistics() == {"completed": 1}
    engine.dispose()


def test_url_history_uses_no_prepared_statements_behind_pgbouncer(pgbouncer_url):
    with open_history(pgbouncer_url, operation_timeout=30) as history, history.transaction(None) as transaction:
        for _ in range(10):
            assert transaction.connection.execute("SELECT count(*) FROM pg_prepared_statements").fetchone() == (0,)


def test_sqlite_row_and_text_factories_do_not_affect_history_queries(tmp_path):
    class Connection(sqlite3.Connection):
        def __init__(self):
            super().__init__(tmp_path / "shop.db", isolation_level=None)
            self.row_factory, self.text_factory = lambda _, row: {"row": row}, bytes

    with SqlHistory(Connection) as history, closing(Connection()) as connection:
        history.complete_in(connection, "orders", "1", token=history.claim("orders", "1").token)
        assert history.statistics() == {"completed": 1}
        assert connection.execute("SELECT 'a'").fetchone() == {"row": (b"a",)}
