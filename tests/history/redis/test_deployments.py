"""Tests the Redis history on real servers with ACLs, TLS, Sentinel and Redis Cluster."""

from __future__ import annotations

import logging
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, nullcontext
from pathlib import Path
from typing import Any

import pytest
import redis

from jmsclient.cli.main import main
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.events import Event
from jmsclient.history import Claim, Complete, Park, Reply, State, open_history
from jmsclient.history.commands import CommandBatch
from jmsclient.history.redis import scripts
from jmsclient.history.redis.servers import open_servers
from jmsclient.history.redis.store import RedisHistory
from jmsclient.history.redis.url import parse_address
from tests.support.certificates import issue
from tests.support.history import trust
from tests.support.servers.redis import RedisServer, free_port, retry_until
from tests.support.servers.redis_cluster import (
    cluster_url,
)
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.real
TRIGGER = "orders"
Start = Callable[..., RedisServer]


# -- users and TLS ----------------------------------------------------------------------------------------------------

GUIDE = Path(__file__).parents[3] / "docs/howto/redis.md"
ACL_RULES = GUIDE.read_text(encoding="utf-8").partition("~jmsclient:*")[2].partition("```")[0]


@pytest.mark.parametrize("compact", ["no", "yes"])
def test_documented_acl_permissions_are_sufficient(start_redis: Start, compact: str) -> None:
    server = start_redis("--repl-diskless-sync-delay", "0")
    start_redis("--replicaof", f"127.0.0.1 {server.port}")
    retry_until(lambda: b"state=online" in server.execute("INFO", "replication"))
    server.execute("ACL", "SETUSER", "worker", "on", ">p@ss/word", "~jmsclient:*", *ACL_RULES.split())
    server.execute("ACL", "SETUSER", "default", "off")
    with open_history(
        f"redis://worker:p%40ss%2Fword@127.0.0.1:{server.port}/3?confirm=replicas(1)&compact={compact}", operation_timeout=20
    ) as history:
        history.check()
        run_all_operations(history)
    with open_history(server.url) as anonymous, pytest.raises(HistoryUnavailableError, match="Authentication"):
        anonymous.claim(TRIGGER, "1")


def run_all_operations(history: RedisHistory) -> None:
    """Run each history command and query once."""
    for subject in "abc":  # a cluster stores these subjects on different nodes
        history.notices.post(subject, "name", "text", 600)
        assert [notice.text for notice in history.notices.read(subject)] == ["text"]
    for id_ in ("1", "2"):
        history.claim(TRIGGER, id_, token="a")
    history.renew(TRIGGER, "1", token="a")
    history.complete(TRIGGER, "1", token="a")
    history.release(TRIGGER, "2", token="a", to=State.RETRYING)
    history.release(TRIGGER, "2", token="a")
    history.park(TRIGGER, "3", token="a", envelope=b"x", reason="r")
    history.park("other", "4", token="a", envelope=b"y", reason="r")
    # A set, because the order of similar ages across nodes is undefined.
    assert {parked.id for parked in history.in_doubt()} == {"3", "4"}
    history.decide(TRIGGER, "3", "new", by="me")
    assert [parked.id for parked in history.decided(TRIGGER)] == ["3"]
    (claimed,) = history.exchange([Claim(trigger=TRIGGER, id="3", token="b", decided=True)])
    assert claimed.done
    history.complete(TRIGGER, "3", token="b")
    assert history.statistics() == {"completed": 2, "in_doubt": 1, "retrying": 1}
    assert history.size().ids == 4
    assert [report.key for report in history.reports(state="parked", on_gap=str)] == ["4"]
    entry = history.lookup(TRIGGER, "1")
    assert entry is not None
    assert entry.state is State.COMPLETED


@pytest.fixture
def certificates(tmp_path: Path) -> Path:
    """Create a CA and a server certificate for 127.0.0.1, and return their folder."""
    ca = issue("authority").write(tmp_path / "ca")
    issue("server", ca, ["127.0.0.1"]).write(tmp_path / "server")
    return tmp_path


