"""Routes requests to Redis servers through redis-py's pools. Thread-safe.

A request stays on one connection, so that it reaches a known server run (TR-53) and WAIT covers its writes (TR-51).
"""

from __future__ import annotations

import os
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, cast
from weakref import WeakKeyDictionary, WeakSet, finalize

import redis
from redis.cluster import ClusterNode, RedisCluster
from redis.connection import ConnectionPool
from redis.crc import key_slot

from jmsclient.history.redis.sentinels import SentinelWatcher
from jmsclient.history.redis.url import Address, Host

pack_command: Callable[[Request], bytes] | None
try:
    from hiredis import pack_command
except ImportError:
    pack_command = None

Request = tuple[Any, ...]
RECENT_USE_SECONDS = 0.1
"""Seconds since its last answer in which a connection is used again without a look whether it is alive."""
REDIS_ERRORS = (redis.exceptions.RedisError, redis.exceptions.RedisClusterException, OSError)
"""What these raise where a server does not answer, or answers with an error. A cluster's own is no RedisError."""


class Servers(ABC):
    """`is_cluster`: keys are on servers by their hash tag, and one script call reaches one slot."""

    is_cluster = False

    @abstractmethod
    def pool(self, key: bytes | str) -> Any:
        """The pool of connections to the server that has this key. Raises one of FAILURES."""

    @abstractmethod
    def pools(self) -> list[Any]:
        """One pool for each server that has keys. Raises one of FAILURES."""

    def invalidate(self) -> None:  # noqa: B027  where there is one server, there is nothing to look for
        """A server said that it has the key no longer, or did not answer: look again before the next question."""

    def is_replaced(self, pool: Any) -> bool:
        """Return whether another server has taken over from this pool's, whose latest writes may then be lost."""
        return False

    @abstractmethod
    def close(self) -> None: ...


