"""Tests that PostgreSQL calls time out, a dead worker's locks are released, and slow handlers are not interrupted (TR-49).

These tests mostly wait, so each runs on all routes to the database at once.
"""

import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Complete, SqlHistory, State, open_history
from jmsclient.history.sql.drivers import driver_of, run
from tests.support.environment import unavailable
from tests.support.servers.firewall import Firewall
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real

TIMEOUT = LEASE = 1.0
LONGER_THAN_ALL_LIMITS = 4.0
SOURCES = ("url", "function", "engine", "pinging engine")


def succeeds(call):
    try:
        call()
    except HistoryUnavailableError:
        return False
    return True


def dispose_at_exit(engine, stack):
    """Also close the connections that return later. A handler's monitor may still hold one, which `dispose` would leave open."""
    disposed = threading.Event()

    @sqlalchemy.event.listens_for(engine, "checkin")
    def close_late_connection(_connection, entry):
        if disposed.is_set():
            entry.invalidate()

    stack.callback(engine.dispose)
    stack.callback(disposed.set)


class Route:
    """A history behind a firewall."""

    def __init__(self, source, url, stack, **pool):
        self.direct = url
        self.firewall = stack.enter_context(Firewall(url))
        url, options = self.firewall.url, {"namespace": uuid4().hex, "operation_timeout": TIMEOUT}
        if source == "url":
            history = open_history(url, **options)
        elif source == "function":
            history = SqlHistory(lambda: psycopg.connect(url, prepare_threshold=None), **options)
        else:
            engine = sqlalchemy.create_engine(
                url.replace("postgresql:", "postgresql+psycopg:"),
                pool_pre_ping=source == "pinging engine",
                **pool,
                connect_args={"prepare_threshold": None},
            )
            dispose_at_exit(engine, stack)
            history = SqlHistory(engine, **options)
        self.history = stack.enter_context(history)
        self.lock = f"SELECT pg_try_advisory_xact_lock({uuid4().int >> 70})"

    def claim(self, lease=LEASE):
        wait_until(self.responds)
        reply = self.history.claim("orders", "1", lease=lease, take_over=True)
        self.token = reply.token
        return Complete(trigger="orders", id="1", source="JMSMessageID", token=reply.token, outcome="done", history_ttl=600)

    @contextmanager
    def handling(self, lease=LEASE):
        """Run the block in a handler's transaction that holds an advisory lock. Yield the driver's connection."""
        with self.history.transaction(self.claim(lease)) as transaction:
            assert run(transaction.connection, self.lock).rows[0][0]
            yield driver_of(transaction.connection).raw

    def responds(self):
        return succeeds(self.history.statistics)

    def is_unlocked(self):
        with psycopg.connect(self.direct) as connection:
            return connection.execute(self.lock).fetchone()[0]

    def is_completed(self):
        wait_until(self.responds)
        return self.history.lookup("orders", "1").state is State.COMPLETED


@pytest.fixture(scope="module")
def urls(postgresql):
    program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
    if program is None:
        unavailable("PgBouncer is not installed")
    with postgresql.behind_pgbouncer(program) as pooled:
        yield {"direct": postgresql.url, "PgBouncer": pooled}


def on_every_route(scenario):
    def run_on_route(source, url, name):
        try:
            with ExitStack() as stack:
                scenario(Route(source, url, stack))
        except BaseException as error:
            error.add_note(f"route: {source}, {name}")
            raise

    def test(urls):
        with ThreadPoolExecutor(len(SOURCES) * len(urls)) as pool:
            for future in [pool.submit(run_on_route, source, url, name) for source in SOURCES for name, url in urls.items()]:
                future.result()

    return test


@on_every_route
def test_unanswered_connection_attempt_times_out(route):
    route.firewall.blocking = True
    with pytest.raises(HistoryUnavailableError):
        route.history.claim("orders", "1")
    route.firewall.blocking = False
    wait_until(route.responds)


def test_hung_connection_attempts_do_not_use_up_an_engines_pool(postgresql):
    with ExitStack() as stack:
        route = Route("engine", postgresql.url, stack, pool_size=1, max_overflow=0)
        route.firewall.blocking = True
        assert not route.responds()
        route.firewall.blocking = False
        wait_until(route.responds)


