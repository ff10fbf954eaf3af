"""Tests the paths that send claims and completions together with their COMMIT, and PostgreSQL's prepared statements (TR-36)."""

import itertools
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from uuid import uuid4

import psycopg
import pytest

from jmsclient.errors import IllegalStateError, LeaseLostError
from jmsclient.history import Claim, Complete, Replace, SqlHistory, State
from jmsclient.history.sql.batch import EntryBatch
from jmsclient.history.sql.drivers import run
from jmsclient.history.sql.postgresql.psycopg import PREPARE_AFTER
from tests.support.environment import unavailable
from tests.support.servers import mariadb
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-36")]


class Ledger:
    """A history and a table of effects. It has processed enough messages to use every fast path."""

    def __init__(self, connect):
        self._connect, self._ids, self.table = connect, map(str, itertools.count()), f"effects_{uuid4().hex}"
        self.connections = []
        self.history = SqlHistory(self._open, namespace=self.table, operation_timeout=TIMEOUT)
        self.query(f"CREATE TABLE {self.table} (name VARCHAR(20))")
        for _ in range(3 * PREPARE_AFTER):
            self.process()

    def _open(self):
        self.connections.append(connection := self._connect())
        return connection

    def query(self, statement, values=()):
        with closing(self._connect()) as connection:
            rows = run(connection, statement, values).rows
            connection.commit()
        return rows

    def claim(self, *ids, token="mine"):
        claims = [Claim(trigger="t", id=id_, token=token, lease=600, take_over=True, despite_loss=True) for id_ in ids]
        return self.history.exchange(claims)

    def process(self, *ids, then=lambda connection: None):
        """Claim the ids, or a new one, and run a handler that writes an effect for each and calls `then`."""
        ids = ids or [next(self._ids)]
        assert all(reply.done for reply in self.claim(*ids))
        with self.history.transaction([Complete(trigger="t", id=id_, token="mine") for id_ in ids]) as transaction:
            for id_ in ids:
                run(transaction.connection, f"INSERT INTO {self.table} VALUES (?)", (id_,))
            return then(transaction.connection)

    def result(self, id_):
        """Return the id's state and the number of its effects."""
        [(effects,)] = self.query(f"SELECT count(*) FROM {self.table} WHERE name = ?", (id_,))
        return self.history.lookup("t", id_).state, effects


@pytest.fixture(params=["PostgreSQL", "PgBouncer", "MariaDB"])
def ledger(request):
    with ExitStack() as stack:
        if request.param == "MariaDB":
            connect = partial(mariadb.connect, request.getfixturevalue("mysql_url"))
        elif request.param == "PostgreSQL":
            connect = partial(psycopg.connect, request.getfixturevalue("postgresql_url"))
        else:
            program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer") or unavailable("PgBouncer is not installed")
            url = stack.enter_context(request.getfixturevalue("postgresql").behind_pgbouncer(program))
            connect = partial(psycopg.connect, url, prepare_threshold=None)
        ledger = Ledger(connect)
        stack.enter_context(ledger.history)
        yield ledger


def prepared_names(connection):
    return {name for (name,) in run(connection, "SELECT name FROM pg_prepared_statements").rows if name.startswith("jmsclient")}


@pytest.mark.parametrize(("ledger", "count"), [("PostgreSQL", 2), ("PgBouncer", 0)], indirect=["ledger"])
def test_statements_are_prepared_only_without_a_pooler(ledger, count):
    assert len(ledger.process(then=prepared_names)) == count


@pytest.mark.parametrize("ledger", ["PostgreSQL"], indirect=True)
def test_message_needs_three_round_trips_besides_the_handlers(ledger, monkeypatch):
    trips, wait = [], psycopg.Connection.wait
    monkeypatch.setattr("jmsclient.history.sql.failover.FailoverDetector.watch", lambda _: None)
    monkeypatch.setattr(psycopg.Connection, "wait", lambda *args, **options: trips.append(1) or wait(*args, **options))
    for _ in range(3 * PREPARE_AFTER):  # a new connection needs more at first
        trips.clear()
        ledger.process()
    assert len(trips) == 3 + 1


@pytest.mark.parametrize("ledger", ["PostgreSQL"], indirect=True)
def test_deallocated_statements_fail_neither_a_completion_nor_a_claim(ledger):
    def deallocate_everywhere(_):
        for connection in ledger.connections:
            connection.pgconn.exec_(b"DEALLOCATE ALL")

    ledger.process("a", then=deallocate_everywhere)
    with ledger.history.transaction(None):  # the claim now gets another connection
        ledger.process("b")
    assert ledger.result("a") == ledger.result("b") == (State.COMPLETED, 1)


def test_claims_of_new_and_known_ids_get_their_own_replies(ledger):
    ledger.process("done")
    ledger.claim("busy", token="other")
    replies = ledger.claim("new", "done", "busy")
    assert [(reply.done, reply.entry and reply.entry.state) for reply in replies] == [
        (True, None),
        (False, State.COMPLETED),
        (False, State.PROCESSING),
    ]
    replies = [replies[0], *ledger.claim("x", "y")]
    entries = [ledger.history.lookup("t", id_) for id_ in ("new", "x", "y")]
    assert [(reply.attempt, reply.fencing_token) for reply in replies] == [(1, entry.fencing_token) for entry in entries]


