"""A write of outbox messages waits briefly for a connected replica (TR-51)."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
import redis

from jmsclient.history import open_history
from jmsclient.history.commands import CommandBatch, Complete, Outgoing, Park
from jmsclient.history.redis import replica_wait
from tests.support.servers.redis import retry_until
from tests.support.waiting import TIMEOUT, wait_until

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


def test_early_replies_leave_the_wait_to_the_background(primary, replica, history, monkeypatch):
    monkeypatch.setattr(history._replica_wait, "_seconds", 1.5)
    replica.pause()
    [[reply]], replication = history.begin([CommandBatch.of(completion())]).early_replies()
    assert (reply.done, replication.done()) == (True, False)
    replica.resume()
    assert (replication.result(TIMEOUT), waits(primary)) == (None, 1)


def test_wait_on_another_master_fails(replica, history):
    earlier_master = replica_wait.Replication(b"0" * 40, 1, 1)
    with pytest.raises(redis.ConnectionError, match="another server has become the master"):
        history._replica_wait.wait("jmsclient:mark", earlier_master, despite_lag=False)


def test_parked_message_waits_if_only_the_client_may_call_info(start_redis, monkeypatch, tmp_path):
    (tmp_path / "rename.conf").write_text("rename-command INFO NEWS")
    primary = start_redis("--repl-diskless-sync-delay", "0", "--include", str(tmp_path / "rename.conf"))
    start_redis("--replicaof", f"127.0.0.1 {primary.port}")
    retry_until(lambda: b"state=online" in primary.execute("NEWS", "replication"))
    with open_history(primary.url) as history:
        execute, sent = history._connections.execute, []

        def rename(pool, requests):
            sent.extend(request[0] for request in requests)
            return execute(pool, [("NEWS", *request[1:]) if request[0] == "INFO" else request for request in requests])

        monkeypatch.setattr(history._connections, "execute", rename)
        store(history)
        assert "WAIT" not in sent
        history.exchange([Park(trigger="orders", id="17", token="t", envelope=b"copy", reason="timeout")])
        assert sent.count("WAIT") == 1
