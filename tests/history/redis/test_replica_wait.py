"""A write of outbox messages waits briefly for a connected replica (TR-51)."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from jmsclient.history import open_history
from jmsclient.history.commands import CommandBatch, Complete, Outgoing
from jmsclient.history.redis import replica_wait
from tests.support.servers.redis import retry_until
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.rule("TR-51")]
_numbers = count()


@pytest.fixture
def primary(start_redis):
    return start_redis("--repl-diskless-sync-delay", "0")


@pytest.fixture
def history(primary):
    with open_history(primary.url) as history:
        yield history


@pytest.fixture
def replica(start_redis, primary):
    replica = start_redis("--replicaof", f"127.0.0.1 {primary.port}")
    retry_until(lambda: re.search(rb"state=online,offset=[1-9]", write_and_read_replication(primary)))
    yield replica
    replica.resume()


def write_and_read_replication(primary):
    primary.execute("SET", "moves the offset", 1)
    return primary.execute("INFO", "replication")


def completion():
    name = str(next(_numbers))
    return Complete(trigger="orders", id=name, token=name, outgoing=[Outgoing("queue:///invoices", "", name.encode())])


def store(history):
    assert history.exchange([completion()])[0].done


def waits(server):
    calls = re.search(rb"cmdstat_wait:calls=(\d+)", server.execute("INFO", "commandstats"))
    return int(calls[1]) if calls else 0


def test_replica_has_the_message_when_the_write_returns(replica, history, monkeypatch):
    monkeypatch.setattr(history._replica_wait, "_seconds", 1.5)  # the machine may be busy
    replica.execute("CLIENT", "PAUSE", 200, "WRITE")  # delays the replication, but not the reads
    store(history)
    assert replica.execute("ZCARD", "jmsclient:outbox:{default:orders}:waiting:queue%3A///invoices") == 1


def test_completion_without_messages_does_not_wait(primary, replica, history):
    history.exchange([Complete(trigger="orders", id="1", token="1")])
    assert waits(primary) == 0


def test_write_without_a_replica_is_one_request(history, monkeypatch):
    store(history)
    monkeypatch.setattr(history._connections, "execute", lambda *_: pytest.fail("a second request"))
    monkeypatch.setattr(history._connections, "connection", lambda *_: pytest.fail("a second request"))
    store(history)


def test_calls_share_one_wait(primary, replica, history):
    store(history)
    calls = [history.begin([CommandBatch.of(completion())]) for _ in range(8)]
    wait_until(lambda: history.outbox.backlog("orders")[0].waiting == 9)
    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(lambda call: call.replies()[0][0].done, calls))
    assert waits(primary) <= 2


def test_wait_is_skipped_after_a_timeout_until_the_replica_has_caught_up(primary, replica, history, monkeypatch):
    replica.pause()
    with monkeypatch.context() as patch:
        patch.setattr(replica_wait, "REPORT_DELAY", 0.0)
        for _ in range(5):
            store(history)
    assert waits(primary) == 1
    replica.resume()
    wait_until(lambda: store(history) or waits(primary) > 1)


def test_replica_that_stays_far_behind_has_not_caught_up(monkeypatch):
    monkeypatch.setattr(replica_wait, "REPORT_DELAY", 0.0)
    lag = replica_wait._Lag(100)
    offsets = [(200, 50), (300, 150), (400, 250), (500, 450)]
    assert [lag.has_ended(replica_wait.Replication(b"id", *pair)) for pair in offsets] == [False, False, False, True]
