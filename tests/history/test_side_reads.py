"""A `Read` of an absent record costs no round trip beside other commands, and one of a stored record is answered."""

import itertools
import select
import socket
import threading
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from jmsclient.history import Claim, CommandBatch, Complete, Read, Replace, State, open_history
from jmsclient.history.sql import store
from jmsclient.history.sql.postgresql.psycopg import PREPARE_AFTER
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


class CountingProxy:
    """Forwards `url` to a server, and counts the requests that follow a response."""

    def __init__(self, url):
        self.trips = 0
        self._target = urlsplit(url)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{self._target.port}", f":{self._listener.getsockname()[1]}")
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, client):
        with suppress(OSError), client, socket.create_connection((self._target.hostname, self._target.port)) as server:
            was_answered = True
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 20):
                self.trips += source is client and was_answered
                was_answered = source is server
                (client if was_answered else server).sendall(data)


@pytest.fixture(params=["postgresql", "asyncpg", "mariadb", "mysql", "redis", "compact"])
def counted(request, monkeypatch):
    """Yield a history and its proxy. "mysql" is MariaDB without the compound statements that MySQL lacks."""
    monkeypatch.setattr("jmsclient.history.sql.failover.FailoverDetector.watch", lambda _: None)  # timers add unrelated queries
    monkeypatch.setattr("jmsclient.history.sweeper.Sweeper.watch", lambda *_: None)
    if request.param == "mysql":
        monkeypatch.setattr("jmsclient.history.sql.mysql.pymysql.PymysqlDriver.has_blocks", False)
    if request.param in ("redis", "compact"):
        url = request.getfixturevalue("start_redis")().url + ("?compact=yes" if request.param == "compact" else "")
    else:
        url = request.getfixturevalue("mysql_url" if request.param in ("mariadb", "mysql") else "postgresql_url")
    if request.param == "asyncpg":
        url = url.replace("postgresql:", "postgresql+asyncpg:")
    with ExitStack() as stack:
        proxy = stack.enter_context(closing(CountingProxy(url)))
        yield stack.enter_context(open_history(proxy.url, namespace=uuid4().hex, operation_timeout=30)), proxy


def batch(like, ids, token="mine"):
    return CommandBatch(like(trigger="t", id="", token=""), ids, [token] * len(ids))


def claims(ids):
    return [batch(partial(Claim, take_over=True, despite_loss=True), ids)]


def completions(ids):
    return [batch(Complete, ids)]


def replacements(ids):
    return [CommandBatch.of(Replace(trigger="t", id=id_, source="steps", token="mine", value=b"1")) for id_ in ids]


def reads(ids):
    return batch(partial(Read, source="line"), ids, token="")


def write_line(history, id_, **settings):
    assert history.exchange([Replace(trigger="t", id=id_, source="line", token="mine", value=b"line", **settings)])[0].done


def use_a_transaction(history):
    """Make the trigger's claims take the path of a handler that has a `HistoryTransaction`."""
    history.begin(claims(["first"])).replies()
    with history.transaction(Complete(trigger="t", id="first", token="mine")):
        pass


def test_absent_records_cost_no_round_trip(counted, monkeypatch):
    history, proxy = counted
    # This shortcut takes no reads, so compare replacements on the path that does.
    monkeypatch.setattr(store, "_are_plain_replacements", lambda _: False)
    numbers = map(str, itertools.count())
    write_line(history, "expired", history_ttl=0.001)
    wait_until(lambda: history.lookup("t", "expired", source="line") is None)

    def trips(size, *, with_reads):
        ids = list(itertools.islice(numbers, size))
        others = [f"other {id_}" for id_ in ids]
        counts = []
        for batches in (
            claims(ids),
            replacements(ids),
            claims(others) + completions(ids) + replacements(["mixed " + ids[0]]),
            completions(others),
            claims(ids),
        ):
            asked = [reads([*ids[1:], "expired"]), reads(ids)] if with_reads else []
            before = proxy.trips
            replies = history.begin(asked + batches).replies()
            counts.append(proxy.trips - before)
            assert [(reply.done, reply.entry) for part in replies[: len(asked)] for reply in part] == [(False, None)] * (
                2 * size * with_reads
            )
        return counts

    def compare():
        for _ in range(PREPARE_AFTER):
            trips(1, with_reads=True), trips(1, with_reads=False)
        for size in (1, 3, 150):
            assert trips(size, with_reads=True) == trips(size, with_reads=False), size

    compare()
    if history.transactional:
        use_a_transaction(history)
        compare()


@pytest.mark.parametrize("ids", [["a"], ["a", "b\\'?", "c"]])
def test_record_is_seen_by_the_next_claims_of_a_transactional_handler(counted, ids):
    history, _ = counted
    if history.transactional:
        use_a_transaction(history)
    for number in range(2 * PREPARE_AFTER):
        keys = [f"{id_}{number}" for id_ in ids]
        history.begin([reads(keys), *claims([f"earlier {number}"])]).replies()
        write_line(history, keys[-1])
        lines, claimed = history.begin([reads(keys), *claims(keys)]).replies()
        assert [reply.entry and reply.entry.value for reply in lines] == [None] * (len(ids) - 1) + [b"line"]
        assert [(reply.done, reply.entry, reply.attempt) for reply in claimed] == [(True, None, 1)] * len(ids)


def test_claim_beside_a_read_stores_what_it_replies(counted):
    history, _ = counted
    _, [reply] = history.begin([reads(["a"]), *claims(["a"])]).replies()
    entry = history.lookup("t", "a")
    assert (entry.state, entry.token, entry.fencing_token) == (State.PROCESSING, "mine", reply.fencing_token)
    assert 0 < entry.lease_left <= 30
    assert entry.fencing_token / 1e6 == pytest.approx(time.time(), abs=600)
    history.begin(completions(["a"])).replies()
    [read], _ = history.begin([batch(Read, ["a"], token=""), *claims(["b"])]).replies()
    assert read.entry.state is State.COMPLETED