def test_ids_with_special_characters_are_stored_unchanged(ledger):
    ids = ["it's?", "100%s\\", "é; COMMIT"]
    ledger.process(*ids)
    assert [ledger.result(id_) for id_ in ids] == [(State.COMPLETED, 1)] * 3


def test_one_lost_lease_commits_nothing(ledger):
    def take_over_b(_):
        ledger.query("UPDATE jmsclient_entries SET token = 'other' WHERE namespace = ? AND id = 'b'", (ledger.table,))

    with pytest.raises(LeaseLostError, match="id 'b'"):
        ledger.process("a", "b", then=take_over_b)
    assert ledger.result("a") == ledger.result("b") == (State.PROCESSING, 0)


def test_entry_that_needs_the_general_path_commits_with_the_others(ledger):
    def expire_b(_):
        ledger.query("UPDATE jmsclient_entries SET expires_at = 0 WHERE namespace = ? AND id = 'b'", (ledger.table,))

    ledger.process("a", "b", then=expire_b)
    assert ledger.result("a") == ledger.result("b") == (State.COMPLETED, 1)


def test_handler_that_rolls_back_does_not_complete_its_message(ledger):
    with pytest.raises(IllegalStateError, match="committed or rolled back"):
        ledger.process("a", then=lambda connection: connection.rollback())
    assert ledger.result("a") == (State.PROCESSING, 0)


def test_postgresql_replaces_unchanged_records_without_reading_them(postgresql_url, monkeypatch):
    record = partial(Replace, trigger="t", id="a\\b", source="steps")
    with SqlHistory(partial(psycopg.connect, postgresql_url), namespace=uuid4().hex, operation_timeout=TIMEOUT) as history:
        history.trust()
        with monkeypatch.context() as patch:
            patch.delattr(EntryBatch, "_load")
            replies = history.exchange([record(token="first", value=b"1")])
            claim = Claim(trigger="t", id="other", token="mine", despite_loss=True)
            replies += history.exchange([record(token="second", expected="first", value=b"2"), claim])
        assert [reply.done for reply in replies] == [True] * 3
        assert history.lookup("t", "a\\b", source="steps").value == b"2"


RECORD = partial(Replace, trigger="t", source="steps", value=b"1")


def test_unchanged_records_are_replaced_together_with_their_commit(ledger, monkeypatch):
    history, [(version,)] = ledger.history, ledger.query("SELECT version()")
    with monkeypatch.context() as patch:
        if "PostgreSQL" in version or "MariaDB" in version:  # MySQL has no anonymous blocks, and takes the general path
            patch.delattr(EntryBatch, "exchange")
        for number in range(3 * PREPARE_AFTER):
            replacement = RECORD(id="a", token=str(number), expected=str(number - 1) if number else None, value=b"'?%\xff")
            assert all(reply.done for reply in history.exchange([replacement, RECORD(id=f"new-{number}", token="t")]))
    stored = history.lookup("t", "a", source="steps")
    assert (stored.state, stored.token, stored.value) == (State.RECORD, replacement.token, replacement.value)


def test_racing_replacements_have_one_winner_and_spare_their_neighbours(ledger):
    def race(expected, token):
        return ledger.history.exchange([RECORD(id="shared", token=token, expected=expected), RECORD(id=token, token=token)])

    winner = None
    with ThreadPoolExecutor(4) as threads:
        for _ in range(10 * PREPARE_AFTER):
            tokens = [uuid4().hex for _ in range(4)]
            replies = list(threads.map(partial(race, winner), tokens))
            [winner] = [token for token, (shared, _) in zip(tokens, replies, strict=True) if shared.done]
            assert all(own.done for _, own in replies)


def test_racing_creations_do_not_deadlock_beside_refused_replacements(ledger):
    def race(id_, number):
        refused = [RECORD(id="taken", token="other"), RECORD(id=f"{id_}-missing", token="t", expected="gone")][number % 2]
        return ledger.history.exchange([RECORD(id=id_, token=str(number)), refused, RECORD(id=f"{id_}-own{number}", token="t")])

    ledger.history.exchange([RECORD(id="taken", token="first")])
    with ThreadPoolExecutor(6) as threads:
        for id_ in map(str, range(50)):
            replies = [[reply.done for reply in each] for each in threads.map(partial(race, f"record{id_}"), range(6))]
            assert sorted(replies) == [[False, False, True]] * 5 + [[True, False, True]]


def test_expired_record_counts_as_missing(ledger):
    history = ledger.history
    history.exchange([RECORD(id="a", token="first", history_ttl=0.001)])
    wait_until(lambda: history.lookup("t", "a", source="steps") is None)
    assert not history.exchange([RECORD(id="a", token="second", expected="first")])[0].done
    assert history.exchange([RECORD(id="a", token="third")])[0].done
    assert history.lookup("t", "a", source="steps").token == "third"
