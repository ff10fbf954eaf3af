"""Gives a replica time to receive parked and outbox messages, because the broker is about to drop their only other copy (TR-51).

The script that stores such messages reports a connected replica, so a server without one costs no further request. If a
script may not call INFO, the client asks instead, but only for a parked message.
"""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import redis

from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.history.redis.durability import CONFIRM_TIMEOUT_FRACTION
from jmsclient.history.redis.servers import ConnectionManager

MAX_REPLICA_WAIT = 0.5
"""The seconds for which a write waits for a replica that `confirm` does not require."""
REPORT_DELAY = 1.5
"""The seconds within which a replica that keeps up has reported an offset. It reports once a second."""
_MASTER_OFFSET = re.compile(r"master_repl_offset:(\d+)")
_STREAM_ID = re.compile(r"master_replid:([0-9a-f]+)")
_HAS_REPLICA = re.compile(r"connected_slaves:[1-9]")


class Replication(NamedTuple):
    """A master's replication stream just before a script's writes, and the offset that its best replica has reported."""

    stream_id: bytes
    offset: int
    replica_offset: int

    @property
    def is_known(self) -> bool:
        """Whether the script could look for a replica."""
        return self.offset >= 0


class _Lag:
    """Decides when a replica that has missed a wait has caught up: it must have everything except the last few seconds."""

    def __init__(self, offset: int) -> None:
        self._due_offset = self._recent_offset = offset
        self._recent_at = time.monotonic()

    def has_ended(self, replication: Replication) -> bool:
        if (now := time.monotonic()) - self._recent_at >= REPORT_DELAY:
            self._due_offset = self._recent_offset
            self._recent_offset = replication.offset
            self._recent_at = now
        return replication.replica_offset > self._due_offset


@dataclass(slots=True)
class _Stream:
    """The waits on one replication stream. `lock` guards the other fields, and is held during a wait."""

    id: bytes
    lock: threading.Lock = field(default_factory=threading.Lock)
    waited_offset: float = -math.inf
    """The offset at which the latest wait began. That wait has served all earlier writes."""
    lag: _Lag | None = None


class ReplicaWait:
    """Runs one WAIT at a time per server, which serves all calls that have written before it. Thread-safe."""

    def __init__(self, connections: ConnectionManager, operation_timeout: float) -> None:
        self._connections = connections
        self._seconds = min(MAX_REPLICA_WAIT, operation_timeout * CONFIRM_TIMEOUT_FRACTION)
        self._streams: dict[Any, _Stream] = {}  # by connection pool
        self._background = ThreadPool("jmsclient-replica-wait", 1)

    def begin(self, waits: Callable[[], None]) -> Future[None]:
        """Call a function that waits for replicas in the background, after the earlier ones. Cancel the future to skip it."""
        future: Future[None] = Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    waits()
                except Exception as error:  # noqa: BLE001  # the future's owner raises it
                    future.set_exception(error)
                else:
                    future.set_result(None)

        self._background.submit(run)
        return future

    def close(self) -> None:
        self._background.shutdown(2 * self._seconds)

    def wait(self, mark: str, replication: Replication, *, despite_lag: bool) -> None:
        """Wait briefly until a replica has the writes of the script that reported `replication`. Raises one of REDIS_ERRORS.

        After a timeout, only calls with `despite_lag` wait until the replica has caught up.
        """
        pool = self._connections.servers.pool(mark)
        if not replication.is_known:
            if _HAS_REPLICA.search(str(self._connections.execute(pool, [("INFO", "replication")]))):
                self._wait(pool, mark, _Stream(b""), replication)
            return
        stream = self._streams.setdefault(pool, _Stream(replication.stream_id))
        if stream.id != replication.stream_id:  # after a restart or a failover, the old offsets mean nothing
            stream = self._streams[pool] = _Stream(replication.stream_id)
        if not stream.lock.acquire(timeout=2 * self._seconds):
            return
        try:
            if stream.lag is not None and stream.lag.has_ended(replication):
                stream.lag = None
            if replication.offset >= stream.waited_offset and (stream.lag is None or despite_lag):
                self._wait(pool, mark, stream, replication)
        finally:
            stream.lock.release()

    def _wait(self, pool: Any, mark: str, stream: _Stream, replication: Replication) -> None:
        """Send WAIT. It covers only the writes up to its own connection's last one, so a write to the loss mark precedes it."""
        requests = [("INFO", "replication"), ("HSET", mark, "p", 1), ("WAIT", 1, max(1, int(1000 * self._seconds)))]
        info, _, replicas = self._connections.execute(pool, requests)
        if (stream_id := _STREAM_ID.search(str(info))) and stream.id not in (b"", stream_id[1].encode()):
            raise redis.exceptions.ConnectionError("another server has become the master, and may lack the latest write")
        if offset := _MASTER_OFFSET.search(str(info)):
            stream.waited_offset = int(offset[1])
        stream.lag = None if isinstance(replicas, int) and replicas > 0 else _Lag(replication.offset)
