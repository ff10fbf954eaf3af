"""A worker refuses a Redis that can lose entries, and a parked message waits for a replica."""

import shlex

import fakeredis
import pytest
import redis

from jmsclient import ConfigurationError, Worker
from jmsclient.cli.main import main
from jmsclient.history import RedisHistory, open_history
from jmsclient.history.commands import Park
from jmsclient.history.redis import durability
from jmsclient.testing import TestBroker
from tests.support.environment import needs_lua
from tests.support.recorded import named
from tests.support.servers.redis import retry_until
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-52")
VOLATILE, EVICTING = ("--appendonly", "no"), ("--maxmemory-policy", "volatile-lru", "--maxmemory", "1gb")


def shop(url, history):
    worker = Worker(url, history=history)
    worker.ran = []

    @worker.trigger("orders")
    def book(order: str):
        worker.ran.append(order)

    return worker


def runs_an_order(history):
    with TestBroker() as broker, shop(broker.url, history) as worker:
        broker.send("orders", "17")
        wait_until(lambda: worker.ran)
    return worker.ran == ["17"]


def start_pair(start_redis):
    primary = start_redis(*VOLATILE, "--repl-diskless-sync-delay", "0")
    replica = start_redis(*VOLATILE, "--replicaof", f"127.0.0.1 {primary.port}")
    retry_until(lambda: b"state=online" in primary.execute("INFO", "replication"))
    return primary, replica


@pytest.mark.real
@pytest.mark.parametrize(
    ("options", "settings"),
    [
        (VOLATILE, "appendonly yes"),
        ((*VOLATILE, "--save", "60 1"), "appendonly yes"),
        (EVICTING, "maxmemory-policy noeviction"),
        ((*VOLATILE, *EVICTING), "maxmemory-policy noeviction appendonly yes"),
    ],
)
def test_server_that_forgets_is_refused_unless_the_history_accepts_it(start_redis, options, settings):
    server = start_redis(*options)
    command = f"redis-cli -h 127.0.0.1 -p {server.port} CONFIG SET {settings}"
    with pytest.raises(ConfigurationError, match=f"run `{command}`, and only then .* managed service.* may_forget=yes") as raised:
        runs_an_order(server.url)
    assert ("parameter group" in str(raised.value)) == ("noeviction" in settings)
    assert ("add or restore a replica" in str(raised.value)) == ("appendonly" in settings)
    assert runs_an_order(f"{server.url}?may_forget=yes")
    with RedisHistory(redis.Redis("127.0.0.1", server.port), may_forget=True) as history:
        assert runs_an_order(history)
    server.execute("CONFIG", "SET", *settings.split())
    assert runs_an_order(server.url)


@pytest.mark.real
def test_replica_stands_in_for_the_append_only_file(start_redis):
    primary, _ = start_pair(start_redis)
    assert runs_an_order(primary.url)


@pytest.mark.real
@pytest.mark.slow
def test_worker_starts_after_a_failover_and_while_the_replica_is_away(start_redis):
    primary, replica = start_pair(start_redis)
    replica.execute("REPLICAOF", "NO", "ONE")
    retry_until(lambda: b"connected_slaves:0" in primary.execute("INFO", "replication"))
    assert runs_an_order(primary.url)
    assert runs_an_order(replica.url)
    primary.execute("CONFIG", "SET", "repl-backlog-ttl", 1)
    retry_until(lambda: b"repl_backlog_active:0" in primary.execute("INFO", "replication"))
    with pytest.raises(ConfigurationError, match="add or restore a replica"):
        runs_an_order(primary.url)


@pytest.mark.real
@pytest.mark.parametrize("rights", [(), ("-info",), ("-config",)])
def test_evicting_policy_without_a_limit_is_accepted(start_redis, events, rights):
    server = start_redis("--maxmemory-policy", "allkeys-lru")
    server.execute("ACL", "SETUSER", "worker", "on", ">secret", "allkeys", "+@all", *rights)
    assert runs_an_order(f"redis://worker:secret@127.0.0.1:{server.port}/0")
    assert not named(events, "history_evicts")