class SingleServer(Servers):
    """The server of one redis-py client."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def pool(self, key: bytes | str) -> Any:
        return self._client.connection_pool

    def pools(self) -> list[Any]:
        return [self._client.connection_pool]

    def close(self) -> None:
        self._client.close()
        self._client.connection_pool.disconnect()


class SentinelMaster(Servers):
    """The server that the Sentinels currently name as the master."""

    def __init__(self, address: Address) -> None:
        self._address = address
        self._clients: dict[Host, Any] = {}
        self._watchers: dict[int, SentinelWatcher] = {}  # by process id, because threads do not survive a fork

    def pool(self, key: bytes | str) -> Any:
        master = self._watcher().master()
        if master not in self._clients:
            self._clients.setdefault(master, redis.Redis(*master, **self._address.settings))
        return self._clients[master].connection_pool

    def pools(self) -> list[Any]:
        return [self.pool("")]

    def invalidate(self) -> None:
        self._watcher().master_failed()

    def is_replaced(self, pool: Any) -> bool:
        return pool is not self.pool("")

    def close(self) -> None:
        self._watcher().close()
        for client in self._clients.copy().values():
            client.close()

    def _watcher(self) -> SentinelWatcher:
        process = os.getpid()
        if process not in self._watchers:
            finalize(self, self._watchers.setdefault(process, SentinelWatcher(self._address)).close)
        return self._watchers[process]


class Cluster(Servers):
    """A cluster, whose nodes are asked for when the first question is."""

    is_cluster = True

    def __init__(self, address: Address) -> None:
        self._address = address
        self._lock = threading.Lock()  # guards the making of the client
        self._client: Any = None
        self._stale = False

    def pool(self, key: bytes | str) -> Any:
        client = self._current()
        raw = key.encode() if isinstance(key, str) else key
        return client.get_redis_connection(client.nodes_manager.get_node_from_slot(key_slot(raw))).connection_pool

    def pools(self) -> list[Any]:
        client = self._current()
        return [client.get_redis_connection(node).connection_pool for node in client.get_primaries()]

    def invalidate(self) -> None:
        self._stale = True

    def close(self) -> None:
        with self._lock:
            client, self._client = self._client, None
        if client is not None:
            client.close()

    def _current(self) -> Any:
        with self._lock:
            if self._client is None:
                self._client = self._connect()
            elif self._stale:
                self._client.nodes_manager.initialize()
            self._stale = False
            return self._client

    def _connect(self) -> Any:
        node = cast(Any, ClusterNode)  # redis-py leaves it without types
        nodes = [node(host, port) for host, port in self._address.hosts]
        return RedisCluster(startup_nodes=nodes, **self._address.settings)


def open_servers(address: Address) -> Servers:
    """Nothing is called yet."""
    if address.kind == "cluster":
        return Cluster(address)
    if address.kind == "sentinel":
        return SentinelMaster(address)
    return SingleServer(redis.Redis(connection_pool=ConnectionPool(**address.settings)))


class ConnectionManager:
    """Questions on the connections of `servers`, and what is known about each connection."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self._server_info: WeakKeyDictionary[Any, dict[str, str]] = WeakKeyDictionary()
        self._recent: deque[tuple[Any, Any, float]] = deque()  # pool, connection, since when; append and pop are atomic
        self._process = os.getpid()
        self._reopened: WeakSet[Any] | None = None  # the connections that were reopened since the last `renew`

    def reconnect_all(self) -> None:
        """Reopen each connection before its next use, because after a failover the same address may lead to another server."""
        self._reopened = WeakSet()

    @contextmanager
    def connection(self, pool: Any) -> Iterator[Any]:
        """A connected connection of this pool, for a `with`. Given up where the question did not end: an answer that is still to
        come must not be taken for that of the next."""
        connection = self.borrow(pool)
        reusable = False
        try:
            yield connection
            reusable = True
        finally:
            self.release(pool, connection, reusable=reusable)

    def borrow(self, pool: Any) -> Any:
        """Take a connection, which the caller passes to `release`."""
        connection = self._take(pool)
        reopened = self._reopened
        if reopened is not None and connection not in reopened:
            reopened.add(connection)
            self._forget_server_info(connection)
            connection.disconnect()  # the next send connects
        return connection

    def _take(self, pool: Any) -> Any:
        """One that was asked a moment ago, if there is one: a pool's look at a connection costs as much as a question."""
        if self._process != os.getpid():
            self._process = os.getpid()
            self._recent.clear()  # they are the parent's
        while self._recent:
            try:
                owner_pool, connection, last_used = self._recent.pop()
            except IndexError:
                break
            if owner_pool is pool and time.monotonic() - last_used < RECENT_USE_SECONDS:
                return connection
            owner_pool.release(connection)
        return pool.get_connection()

    def release(self, pool: Any, connection: Any, *, reusable: bool) -> None:
        """`reusable`: nothing is to come any more."""
        if reusable:
            self._recent.append((pool, connection, time.monotonic()))
        else:
            connection.disconnect()
            pool.release(connection)

    def execute(self, pool: Any, requests: Sequence[Request]) -> list[Any]:
        """All in one write; the answers in order, an error of the server as an exception among them."""
        with self.connection(pool) as connection:
            send(connection, requests)
            responses = receive(connection, len(requests))
        if any(map(is_read_only, responses)):
            self.reconnect_all()
        return responses

    def server_info(self, connection: Any) -> dict[str, str]:
        """What the server at the other end says of itself (`run_id`, `redis_version`, …), asked once a connection; empty where it
        may not be asked."""
        info = self._server_info.get(connection)
        if info is None:
            info = read_info(connection, "server")
            self._server_info[connection] = info
            connection.register_connect_callback(self._forget_server_info)
        return info

    def _forget_server_info(self, connection: Any) -> None:
        """A connection is made anew, perhaps to another server: forget what was known of the old one."""
        self._server_info.pop(connection, None)


def is_read_only(response: object) -> bool:
    """Return whether a server refused a write because it is a replica. Some servers wrap the error of a script."""
    return isinstance(response, Exception) and (isinstance(response, redis.exceptions.ReadOnlyError) or "READONLY" in str(response))


def send(connection: Any, requests: Sequence[Request]) -> None:
    if pack_command is not None:  # what redis-py ends up with, without its look at every argument
        connection.send_packed_command([b"".join(map(pack_command, requests))])
    else:
        connection.send_packed_command(connection.pack_commands(requests))


def receive(connection: Any, count: int) -> list[Any]:
    responses: list[Any] = []
    for _ in range(count):
        try:
            responses.append(connection.read_response())
        except redis.exceptions.ResponseError as error:
            responses.append(error)
    return responses


def read_info(connection: Any, section: str) -> dict[str, str]:
    """The lines of one section of INFO by name; empty where the user may not ask."""
    send(connection, [("INFO", section)])
    (response,) = receive(connection, 1)
    if not isinstance(response, bytes | str):
        return {}
    text = response.decode("utf-8", "replace") if isinstance(response, bytes) else response
    pairs = (line.partition(":") for line in text.splitlines() if not line.startswith("#"))
    return {name: value for name, colon, value in pairs if colon}