@pytest.mark.parametrize("pool_timeout", [0.01, 30])
def test_history_responds_while_handlers_fill_an_engines_pool(postgresql, pool_timeout, monkeypatch):
    monkeypatch.setattr("jmsclient.history.sql.own_pools.IDLE_TIMEOUT", 0.5)
    with ExitStack() as stack:
        name = uuid4().hex
        route = Route(
            "engine", f"{postgresql.url}?application_name={name}", stack, pool_size=1, max_overflow=0, pool_timeout=pool_timeout
        )
        admin = stack.enter_context(psycopg.connect(postgresql.url, autocommit=True))
        with route.handling():
            assert all(route.history.claim("orders", key).token for key in "234")
        assert route.is_completed()
        sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = %s"
        wait_until(lambda: admin.execute(sessions, [name]).fetchone() == (1,))


def test_commits_do_not_pile_up_behind_a_missing_standby():
    server = PostgresqlServer(postgresql_programs() or unavailable("PostgreSQL is not installed"))
    with ExitStack() as stack:
        stack.callback(server.stop)
        admin = stack.enter_context(psycopg.connect(server.url, autocommit=True))
        history = stack.enter_context(open_history(server.url, operation_timeout=TIMEOUT))
        ids = map(str, itertools.count())

        def claims():
            return succeeds(lambda: history.claim("orders", next(ids)))

        def require(standby):
            admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{standby}'")
            admin.execute("SELECT pg_reload_conf()")

        wait_until(claims)
        require("missing")
        wait_until(lambda: not claims())
        for _ in range(3):
            with pytest.raises(HistoryUnavailableError, match="synchronous standby"):
                history.claim("orders", next(ids))
        assert admin.execute("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").fetchone() == (1,)
        require("")
        wait_until(claims)


@on_every_route
def test_unanswered_history_commit_times_out_and_unlocks_entry(route):
    def error_of_dropped_commit():
        """Return None if the claim timed out before its COMMIT, as it may on the server that all routes share."""
        with pytest.raises(HistoryUnavailableError, match=r"did not respond|statement timeout") as raised:
            route.history.claim("orders", "1")
        return None if route.firewall.drop_at else raised.value

    wait_until(route.responds)
    route.firewall.drop_at = b"COMMIT\0"
    assert "did not respond" in str(wait_until(error_of_dropped_commit))
    wait_until(lambda: succeeds(route.claim))


@on_every_route
def test_unanswered_handler_commit_times_out_and_the_rerun_releases_its_locks(route):
    with pytest.raises(HistoryUnavailableError, match="did not respond"), route.handling(lease=600):
        route.firewall.drop_at = b"COMMIT\0"

    def claim_again():
        route.history.release("orders", "1", token=route.token, to=State.RETRYING)
        route.claim(lease=600)

    wait_until(lambda: succeeds(claim_again) and route.is_unlocked())
    assert not route.is_completed()


@on_every_route
def test_unanswered_rollback_times_out(route):
    def handle():
        with route.handling():
            route.firewall.drop_connections()
            raise KeyError

    with pytest.raises((KeyError, HistoryUnavailableError)):
        handle()


@on_every_route
def test_dropped_connections_are_replaced_before_handler_runs(route):
    completion = route.claim(lease=30)
    with route.history.transaction(None), route.history.transaction(None), route.history.transaction(None):
        pass
    route.firewall.drop_connections()
    with route.history.transaction(completion) as transaction:
        run(transaction.connection, "SELECT 1")
    assert route.is_completed()


@on_every_route
def test_unanswered_handler_statement_times_out_and_takeover_releases_locks(route):
    def handle():
        with route.handling(lease=600) as connection:
            route.firewall.drop_at = b"SELECT 17"
            connection.execute("SELECT 17")

    with pytest.raises(HistoryUnavailableError):
        handle()
    assert not route.is_unlocked()
    token = route.history.lookup("orders", "1").token
    route.history.renew("orders", "1", token=token, lease=0.001)
    route.claim()
    wait_until(route.is_unlocked)


@on_every_route
def test_dead_workers_locks_are_freed_by_an_idle_worker_once_they_block_anyone(route):
    def wait_for_the_lock():
        with psycopg.connect(route.direct) as connection:
            connection.execute(route.lock.replace("_try", ""))

    def handle():
        with route.handling(), ThreadPoolExecutor(1) as pool, open_history(route.direct, namespace="another service") as idle:
            route.firewall.blocking = True
            route.firewall.drop_connections()
            waiter = pool.submit(wait_for_the_lock)
            wait_until(lambda: succeeds(lambda: idle.decided("invoices")) and waiter.done())

    with pytest.raises(HistoryUnavailableError):
        handle()