@pytest.mark.real
def test_hidden_limit_counts_as_a_limit(start_redis, monkeypatch):
    server = start_redis("--maxmemory-policy", "allkeys-lru")
    server.execute("ACL", "SETUSER", "worker", "on", ">secret", "allkeys", "+@all", "-config")
    read_info = durability.read_info
    monkeypatch.setattr(durability, "read_info", lambda *args: {k: v for k, v in read_info(*args).items() if k != "maxmemory"})
    with pytest.raises(ConfigurationError, match=f"-p {server.port} --user worker --askpass CONFIG SET maxmemory-policy") as raised:
        runs_an_order(f"redis://worker:secret@127.0.0.1:{server.port}/0")
    assert "secret" not in str(raised.value)


@pytest.mark.real
def test_trust_command_refuses_what_a_worker_refuses(start_redis, capsys, events):
    server = start_redis(*VOLATILE)
    assert main(["history", "trust", server.url]) != 0
    assert "CONFIG SET appendonly yes" in capsys.readouterr().err
    assert server.execute("DBSIZE") == 0
    assert runs_an_order(f"{server.url}?may_forget=yes")
    advised = named(events, "history_lost")[0].text.split("`")[1]
    assert main(shlex.split(advised)[1:]) == 0


@pytest.mark.real
def test_server_that_hides_its_settings_is_accepted(start_redis):
    server = start_redis(*VOLATILE, *EVICTING)
    server.execute("ACL", "SETUSER", "worker", "on", ">secret", "allkeys", "+@all", "-info", "-config")
    assert runs_an_order(f"redis://worker:secret@127.0.0.1:{server.port}/0")


@needs_lua
def test_fakeredis_is_accepted():
    assert runs_an_order(RedisHistory(fakeredis.FakeRedis()))


@pytest.mark.real
@pytest.mark.slow
def test_server_that_was_down_at_the_start_is_unavailable_until_it_passes(start_redis, events):
    server = start_redis(*VOLATILE)
    server.stop()
    with TestBroker() as broker, shop(broker.url, server.url) as worker:
        server.start()
        broker.send("orders", "17")
        wait_until(lambda: named(events, "history_refuses_writes"))
        assert "CONFIG SET appendonly yes" in named(events, "history_refuses_writes")[0].text
        assert worker.ran == []
        server.execute("CONFIG", "SET", "appendonly", "yes")
        wait_until(lambda: worker.ran == ["17"])


@pytest.mark.parametrize(
    ("create", "text"),
    [
        (lambda: open_history("redis://localhost?may_forget=perhaps"), "expected yes or no"),
        (lambda: RedisHistory(fakeredis.FakeRedis(), may_forget="no"), "expected True or False"),
    ],
)
def test_invalid_may_forget_is_refused(create, text):
    with pytest.raises(ConfigurationError, match=text):
        create()


def park(history, id_):
    return history.exchange([Park(trigger="orders", id=id_, token=id_, envelope=b"copy", reason="abandoned")])[0].done


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.rule("TR-51")
def test_parking_waits_briefly_for_a_replica_and_a_claim_does_not(start_redis):
    primary, replica = start_pair(start_redis)
    with open_history(primary.url) as history, open_history(replica.url) as copy:
        history.claim("orders", "1")
        wait_until(lambda: copy.lookup("orders", "1"))
        assert b"cmdstat_wait" not in primary.execute("INFO", "commandstats")
        replica.execute("CLIENT", "PAUSE", 200, "WRITE")  # delays the replication, but not the reads
        assert park(history, "2")
        assert [parked.id for parked in copy.in_doubt("orders")] == ["2"]
        replica.pause()
        assert park(history, "3")
