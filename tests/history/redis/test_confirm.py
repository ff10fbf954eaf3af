"""Tests the `confirm` option, which waits until a write has reached replicas or the disk (TR-51)."""

from __future__ import annotations

import re
import time
from collections.abc import Callable

import pytest

from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history import State, open_history
from jmsclient.history.commands import Complete, DelayedOutgoing, Outgoing
from jmsclient.history.outbox import EnvelopeSearch, OutboxQueue, RefusedMessage
from jmsclient.history.redis.durability import WriteConfirmation
from jmsclient.history.redis.url import ConfirmPolicy
from tests.support.servers.redis import RedisServer, retry_until

pytestmark = pytest.mark.real
TRIGGER = "orders"
Start = Callable[..., RedisServer]


@pytest.fixture
def pair(start_redis: Start) -> tuple[RedisServer, RedisServer]:
    """Return a primary and its synchronised replica."""
    primary = start_redis("--repl-diskless-sync-delay", "0")
    replica = start_redis("--replicaof", f"127.0.0.1 {primary.port}")
    retry_until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
    return primary, replica


@pytest.mark.rule("TR-51")
def test_confirmed_write_is_stored_on_replica(pair: tuple[RedisServer, RedisServer]) -> None:
    primary, replica = pair
    with open_history(f"{primary.url}?confirm=replicas(1)") as history:
        claim = history.claim(TRIGGER, "1")
        history.complete(TRIGGER, "1", token=claim.token)
    assert len([key for key in replica.execute("KEYS", "*") if b"entry" in key]) == 1


@pytest.mark.rule("TR-51")
def test_outbox_repairs_need_a_confirmation(start_redis: Start) -> None:
    url, queue = start_redis().url, OutboxQueue(TRIGGER, "queue:///reminders")
    with open_history(url) as history:
        reminder = DelayedOutgoing.of(Outgoing(queue.destination, "k", b"reminder"), time.time() + 3600)
        history.exchange([Complete(trigger=TRIGGER, id="1", token="t", outgoing=[reminder])])
    with open_history(f"{url}?confirm=replicas(1)", operation_timeout=1) as history:
        outbox = history.outbox
        assert len(outbox.delayed(TRIGGER, 10)) == 1
        for repair in (
            lambda: outbox.cancel(EnvelopeSearch(b"reminder", bool)),
            lambda: outbox.resolve(RefusedMessage(queue, 1, "k", b"", "refused"), retry=False),
            lambda: outbox.rewrite(queue, {1: b"new"}),
            lambda: outbox.delete_held(queue, [1]),
        ):
            with pytest.raises(HistoryUnavailableError, match=r"0 of 1 replicas confirmed.*may have worked"):
                repair()


@pytest.mark.rule("TR-51")
def test_too_few_replica_confirmations_raise_history_unavailable(pair: tuple[RedisServer, RedisServer]) -> None:
    primary, replica = pair
    with open_history(f"{primary.url}?confirm=replicas(1)") as history, open_history(f"{primary.url}?confirm=replicas(1)") as other:
        claim = history.claim(TRIGGER, "1", token="a")
        replica.pause()
        started = time.monotonic()
        with pytest.raises(HistoryUnavailableError, match=r"confirm=replicas\(1\): 0 of 1 replicas confirmed within 1.5 s"):
            history.complete(TRIGGER, "1", token=claim.token)
        assert 1.0 < time.monotonic() - started < 10.0
        # The primary has the write, but it is unconfirmed. A retry and another client's claim must both fail.
        with pytest.raises(HistoryUnavailableError):
            history.complete(TRIGGER, "1", token=claim.token)
        with pytest.raises(HistoryUnavailableError):
            other.claim(TRIGGER, "1", token="b")
        replica.resume()
        retry_until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
        history.complete(TRIGGER, "1", token=claim.token)
        refused = other.claim(TRIGGER, "1", token="b")
        assert refused.entry is not None
        assert refused.entry.state is State.COMPLETED


@pytest.mark.rule("TR-51")
def test_server_without_replicas_passes_check_but_fails_claim(start_redis: Start) -> None:
    with open_history(f"{start_redis().url}?confirm=replicas(2)") as history:
        history.check()  # passes, because replicas may connect later
        with pytest.raises(HistoryUnavailableError, match="0 of 2 replicas"):
            history.claim(TRIGGER, "1")


@pytest.mark.rule("TR-51")
def test_fsync_needs_redis_7_2_and_the_error_names_the_version(start_redis: Start) -> None:
    server = start_redis()
    (version,) = re.findall(rb"redis_version:(\S+)", server.execute("INFO", "server"))
    with open_history(f"{server.url}?confirm=fsync") as history:
        if tuple(map(int, version.split(b".")[:2])) >= (7, 2):
            history.check()
            return
        message = rf"confirm=fsync needs Redis 7.2 or Valkey, the server is Redis {version.decode()}"
        with pytest.raises(ConfigurationError, match=message):
            history.check()
        with pytest.raises(HistoryUnavailableError, match=message):
            history.claim(TRIGGER, "1")
        assert server.execute("DBSIZE") == 0  # no unconfirmed claim was written


@pytest.mark.rule("TR-51")
@pytest.mark.parametrize(
    ("product", "version", "is_supported"),
    [
        ("", "7.0.15", False),
        ("", "7.1.9", False),
        ("", "7.2.0", True),
        ("", "8.0", True),
        ("valkey", "7.2.4", True),
        ("", "", True),
    ],
)
def test_fsync_support_depends_on_server_version(product: str, version: str, is_supported: bool) -> None:
    server = {"server_name": product, "redis_version": version}
    assert (WriteConfirmation(ConfirmPolicy(fsync=True), "redis").unsupported_reason(server) is None) is is_supported
    assert WriteConfirmation(ConfirmPolicy(replicas=1), "redis").unsupported_reason(server) is None


@pytest.mark.rule("TR-51")
def test_fsync_write_on_valkey_survives_kill(start_redis: Start) -> None:
    server = start_redis("--appendonly", "yes", "--appendfsync", "everysec", program="valkey-server")
    with open_history(f"{server.url}?confirm=fsync") as history:
        history.check()
        claim = history.claim(TRIGGER, "1")
        history.complete(TRIGGER, "1", token=claim.token)
    server.restart()  # kills the server first
    with open_history(server.url) as history:
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.state is State.COMPLETED


@pytest.mark.rule("TR-51")
def test_fsync_without_appendonly_raises_history_unavailable(start_redis: Start) -> None:
    with open_history(f"{start_redis('--appendonly', 'no', program='valkey-server').url}?confirm=fsync&may_forget=yes") as history:
        history.check()
        with pytest.raises(HistoryUnavailableError, match=r"confirm=fsync: .*appendonly"):
            history.claim(TRIGGER, "1")


@pytest.mark.rule("TR-51")
@pytest.mark.parametrize("wrong", ["replicas", "replicas(0)", "replicas(-1)", "replicas()", "disk", "", "replicas(1)x"])
def test_invalid_confirm_value_is_rejected(wrong: str) -> None:
    with pytest.raises(ConfigurationError, match=r"confirm='.*': expected none, fsync or replicas\(N\) with N >= 1"):
        open_history(f"redis://localhost?confirm={wrong}")
    with open_history("redis://localhost?confirm=none") as history:
        assert repr(history) == "RedisHistory('redis localhost:6379/0', namespace='default')"
