"""Sends script calls to all servers before reading any reply, and handles missing scripts and moved keys."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import redis

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.redis.durability import WriteConfirmation
from jmsclient.history.redis.encoding import ScriptCall
from jmsclient.history.redis.servers import ConnectionManager, Request, is_read_only, receive, send

SCRIPT = b"".join(Path(__file__).with_name(name).read_bytes() for name in ("compact.lua", "mark.lua", "redis.lua"))
MARK_SCRIPT = Path(__file__).with_name("mark.lua").read_bytes() + b"return {header}"
HOLD_SCRIPT = b"".join(Path(__file__).with_name(name).read_bytes() for name in ("mark.lua", "hold.lua"))
SHA = hashlib.sha1(SCRIPT).hexdigest()  # noqa: S324  # Redis identifies a script by its SHA-1
MAX_ATTEMPTS = 3
"""The maximum number of times that a call is sent while its keys keep moving to another server."""


class ScriptRunner:
    """Sends calls of the history's script to the servers. Thread-safe."""

    def __init__(self, connections: ConnectionManager, confirmation: WriteConfirmation) -> None:
        self.connections = connections
        self.confirmation = confirmation

    def send(self, calls: Sequence[ScriptCall]) -> PendingCalls:
        """Send the calls without reading their responses. Calls to the same server share a connection.

        After an error, no call remains pending. Raises one of REDIS_ERRORS, or HistoryUnavailableError if a server cannot confirm
        writes as configured.
        """
        connections = self.connections
        pending = PendingCalls(self, calls)
        by_pool = pending.connections_by_pool
        by_call = pending.connections_by_call
        try:
            for call in calls:
                pool = connections.servers.pool(call.mark)
                connection = by_pool.get(pool)
                if connection is None:
                    connection = by_pool[pool] = connections.borrow(pool)
                send(connection, self.requests("EVALSHA", SHA, call, connection))
                by_call.append(connection)
        except BaseException:
            pending.abandon()
            raise
        return pending

    def requests(self, verb: str, script: str | bytes, call: ScriptCall, connection: Any) -> list[Request]:
        """Return the requests to send on one connection: the script call, then WAIT or WAITAOF if writes must be confirmed."""
        server = self.connections.server_info(connection)
        wait_requests = self.confirmation.requests
        unsupported_reason = self.confirmation.unsupported_reason(server) if wait_requests else None
        if unsupported_reason is not None:
            raise HistoryUnavailableError(unsupported_reason)
        return [call.request(verb, script, server.get("run_id", ""), confirmation=self.confirmation.level), *wait_requests]


class PendingCalls:
    """Script calls whose responses have not been read. Call either `responses` or `abandon` once, from one thread at a time."""

    __slots__ = ("_calls", "_runner", "connections_by_call", "connections_by_pool")

    def __init__(self, runner: ScriptRunner, calls: Sequence[ScriptCall]) -> None:
        self._runner = runner
        self._calls = calls
        self.connections_by_pool: dict[Any, Any] = {}
        """The borrowed connections that are waiting for responses, by connection pool."""
        self.connections_by_call: list[Any] = []
        """The connection on which each call was sent, in the order of the calls."""

    def responses(self) -> list[list[Any]]:
        """Wait for the result of each call and for its confirmation. Raises the same errors as `ScriptRunner.send`.

        If the keys have moved to another server, the calls are repeated on that server. The commands' tokens make that safe.
        """
        runner = self._runner
        connections = runner.connections
        servers = runner.connections.servers
        pending = self
        for attempt in range(MAX_ATTEMPTS):
            if attempt:
                pending = runner.send(self._calls)
            pools = tuple(pending.connections_by_pool)
            responses = pending._receive()
            errors = [call_responses[0] for call_responses in responses if isinstance(call_responses[0], Exception)]
            if any(map(servers.is_replaced, pools)):
                responses = [[redis.exceptions.ConnectionError("the master was replaced during the request")]]
            elif any(map(is_read_only, errors)):
                connections.reconnect_all()
                servers.invalidate()
            elif errors and servers.is_cluster and any(isinstance(error, redis.exceptions.MovedError) for error in errors):
                servers.invalidate()
            else:
                break
        results = []
        for result, *confirmations in responses:
            if isinstance(result, Exception):
                raise result
            if confirmations:
                runner.confirmation.check(confirmations)
            results.append(result)
        return results

    def abandon(self) -> None:
        """Close and release the connections without reading the responses."""
        self._release_connections(reusable=False)

    def _receive(self) -> list[list[Any]]:
        runner = self._runner
        connections = self.connections_by_call
        count = 1 + len(runner.confirmation.requests)
        try:
            responses = [receive(connection, count) for connection in connections]
            for position, (result, *_) in enumerate(responses):
                if isinstance(result, redis.exceptions.NoScriptError):
                    send(connections[position], runner.requests("EVAL", SCRIPT, self._calls[position], connections[position]))
                    responses[position] = receive(connections[position], count)
        except BaseException:
            self.abandon()
            raise
        self._release_connections(reusable=True)
        return responses

    def _release_connections(self, *, reusable: bool) -> None:
        """Release the connections. Unless `reusable`, close them, so that a late response is not matched to the next request."""
        while self.connections_by_pool:
            self._runner.connections.release(*self.connections_by_pool.popitem(), reusable=reusable)
