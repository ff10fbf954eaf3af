"""Tests a trigger while its Redis server is stopped, paused, out of memory or replaced (TR-49, TR-50, TR-53).

In every case, a message either runs once or its second run is reported.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Message, Worker
from jmsclient.events import Event
from jmsclient.exporters.journal_check import JournalCheck, Report
from jmsclient.history import open_history
from jmsclient.options import WorkerOptions
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.history import trust
from tests.support.recorded import named
from tests.support.servers.redis import RedisServer, retry_until
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real
QUEUE = "queue:///orders"
LEASE = 1.0
Start = Callable[..., RedisServer]


@pytest.fixture(autouse=True)
def quick_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.1)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.MAX_PROBE_DELAY", 0.2)


@dataclass
class Shop:
    """A worker with one trigger on a scripted backend. `ran` lists the bodies that the handler received."""

    backend: ScriptedBackend
    url: str
    journal: Path
    in_handler: Callable[[str], None] = lambda body: None
    ran: list[str] = field(default_factory=list)

    @contextlib.contextmanager
    def open(self, **settings: Any) -> Iterator[Worker]:
        worker = Worker(self.backend.url, history=self.url, options=WorkerOptions(journal=self.journal))

        @worker.trigger(QUEUE, **{"lease": LEASE, **settings})
        def book(body: str) -> None:
            self.ran.append(body)
            self.in_handler(body)

        with worker:
            yield worker

    def deliver(self, body: str, delivery_count: int = 1) -> None:
        self.backend.deliver(QUEUE, Message(body, properties={"uuid": body}), delivery_count)

    def verbs(self) -> list[Verb]:
        return [settlement.outcome.verb for settlement in self.backend.settlements]

    def check_journal(self) -> Report:
        check = JournalCheck()
        check.read(self.journal.read_text(encoding="utf-8").splitlines())
        return check.report()


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with ScriptedBackend() as backend:
        yield Shop(backend, "", tmp_path / "journal.jsonl")


def counters(worker: Worker) -> dict[str, int]:
    return worker.triggers[QUEUE].pipeline.counters.as_dict()


def trusted_url(server: RedisServer) -> str:
    """Mark the server as having lost no data, and return its URL."""
    with open_history(server.url) as history:
        trust(history)  # type: ignore[arg-type]
    return server.url


def test_message_delivered_during_redis_restart_runs_once(shop: Shop, start_redis: Start, events: list[Event]) -> None:
    server = start_redis()
    shop.url = trusted_url(server)
    with shop.open() as worker:
        shop.deliver("before")
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        server.stop()
        shop.deliver("m1")
        wait_until(lambda: worker.triggers[QUEUE].pipeline.suspended == "history_unavailable")
        time.sleep(0.5)  # no handler may run and no message may be acknowledged during the outage
        assert shop.ran == ["before"]
        assert shop.verbs().count(Verb.ACCEPT) == 1
        server.start()
        wait_until(lambda: shop.verbs().count(Verb.ACCEPT) == 2)
        assert shop.ran == ["before", "m1"]
        assert worker.triggers[QUEUE].pipeline.suspended is None
    # The restarted server may have lost data, so the second `new` event has `history_lost` set.
    assert [event.fields["history_lost"] for event in named(events, "new")] == [False, True]
    assert shop.check_journal().findings == []


@pytest.mark.rule("TR-50")
def test_completion_is_recorded_after_restart_loses_entry(shop: Shop, start_redis: Start, events: list[Event]) -> None:
    server = start_redis("--appendonly", "no")
    shop.url = f"{trusted_url(server)}?may_forget=yes"
    shop.in_handler = lambda body: server.stop() if body == "m1" and shop.ran == ["m1"] else None
    with shop.open() as worker:
        shop.deliver("m1")
        wait_until(lambda: counters(worker)["store_errors"] > 3)
        assert Verb.ACCEPT not in shop.verbs()
        server.start()
        wait_until(lambda: Verb.ACCEPT in shop.verbs())
    assert shop.ran == ["m1"]
    assert named(events, "parked") == []
    assert shop.check_journal().findings == []


@pytest.mark.rule("TR-50")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 2}, {"transacted": True}], ids=str)
def test_redis_pause_longer_than_lease_runs_no_message_twice(
    shop: Shop, start_redis: Start, events: list[Event], settings: dict[str, Any]
) -> None:
    server = start_redis()
    shop.url = trusted_url(server)
    shop.in_handler = lambda body: server.pause() if body == "m1" and shop.ran == ["m1"] else None
    with shop.open(**settings) as worker:
        shop.deliver("m1")
        wait_until(lambda: worker.triggers[QUEUE].state == "suspended")
        time.sleep(LEASE)
        server.resume()
        shop.deliver("m1")
        wait_until(lambda: counters(worker)["duplicate"] == 1)
        shop.deliver("m2")
        wait_until(lambda: "m2" in shop.ran)
    assert shop.ran == ["m1", "m2"]
    assert shop.check_journal().findings == []


@pytest.mark.rule("TR-49")
def test_trigger_resumes_after_short_redis_pause(shop: Shop, start_redis: Start) -> None:
    server = start_redis()
    shop.url = trusted_url(server)
    with shop.open(lease=30.0) as worker:
        shop.deliver("m1")
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        server.pause()
        shop.deliver("m2")
        wait_until(lambda: worker.triggers[QUEUE].pipeline.suspended == "history_unavailable")
        server.resume()
        wait_until(lambda: shop.verbs().count(Verb.ACCEPT) == 2)
    assert shop.ran == ["m1", "m2"]
    assert shop.check_journal().findings == []


def test_trigger_is_suspended_while_redis_is_out_of_memory(shop: Shop, start_redis: Start, events: list[Event]) -> None:
    server = start_redis("--maxmemory-policy", "noeviction")
    shop.url = trusted_url(server)
    with shop.open() as worker:
        shop.deliver("m1")
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        server.execute("CONFIG", "SET", "maxmemory", "1mb")
        shop.deliver("m2")
        wait_until(lambda: worker.triggers[QUEUE].pipeline.suspended == "history_unavailable")
        assert any("out of memory" in event.text for event in named(events, "suspended"))
        time.sleep(0.3)
        assert shop.ran == ["m1"]
        server.execute("CONFIG", "SET", "maxmemory", "0")
        wait_until(lambda: shop.verbs().count(Verb.ACCEPT) == 2)
        shop.deliver("m1", delivery_count=2)
        wait_until(lambda: counters(worker)["duplicate"] == 1)  # nothing was evicted
    assert shop.ran == ["m1", "m2"]
    assert shop.check_journal().findings == []


@pytest.mark.parametrize("settings", [{}, {"concurrency": 2}], ids=str)
def test_completion_is_retried_until_redis_has_free_memory(
    shop: Shop, start_redis: Start, events: list[Event], settings: dict[str, Any]
) -> None:
    server = start_redis("--maxmemory-policy", "noeviction")
    shop.url = trusted_url(server)
    shop.in_handler = lambda body: server.execute("CONFIG", "SET", "maxmemory", "1mb")
    with shop.open(lease=30.0, **settings) as worker:
        shop.deliver("m1")
        wait_until(lambda: counters(worker)["store_errors"] >= 1)
        assert (shop.ran, shop.verbs()) == (["m1"], [])  # the acknowledgement waits until the completion is stored
        server.execute("CONFIG", "SET", "maxmemory", "0")
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        shop.deliver("m1", delivery_count=2)
        wait_until(lambda: counters(worker)["duplicate"] == 1)
    assert shop.ran == ["m1"]
    assert shop.check_journal().findings == []


class FailoverProxy:
    """A TCP proxy to a server. `fail_over` switches it to another server."""

    def __init__(self, port: int) -> None:
        self.target = port
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = int(self._server.getsockname()[1])
        self._sockets: list[socket.socket] = []
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def fail_over(self, port: int) -> None:
        self.target = port
        for sock in self._sockets:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()
        self.fail_over(self.target)
        self._thread.join(5)
        for sock in self._sockets:
            sock.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._server.accept()
                server = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                return
            self._sockets += [client, server]
            for source, sink in ((client, server), (server, client)):
                threading.Thread(target=_copy, args=(source, sink), daemon=True).start()


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def proxied_pair(start_redis: Start) -> Iterator[tuple[FailoverProxy, RedisServer, RedisServer]]:
    """Yield a proxy to a primary, the primary, and its replica."""
    primary = start_redis("--repl-diskless-sync-delay", "0")
    replica = start_redis("--replicaof", f"127.0.0.1 {primary.port}")
    retry_until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
    proxy = FailoverProxy(primary.port)
    yield proxy, primary, replica
    proxy.close()


@pytest.mark.rule("TR-53")
def test_unknown_redelivery_is_parked_after_failover_to_a_lagging_replica(
    shop: Shop, proxied_pair: tuple[FailoverProxy, RedisServer, RedisServer], events: list[Event]
) -> None:
    proxy, primary, replica = proxied_pair
    trusted_url(primary)
    shop.url = f"redis://127.0.0.1:{proxy.port}/0"
    with shop.open() as worker:
        shop.deliver("m1")
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        retry_until(lambda: any(b":uuid:m1" in key for key in replica.execute("KEYS", "*")))
        replica.execute("REPLICAOF", "NO", "ONE")  # the replica now misses the primary's writes
        shop.deliver("m2")
        shop.deliver("m3")
        wait_until(lambda: shop.verbs().count(Verb.ACCEPT) == 3)
        primary.stop()
        proxy.fail_over(replica.port)

        shop.deliver("m1", delivery_count=2)  # the replica has this entry
        wait_until(lambda: counters(worker)["duplicate"] == 1)
        shop.deliver("m2", delivery_count=2)  # the replica lacks this entry
        wait_until(lambda: counters(worker)["parked"] == 1)
        assert shop.ran == ["m1", "m2", "m3"]
        shop.deliver("m3")  # a duplicate from the sender has delivery count 1, so it looks new
        wait_until(lambda: shop.ran == ["m1", "m2", "m3", "m3"])
    assert [event.fields["reason"] for event in named(events, "in_doubt") if "reason" in event.fields] in ([], ["history_lost"])
    assert [event.fields["reason"] for event in named(events, "parked")] == ["history_lost"]
    assert [event.fields["history_lost"] for event in named(events, "new")] == [False, False, False, True]
    (finding,) = shop.check_journal().findings  # the journal check reports the second run
    assert (finding.kind, finding.id) == ("run twice", "m3")
    assert "the history had lost it" in finding.text


@pytest.mark.rule("TR-51")
def test_handler_waits_until_replica_confirms_claim(
    shop: Shop, proxied_pair: tuple[FailoverProxy, RedisServer, RedisServer]
) -> None:
    proxy, primary, replica = proxied_pair
    trusted_url(primary)
    shop.url = f"redis://127.0.0.1:{proxy.port}/0?confirm=replicas(1)"
    with shop.open(lease=30.0) as worker:
        shop.deliver("m1")
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        replica.execute("REPLICAOF", "NO", "ONE")
        shop.deliver("m2")
        wait_until(lambda: worker.triggers[QUEUE].pipeline.suspended == "history_unavailable")
        assert shop.ran == ["m1"]
        primary.stop()
        proxy.fail_over(replica.port)
        second = start_replica(replica)
        try:
            wait_until(lambda: shop.verbs().count(Verb.ACCEPT) == 2)
            shop.deliver("m1", delivery_count=2)
            wait_until(lambda: counters(worker)["duplicate"] == 1)
        finally:
            second.stop()
    assert shop.ran == ["m1", "m2"]
    assert shop.check_journal().findings == []


def start_replica(primary: RedisServer) -> RedisServer:
    """Start a replica of `primary`."""
    return RedisServer(primary.folder.parent, "--replicaof", f"127.0.0.1 {primary.port}", program="redis-server")


@pytest.mark.rule("TR-51")
def test_acknowledgement_waits_until_replica_confirms_completion(
    shop: Shop, proxied_pair: tuple[FailoverProxy, RedisServer, RedisServer]
) -> None:
    _, primary, replica = proxied_pair
    shop.url = f"{trusted_url(primary)}?confirm=replicas(1)"
    shop.in_handler = lambda body: replica.pause()
    with shop.open(lease=30.0) as worker:
        shop.deliver("m1")
        wait_until(lambda: counters(worker)["store_errors"] >= 1)
        assert (shop.ran, shop.verbs()) == (["m1"], [])
        replica.resume()
        wait_until(lambda: shop.verbs() == [Verb.ACCEPT])
        assert counters(worker)["completed"] == 1
    assert shop.ran == ["m1"]
