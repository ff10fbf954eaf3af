"""Tests how the Redis history reacts to an eviction policy (TR-52) and to data loss (TR-53)."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import Event
from jmsclient.history import Claim, State, open_history
from jmsclient.history.redis.store import RedisHistory
from jmsclient.testing import ScriptedBackend
from tests.support.history import trust
from tests.support.recorded import named
from tests.support.servers.redis import RedisServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real
TRIGGER = "orders"
Start = Callable[..., RedisServer]
EVICTING = ("--maxmemory-policy", "allkeys-lru", "--maxmemory", "1gb")


# -- eviction (TR-52) -------------------------------------------------------------------------------------------------


def test_accepted_eviction_policy_causes_one_warning_at_startup(start_redis: Start, events: list[Event]) -> None:
    url = f"{start_redis(*EVICTING).url}?may_forget=yes"
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=url)
        ran: list[str] = []

        @worker.trigger("queue:///orders")
        def book(body: str) -> None:
            ran.append(body)

        with worker:
            backend.deliver("queue:///orders", ["1", "2", "3"])
            wait_until(lambda: len(ran) == 3)
    (warning,) = named(events, "history_evicts")
    assert warning.level == logging.WARNING
    assert warning.fields["policy"] == "allkeys-lru"
    assert "allkeys-lru" in warning.text
    assert "noeviction" in warning.text


@pytest.mark.rule("TR-52")
def test_noeviction_policy_passes_the_check(start_redis: Start, events: list[Event]) -> None:
    with open_history(start_redis("--appendonly", "yes").url) as history:
        history.check()
        history.claim(TRIGGER, "1")
    assert [event.name for event in events if event.name.startswith("history_") and event.name != "history_lost"] == []


@pytest.mark.rule("TR-52")
def test_changed_policy_is_reported_once_within_a_minute(
    start_redis: Start, events: list[Event], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = start_redis("--maxmemory", "1gb")
    now = [1000.0]
    monkeypatch.setattr("jmsclient.history.redis.durability.time.monotonic", lambda: now[0])
    with open_history(server.url) as history:
        history.claim(TRIGGER, "1")
        server.execute("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
        now[0] += 59.0
        history.claim(TRIGGER, "2")
        assert named(events, "history_evicts") == []
        for _ in range(3):
            now[0] += 61.0
            history.claim(TRIGGER, "3")
        assert [event.fields["policy"] for event in named(events, "history_evicts")] == ["volatile-lru"]
        server.execute("CONFIG", "SET", "maxmemory-policy", "noeviction")
        now[0] += 61.0
        history.claim(TRIGGER, "4")
        server.execute("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
        now[0] += 61.0
        history.claim(TRIGGER, "5")
        assert len(named(events, "history_evicts")) == 2


@pytest.mark.rule("TR-52")
def test_unreadable_policy_is_reported_once_without_error(start_redis: Start, events: list[Event]) -> None:
    server = start_redis()
    rights = ("~jmsclient:*", "+evalsha", "+eval", "+time", "+hmget", "+pttl", "+hset", "+hdel", "+del", "+pexpire", "+exists")
    server.execute("ACL", "SETUSER", "worker", "on", ">s3cret", *rights, "+persist", "+zadd", "+zrem", "+sadd", "+srem")
    with open_history(f"redis://worker:s3cret@127.0.0.1:{server.port}/0") as history:
        for _ in range(2):
            history.check()
        claim = history.claim(TRIGGER, "1")
        history.complete(TRIGGER, "1", token=claim.token)
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.state is State.COMPLETED
    (event,) = named(events, "history_policy_unreadable")
    assert "s3cret" not in event.text


@pytest.mark.rule("TR-49")
def test_server_down_at_startup_is_not_a_configuration_error(start_redis: Start) -> None:
    server = start_redis()
    server.stop()
    with open_history(server.url) as history:
        history.check()
        with pytest.raises(HistoryUnavailableError):
            history.claim(TRIGGER, "1")


# -- loss (TR-53) -----------------------------------------------------------------------------------------------------


def claim(history: Any, id_: str, count: int, **more: Any) -> Any:
    (reply,) = history.exchange([Claim(trigger=TRIGGER, id=id_, token=f"{id_}-{count}", delivery_count=count, **more)])
    return reply


def open_trusted(url: str) -> RedisHistory:
    """Open a history, and mark its server as having lost no data."""
    history = open_history(url)
    assert isinstance(history, RedisHistory)
    trust(history)
    return history


def reconnect(history: Any) -> None:
    """Replace a stale connection, because the first call after a server restart can fail."""
    try:
        history.lookup(TRIGGER, "0")
    except HistoryUnavailableError:
        history.lookup(TRIGGER, "0")


LOSSES = {
    "restarted": RedisServer.restart,
    "emptied": lambda server: server.execute("FLUSHALL"),
    "emptied and restarted": lambda server: (server.execute("FLUSHALL"), server.restart()),
}


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize("how", LOSSES)
def test_data_loss_puts_history_in_cautious_mode(how: str, start_redis: Start, events: list[Event]) -> None:
    server = start_redis("--appendonly", "no")
    with open_trusted(server.url) as history, open_trusted(server.url) as other:
        assert not claim(history, "1", 2).cautious
        LOSSES[how](server)
        reconnect(history)
        again = claim(history, "1", 2)
        assert (again.done, again.entry, again.cautious) == (False, None, True)
        assert not claim(history, "2", -1).done
        first = claim(history, "3", 1)
        assert (first.done, first.entry, first.cautious) == (True, None, True)
        assert claim(history, "1", 2, despite_loss=True).done
        reconnect(other)  # a second worker also detects the loss, although the first has already rewritten the loss mark
        assert not claim(other, "4", 2).done
        with open_history(server.url) as third:
            assert not claim(third, "4", 2).done
    reported = [event.level for event in named(events, "history_lost") if event.fields["reason"] == "changed"]
    assert reported == [logging.WARNING] * 2  # one warning from each history that was open before the loss


@pytest.mark.rule("TR-53")
def test_restart_counts_as_data_loss_even_with_persistence(start_redis: Start) -> None:
    server = start_redis("--appendonly", "yes", "--appendfsync", "always")
    with open_trusted(server.url) as history:
        claim(history, "1", 1)
        server.restart()
        reconnect(history)
        present, absent = claim(history, "1", 2), claim(history, "2", 2)
        assert present.entry is not None
        assert (absent.done, absent.cautious) == (False, True)


@pytest.mark.rule("TR-53")
def test_trusting_the_history_ends_cautious_mode_until_the_next_data_loss(start_redis: Start, events: list[Event]) -> None:
    """`trust` works before the first use and after a loss. Each `history_lost` event names the command to run."""
    server = start_redis()
    with open_history(server.url) as history:
        history.check()
    assert len(named(events, "history_lost")) == 1
    server.execute("FLUSHALL")
    with open_history(server.url) as history, open_history(server.url) as other:
        assert history.trust()
        reply = claim(history, "1", 2)
        assert (reply.done, reply.cautious) == (True, False)
        server.execute("FLUSHALL")
        assert not claim(history, "1", 2).done
        assert other.trust()
        assert claim(history, "1", 2).done
        server.restart()
        reconnect(history)
        assert not claim(history, "2", 2).done
    assert all("`jmsclient history trust " in event.text for event in named(events, "history_lost"))


@pytest.mark.rule("TR-53")
def test_cautious_mode_ends_after_history_ttl(start_redis: Start) -> None:
    server = start_redis()
    with open_history(server.url) as history:
        assert not claim(history, "1", 2, history_ttl=0.3).done
        assert not claim(history, "1", 2, history_ttl=60.0).done
        wait_until(lambda: claim(history, "1", 2, history_ttl=0.3).done)
        assert not claim(history, "2", 2, history_ttl=60.0).done  # a trigger with a longer history_ttl is still cautious


@pytest.mark.rule("TR-53")
def test_data_loss_marker_never_expires_and_stores_the_servers_run_id(start_redis: Start) -> None:
    server = start_redis()
    with open_history(server.url) as history:
        claim(history, "1", 1)
    assert server.execute("TTL", "jmsclient:mark") == -1
    run_id = next(line for line in server.execute("INFO", "server").splitlines() if line.startswith(b"run_id:"))
    assert server.execute("HGET", "jmsclient:mark", "r") == run_id.partition(b":")[2]


@pytest.mark.rule("TR-53")
def test_cautious_trigger_parks_redelivery_and_flags_first_delivery(start_redis: Start, events: list[Event]) -> None:
    server = start_redis()
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=server.url)
        ran: list[str] = []

        @worker.trigger("queue:///orders")
        def book(body: str) -> None:
            ran.append(body)

        with worker:
            backend.deliver("queue:///orders", "again", delivery_count=2)
            backend.deliver("queue:///orders", "first")
            wait_until(lambda: ran == ["first"] and named(events, "parked"))
        assert worker.triggers == {}
    (parked,) = named(events, "parked")
    assert parked.fields["reason"] == "history_lost"
    (new,) = named(events, "new")
    assert new.fields["history_lost"] is True