@pytest.fixture
def tls_server(start_redis: Start, certificates: Path) -> RedisServer:
    port = free_port()
    names = {"cert-file": "server.pem", "key-file": "server.key", "ca-cert-file": "ca.pem"}
    options = [part for name, file in names.items() for part in (f"--tls-{name}", str(certificates / file))]
    return start_redis("--port", "0", "--tls-port", str(port), "--tls-auth-clients", "no", *options, port=port)


def test_tls_verifies_server_unless_verification_is_disabled(tls_server: RedisServer, certificates: Path) -> None:
    url = f"rediss://127.0.0.1:{tls_server.port}/0"
    with open_history(f"{url}?ssl_ca_certs={certificates / 'ca.pem'}") as history:
        assert history.claim(TRIGGER, "1").claimed
    with open_history(url) as unknown, pytest.raises(HistoryUnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
        unknown.claim(TRIGGER, "1")
    another_name = url.replace("127.0.0.1", "localhost")
    with (
        open_history(f"{another_name}?ssl_ca_certs={certificates / 'ca.pem'}") as history,
        pytest.raises(HistoryUnavailableError, match=r"Hostname mismatch|localhost"),
    ):
        history.claim(TRIGGER, "1")
    with open_history(f"{url}?ssl_cert_reqs=none&ssl_check_hostname=false") as history:
        assert history.claim(TRIGGER, "2").claimed


# -- Sentinel ---------------------------------------------------------------------------------------------------------


@pytest.fixture
def sentinel_setup(start_redis: Start, tmp_path: Path) -> Iterator[tuple[str, RedisServer, RedisServer]]:
    """Start a primary, a replica and one Sentinel. Yield the Sentinel URL, the primary and the replica."""
    primary = start_redis("--repl-diskless-sync-delay", "0")
    replica = start_redis("--replicaof", f"127.0.0.1 {primary.port}", "--repl-diskless-sync-delay", "0")
    retry_until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
    port = free_port()
    file = tmp_path / "sentinel.conf"
    file.write_text(
        f"port {port}\nbind 127.0.0.1\ndir {tmp_path}\nsentinel monitor shop 127.0.0.1 {primary.port} 1\n"
        "sentinel down-after-milliseconds shop 300\nsentinel failover-timeout shop 2000\n"
    )
    with (tmp_path / "sentinel.log").open("wb") as log:
        process = subprocess.Popen(["redis-server", str(file), "--sentinel"], stdout=log, stderr=log)
    try:
        yield f"redis+sentinel://127.0.0.1:1,127.0.0.1:{port}/shop/0", primary, replica
    finally:
        process.kill()
        process.wait(10)


def sentinel_port(url: str) -> int:
    return int(url.rpartition(":")[2].partition("/")[0])


@pytest.mark.rule("TR-53")
def test_history_continues_in_cautious_mode_after_sentinel_failover(sentinel_setup: tuple[str, RedisServer, RedisServer]) -> None:
    url, primary, replica = sentinel_setup
    with redis.Redis(port=sentinel_port(url)) as sentinel:
        retry_until(lambda: sentinel.sentinel_slaves("shop"))
    with open_history(f"{url}?confirm=replicas(1)") as history:
        history.claim(TRIGGER, "1", token="a")
        history.trust()
        assert history.exchange([Claim(trigger=TRIGGER, id="2", token="b", delivery_count=2)])[0].done
    with open_history(url) as history:
        history.claim(TRIGGER, "unconfirmed")
        retry_until(lambda: replica.execute("KEYS", "*unconfirmed"))
        primary.stop()
        assert exchange_with_retries(history, Complete(trigger=TRIGGER, id="1", token="a"))[0].done
        lost = history.exchange([Claim(trigger=TRIGGER, id="3", token="c", delivery_count=2)])[0]
        assert (lost.done, lost.cautious) == (False, True)
    assert b"role:master" in replica.execute("INFO", "replication")


def exchange_with_retries(history: RedisHistory, *commands: object) -> list[Reply]:
    """Retry the commands with the same tokens until the history replies, as a trigger does."""
    replies: list[Reply] = []

    def try_exchange() -> bool:
        try:
            replies[:] = history.exchange(commands)  # type: ignore[arg-type]
        except HistoryUnavailableError:
            return False
        return True

    retry_until(try_exchange, timeout=20.0)
    return replies


def test_unreachable_sentinels_raise_history_unavailable() -> None:
    with open_history("redis+sentinel://:s3cret@127.0.0.1:1,127.0.0.1:2/shop?sentinel_password=s3cret") as history:
        with pytest.raises(HistoryUnavailableError) as raised:
            history.claim(TRIGGER, "1")
        assert repr(history) == "RedisHistory('redis 127.0.0.1:1,127.0.0.1:2/shop/0', namespace='default')"
    assert "s3cret" not in str(raised.value)


# -- cluster ----------------------------------------------------------------------------------------------------------


TRIGGERS = [f"queue:///{name}" for name in ("orders", "bills", "prices", "parcels", "people", "ships")]


@pytest.mark.parametrize("compact", ["no", "yes"])
def test_cluster_supports_all_history_operations(cluster: list[RedisServer], compact: str) -> None:
    for node in cluster:
        node.execute("ACL", "SETUSER", "worker", "on", ">secret", "~jmsclient:*", *ACL_RULES.split())
    with open_history(
        cluster_url(cluster).replace("//", "//worker:secret@") + f"?compact={compact}", namespace=f"all-{compact}"
    ) as history:
        history.check()
        run_all_operations(history)


def test_error_during_slot_migration_mentions_resharding(cluster: list[RedisServer]) -> None:
    with open_history(cluster_url(cluster), namespace="resharding") as history:
        history.claim(TRIGGER, "1")
        mark = history._keys.mark(TRIGGER)
        port = history._servers.pool(mark).connection_kwargs["port"]
        source, target, _ = sorted(cluster, key=lambda node: node.port != port)
        slot = source.execute("CLUSTER", "KEYSLOT", mark)
        source.execute("CLUSTER", "SETSLOT", slot, "MIGRATING", target.execute("CLUSTER", "MYID"))
        for call in (history.claim, history.lookup):
            with pytest.raises(HistoryUnavailableError, match="is resharding"):
                call(TRIGGER, "2")
        source.execute("CLUSTER", "SETSLOT", slot, "STABLE")
        assert history.claim(TRIGGER, "2").claimed


@pytest.mark.rule("TR-33")
def test_command_group_sends_one_call_per_cluster_slot_before_reading_replies(
    cluster: list[RedisServer], monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_history(cluster_url(cluster), namespace="group") as history:
        commands = [Claim(trigger=trigger, id=str(number), token="a") for number in range(10) for trigger in TRIGGERS]
        assert all(reply.done for reply in history.exchange(commands))
        calls: list[str] = []
        send, receive = scripts.send, scripts.receive
        monkeypatch.setattr(
            scripts, "send", lambda connection, batch: calls.append(f"send {batch[0][0]}") or send(connection, batch)
        )
        monkeypatch.setattr(scripts, "receive", lambda connection, number: calls.append("receive") or receive(connection, number))
        replies = history.exchange([Complete(trigger=command.trigger, id=command.id, token="a") for command in commands])
        assert [reply.done for reply in replies] == [True] * 60
        assert calls == ["send EVALSHA"] * len(TRIGGERS) + ["receive"] * len(TRIGGERS)
        refused = history.exchange([Claim(trigger=command.trigger, id=command.id, token="b") for command in commands])
        assert [reply.entry.state for reply in refused if reply.entry] == [State.COMPLETED] * 60
    key_counts = [node.execute("DBSIZE") for node in cluster]
    assert all(key_counts), f"the triggers' slots are not spread: {key_counts}"


@pytest.mark.rule("TR-34")
def test_parked_messages_are_listed_from_all_nodes(cluster: list[RedisServer]) -> None:
    with open_history(cluster_url(cluster), namespace="parked") as history:
        for trigger in TRIGGERS:
            history.exchange([Park(trigger=trigger, id="1", token="a", envelope=b"x", reason="r")])
        assert sorted(parked.trigger for parked in history.in_doubt()) == sorted(TRIGGERS)
        history.complete(TRIGGERS[0], "1", token="a")
        assert len(history.in_doubt()) == len(TRIGGERS) - 1


def test_moved_slot_is_rediscovered(cluster: list[RedisServer]) -> None:
    with open_history(cluster_url(cluster[:1]), namespace="moved") as history:
        history.claim(TRIGGER, "1", token="a")
        manager = history._servers._current().nodes_manager
        nodes = [manager.nodes_cache[name] for name in manager.nodes_cache]
        for slot, holders in manager.slots_cache.items():  # as if every slot had moved to its neighbour
            manager.slots_cache[slot] = [nodes[(nodes.index(holders[0]) + 1) % len(nodes)]]
        history.complete(TRIGGER, "1", token="a")
        for slot, holders in manager.slots_cache.items():
            manager.slots_cache[slot] = [nodes[(nodes.index(holders[0]) + 1) % len(nodes)]]
        with pytest.raises(HistoryUnavailableError, match=r"MOVED|moved|\d+ 127"):
            history.lookup(TRIGGER, "1")  # fails once and refreshes the slot map
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.state is State.COMPLETED


def test_cluster_pipelines_groups_and_follows_moved_slots(cluster: list[RedisServer]) -> None:
    with open_history(cluster_url(cluster), namespace="ahead") as history:
        assert isinstance(history, RedisHistory)
        assert history.sends_ahead
        first = history.begin([CommandBatch.of(Claim(trigger=trigger, id="1", token="a")) for trigger in TRIGGERS])
        second = history.begin([CommandBatch.of(Claim(trigger=trigger, id="2", token="b")) for trigger in TRIGGERS])
        unread = history.begin([CommandBatch(Claim(trigger=TRIGGERS[0], id="", token=""), ["3", "4"], ["a", "b"])])
        unread.abandon()
        assert [reply.done for (reply,) in first.replies()] == [True] * len(TRIGGERS)
        assert [reply.done for (reply,) in second.replies()] == [True] * len(TRIGGERS)
        manager = history._servers._current().nodes_manager  # type: ignore[attr-defined]
        nodes = [manager.nodes_cache[name] for name in manager.nodes_cache]
        for slot, holders in manager.slots_cache.items():  # as if every slot had moved to its neighbour
            manager.slots_cache[slot] = [nodes[(nodes.index(holders[0]) + 1) % len(nodes)]]
        third = history.begin([CommandBatch.of(Complete(trigger=trigger, id="1", token="a")) for trigger in TRIGGERS])
        assert [reply.done for (reply,) in third.replies()] == [True] * len(TRIGGERS)


def test_partly_sent_command_group_leaves_no_unread_replies(cluster: list[RedisServer], monkeypatch: pytest.MonkeyPatch) -> None:
    """The replies to the commands already sent are never read, so those connections must not be reused."""
    with open_history(cluster_url(cluster), namespace="partly") as history:
        assert isinstance(history, RedisHistory)
        groups = [Claim(trigger=trigger, id="1", token="a") for trigger in TRIGGERS]
        assert all(reply.done for reply in history.exchange(groups))
        pool = history._servers.pool
        requested_keys: list[bytes | str] = []

        def failing_pool(key: bytes | str) -> Any:
            requested_keys.append(key)
            if len(requested_keys) == 3:
                raise redis.exceptions.ClusterDownError("the cluster is down")
            return pool(key)

        with monkeypatch.context() as patched:
            patched.setattr(history._servers, "pool", failing_pool)
            with pytest.raises(HistoryUnavailableError, match="down"):
                history.exchange([Claim(trigger=trigger, id="1", token="b") for trigger in TRIGGERS])
        replies = history.exchange([Complete(trigger=trigger, id="1", token="a") for trigger in TRIGGERS])
        assert [reply.done for reply in replies] == [True] * len(TRIGGERS)


@pytest.mark.rule("TR-49")
def test_history_is_unavailable_until_stopped_node_restarts(cluster: list[RedisServer]) -> None:
    with open_history(cluster_url(cluster), namespace="gone") as history:
        assert isinstance(history, RedisHistory)
        history.claim(TRIGGER, "1", token="a")
        port = history._servers.pool(history._keys.mark(TRIGGER)).connection_kwargs["port"]
        (node,) = [node for node in cluster if node.port == port]
        node.stop()
        for _ in range(3):
            with pytest.raises(HistoryUnavailableError):
                history.complete(TRIGGER, "1", token="a")
        node.start()
        exchange_with_retries(history, Complete(trigger=TRIGGER, id="1", token="a"))
        assert not history.claim(TRIGGER, "1").claimed
    retry_until(lambda: all(b"cluster_state:ok" in node.execute("CLUSTER", "INFO") for node in cluster))


@pytest.mark.rule("TR-49")
def test_unreachable_cluster_raises_history_unavailable() -> None:
    with open_history("redis+cluster://:s3cret@127.0.0.1:1,127.0.0.1:2") as history:
        for call in (
            lambda: history.claim(TRIGGER, "1"),
            lambda: history.lookup(TRIGGER, "1"),
            history.in_doubt,
            history.statistics,
        ):
            with pytest.raises(HistoryUnavailableError) as raised:
                call()
            assert "s3cret" not in str(raised.value)
        history.check()


@pytest.mark.rule("TR-53")
def test_cluster_tracks_data_loss_per_trigger(cluster: list[RedisServer], events: list[Event]) -> None:
    with open_history(cluster_url(cluster), namespace="lost") as history:
        for trigger in TRIGGERS[:2]:
            assert not history.exchange([Claim(trigger=trigger, id="1", token="a", delivery_count=2)])[0].done
        trust(history)  # affects only the trigger named "mark"
        assert history.exchange([Claim(trigger="mark", id="2", token="a", delivery_count=2)])[0].done
        assert not history.exchange([Claim(trigger=TRIGGERS[0], id="1", token="b", delivery_count=2)])[0].done
        assert history.trust(["new"])  # affects "new" and every trigger used so far
        for trigger in (*TRIGGERS[:2], "new"):
            assert history.exchange([Claim(trigger=trigger, id="3", token="a", delivery_count=2)])[0].done
    loss_events = [event for event in events if event.name == "history_lost"]
    assert [(event.fields["reason"], event.level) for event in loss_events] == [("missing", logging.INFO)] * 3


def test_resume_command_finds_the_holds_of_a_cluster(cluster: list[RedisServer], capsys: pytest.CaptureFixture[str]) -> None:
    with open_history(cluster_url(cluster), namespace="resumed") as history:
        assert history.holds is not None
        for trigger in TRIGGERS:
            assert history.holds.update(trigger, b"1", 60.0, resume=False).is_held  # the generation shows an emptied server
        assert main(["triggers", "resume", "--all", "--history", cluster_url(cluster), "--namespace", "resumed"]) == 0
        assert capsys.readouterr().out.count("is resumed in all workers") == len(TRIGGERS)
        assert history.holds.triggers() == dict.fromkeys(TRIGGERS, False)


def test_trust_command_asks_for_the_triggers_of_a_new_cluster(
    cluster: list[RedisServer], capsys: pytest.CaptureFixture[str]
) -> None:
    command = ["history", "trust", cluster_url(cluster), "--namespace", "unused"]
    assert main(command) == 0
    assert "nothing was trusted" in capsys.readouterr().out
    assert main([*command, "--trigger", "orders"]) == 0
    assert "is now trusted" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("url", "expects"),
    [
        ("redis+sentinel://:s3cret@host:26379", r"redis\+sentinel://\[USER:PASSWORD@\]HOST\[:PORT\]\[,…\]/SERVICE"),
        ("redis+sentinel://:s3cret@host/shop/zero", "SERVICE"),
        ("redis+cluster://:s3cret@host:7000/1", r"redis\+cluster://\[USER:PASSWORD@\]HOST\[:PORT\]\[,…\],"),
        ("redis://:s3cret@one:1,two:2/0", r"redis://\[USER"),
        ("redis+mesh://:s3cret@host", "unsupported scheme"),
    ],
)
def test_invalid_url_error_shows_expected_format_without_password(url: str, expects: str) -> None:
    with pytest.raises(ConfigurationError, match=expects) as raised:
        open_history(url)
    assert "s3cret" not in str(raised.value)


# -- the size of the pool ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["single", "sentinel", "cluster"])
@pytest.mark.parametrize(("query", "is_limited"), [("", False), ("?max_connections=100", True)])
def test_pool_lends_over_100_connections_unless_the_url_limits_it(
    request: pytest.FixtureRequest, start_redis: Start, kind: str, query: str, is_limited: bool
) -> None:
    if kind == "single":
        url = start_redis().url
    elif kind == "sentinel":
        url = request.getfixturevalue("sentinel_setup")[0]
    else:
        url = cluster_url(request.getfixturevalue("cluster"))
    with closing(open_servers(parse_address(url + query, TIMEOUT))) as servers, ExitStack() as borrowed:
        retry_until(lambda: servers.pool("key"))  # the Sentinel may still be starting
        pool = servers.pool("key")
        with pytest.raises(redis.ConnectionError, match="Too many connections") if is_limited else nullcontext():
            for _ in range(101):
                borrowed.callback(pool.release, pool.get_connection())


@pytest.mark.rule("TR-53")
def test_cluster_holds_only_the_trigger_whose_keys_are_gone(cluster: list[RedisServer]) -> None:
    with open_history(cluster_url(cluster), namespace="held") as history:
        assert isinstance(history, RedisHistory)
        known = {trigger: history.holds.update(trigger, None, 60, resume=False).generation for trigger in ("orders", "refunds")}
        mark = history._keys.mark("orders")
        history._query(mark, [("DEL", mark)])
        assert [history.holds.update(trigger, known[trigger], 60, resume=False).is_held for trigger in known] == [True, False]


@pytest.mark.parametrize("compact", ["no", "yes"])
def test_report_works_on_a_cluster(cluster: list[RedisServer], compact: str) -> None:
    with open_history(f"{cluster_url(cluster)}?compact={compact}", namespace=f"report-{compact}") as history:
        for key in ("1", "{2}"):
            history.complete("queue:///orders", key, source="key", token="a")
        assert [report.state for report in history.report("orders", ["1", "3", "{2}"])] == ["completed", "no record", "completed"]


@pytest.mark.real
def test_listing_reads_every_node_of_a_cluster(cluster: list[RedisServer]) -> None:
    triggers = [f"trigger-{number}" for number in range(12)]
    with RedisHistory.from_url(cluster_url(cluster), namespace="listing") as history:
        for trigger in triggers:
            history.complete(trigger, "1", token="a")
        assert len({history._servers.pool(history._keys.mark(trigger)) for trigger in triggers}) > 1
        assert [report.trigger for report in history.reports(on_gap=str)] == triggers
        assert [report.trigger for report in history.reports("trigger-1", on_gap=str)] == ["trigger-1"]
        assert [report.state for report in history.report("trigger-1", range(100))][:2] == ["no record", "completed"]