def test_locks_of_a_lost_rollback_are_freed_after_the_message_is_given_up(postgresql):
    def handle():
        with route.handling(lease=600):
            route.firewall.drop_connections()
            raise KeyError

    with ExitStack() as stack:
        route = Route("url", postgresql.url, stack)
        with pytest.raises(KeyError):
            handle()
        assert not route.is_unlocked()
        wait_until(lambda: succeeds(lambda: route.history.complete("orders", "1", token=route.token, outcome="dead_lettered")))
        wait_until(lambda: succeeds(lambda: route.history.decided("orders")) and route.is_unlocked())


@on_every_route
def test_blocked_handler_disconnects_a_frozen_worker_that_holds_a_lock_past_its_lease(route):
    def wait_for_the_lock():
        with route.history.transaction(None) as transaction:
            run(transaction.connection, route.lock.replace("_try", ""))

    def freeze(pool):
        with route.handling(lease=600) as connection:
            connection.execute("CREATE TEMPORARY TABLE numbers (n INTEGER) ON COMMIT DROP")
            with connection.cursor().copy("COPY numbers FROM STDIN"):
                waiter = pool.submit(wait_for_the_lock)
                pause()
                assert not waiter.done()
                route.history.renew("orders", "1", token=route.history.lookup("orders", "1").token, lease=0.001)
                waiter.result(30)
                outcomes.append("unblocked")

    outcomes = []
    with ThreadPoolExecutor(1) as pool, pytest.raises(HistoryUnavailableError):
        freeze(pool)
    assert outcomes == ["unblocked"]


def pause():
    time.sleep(LONGER_THAN_ALL_LIMITS)


def sleep_between_statements(connection):
    pause()


def run_a_long_statement(connection):
    connection.execute("SELECT pg_sleep(%s)", (LONGER_THAN_ALL_LIMITS,))


def sleep_in_a_failed_savepoint(connection):
    connection.execute("SAVEPOINT attempt")
    with pytest.raises(psycopg.DataError):
        connection.execute("SELECT 1 / 0")
    pause()
    connection.execute("ROLLBACK TO attempt")


def stream_slowly(connection):
    for (number,) in connection.cursor().stream("SELECT generate_series(1, 3)"):
        if number == 1:
            pause()
    assert number == 3


def copy_out_slowly(connection):
    with connection.cursor().copy("COPY (SELECT generate_series(1, 3)) TO STDOUT") as copy:
        pause()
        assert len(list(copy.rows())) == 3


def copy_in_slowly(connection):
    connection.execute("CREATE TEMPORARY TABLE numbers (n INTEGER) ON COMMIT DROP")
    with connection.cursor().copy("COPY numbers FROM STDIN") as copy:
        pause()
        copy.write_row([1])


def produce_parameters_slowly(connection):
    def parameters():
        pause()
        yield (1,)

    connection.cursor().executemany("SELECT %s", parameters())


def pause_between_parameters(connection):
    def parameters():
        yield (1,)
        pause()
        yield (2,)

    connection.cursor().executemany("SELECT %s", parameters())


def sleep_in_a_pipeline(connection):
    with connection.pipeline() as pipeline:
        connection.execute("SELECT 1")
        pipeline.sync()
        pause()


SLOW_HANDLERS = [
    sleep_between_statements,
    run_a_long_statement,
    sleep_in_a_failed_savepoint,
    stream_slowly,
    copy_out_slowly,
    copy_in_slowly,
    produce_parameters_slowly,
    pause_between_parameters,
    sleep_in_a_pipeline,
]


@pytest.mark.parametrize(("source", "server"), [("url", "direct"), ("engine", "PgBouncer")])
def test_slow_handler_commits_without_timing_out(urls, source, server):
    def handle(handler):
        with ExitStack() as stack:
            route = Route(source, urls[server], stack)
            with route.handling() as connection:
                handler(connection)
                assert not route.is_unlocked()
            return route.is_completed()

    with ThreadPoolExecutor(len(SLOW_HANDLERS)) as pool:
        assert all(pool.map(handle, SLOW_HANDLERS))


@on_every_route
def test_unfinished_stream_does_not_block_the_rollback(route):
    def handle():
        with route.handling() as connection:
            rows = connection.cursor().stream("SELECT generate_series(1, 3)")
            raise KeyError(next(rows))

    with pytest.raises(KeyError):
        handle()
    wait_until(route.is_unlocked)
