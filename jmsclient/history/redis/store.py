"""A durable history on Redis or Valkey.

The Lua script mirrors `entries.apply` on the server's clock (TR-43), with one EVALSHA per batch and slot. It is not a
function library, which clients would overwrite. redis-py's retries are off: the caller retries with the same token (TR-39).
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import redis

from jmsclient.errors import ConfigurationError, HistoryDataError, HistoryUnavailableError
from jmsclient.history.contract import OPERATION_TIMEOUT, DocumentHistory, ParkedMessage, Sent, new_token
from jmsclient.history.entries import Alike, Command, Entry, Release, Reply
from jmsclient.history.redis.durability import REDIRECTIONS, Confirming, Eviction, Loss, PersistenceCheck, unavailable
from jmsclient.history.redis.encoding import (
    ALL_ENTRIES,
    COPY,
    SHOWN,
    Keys,
    KnownSettings,
    ScriptCall,
    entry_looked_up,
    namespaces_of,
    parked_of,
    replies_of,
    to_carry_out,
    undecided,
)
from jmsclient.history.redis.notices import RedisNoticeBoard
from jmsclient.history.redis.outbox import RedisOutbox
from jmsclient.history.redis.scripts import SCRIPT, ScriptCalls, Scripts
from jmsclient.history.redis.servers import FAILURES, Connections, OneServer, Question, Servers, open_servers, receive, send
from jmsclient.history.redis.url import Confirm, parse_address

READ_AT_ONCE = 100
MARK_REFRESH_INTERVAL = 4.0
MIN_VALUE_LIMIT, DEFAULT_VALUE_LIMIT = 1 << 20, 512 << 20
"""The server's `proto-max-bulk-len`, in bytes."""

T = TypeVar("T")


class RedisHistory(DocumentHistory):
    """Thread-safe, as redis-py's pools are. `client` is a redis-py client that decodes nothing and repeats nothing, or a `Servers`;
    the history closes it. `shown` stands for the server in errors, without secrets; `confirm` says when a write counts as made.
    The time limit is the client's; `operation_timeout` says what it is."""

    durable = True
    sends_ahead = True

    def __init__(
        self,
        client: Any,
        *,
        namespace: str = "default",
        shown: str = "redis",
        confirm: Confirm | None = None,
        operation_timeout: float = OPERATION_TIMEOUT,
    ) -> None:
        self.namespace = namespace
        if isinstance(client, redis.RedisCluster):
            raise ConfigurationError("RedisHistory does not take a RedisCluster client; use a redis+cluster:// URL")
        self._servers: Servers = client if isinstance(client, Servers) else OneServer(client)
        self._connections = Connections(self._servers)
        self._keys = Keys(namespace, slotted=self._servers.slotted)
        self._shown = shown
        self._confirming = Confirming(confirm or Confirm(), shown, operation_timeout)
        self._scripts = Scripts(self._connections, self._confirming)
        self._eviction = Eviction(self._connections, shown)
        self._persistence = PersistenceCheck(self._connections, shown)
        self._loss = Loss(shown)
        self._lost_at: dict[str, object] = {}  # by mark
        self._marked_at: dict[str, float] = {}
        self._known = KnownSettings()
        self._closed = False
        self.notices = RedisNoticeBoard(namespace, self._evaluate)
        self.outbox = RedisOutbox(namespace, self._evaluate, self._scan)

    @classmethod
    def from_url(cls, url: str, *, namespace: str = "default", operation_timeout: float = OPERATION_TIMEOUT) -> RedisHistory:
        """A history on the server or servers that `url` names; connects when first used. Raises ConfigurationError, without
        secrets."""
        address = parse_address(url, operation_timeout)
        return cls(
            open_servers(address),
            namespace=namespace,
            shown=address.shown,
            confirm=address.confirm,
            operation_timeout=operation_timeout,
        )

    def check(self, *, strict: bool = False) -> None:
        """Eviction policy (TR-52), persistence, what `confirm` needs (TR-51), and whether anything was lost (TR-53). A server that
        does not answer is looked at when it does."""
        self._eviction.strict = self._eviction.strict or strict
        try:
            refusal = self._refusal()
            policy = self._eviction.look()
            self._persistence.check()
        except FAILURES:
            return
        if refusal is not None:
            raise ConfigurationError(refusal)
        if policy is not None and strict:
            raise ConfigurationError(self._eviction.text(policy))
        if not self._servers.slotted:  # there each trigger has a mark, and hears of it with its first message
            with suppress(HistoryUnavailableError):
                self.exchange([Release(trigger="probe", id="probe", token=new_token())])  # of nothing, for the mark

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if not commands:
            return []
        replies = self._sent([Alike.of(command) for command in commands]).replies()
        for (reply,), command in zip(replies, commands, strict=True):
            if reply.done and not reply.token:
                reply.token = command.token
        return [reply for (reply,) in replies]

    def begin(self, asked: Sequence[Alike]) -> Sent:
        if not asked:
            return super().begin(asked)
        try:
            return self._sent(asked)
        except HistoryUnavailableError as error:
            if isinstance(error.__cause__, redis.exceptions.MaxConnectionsError):  # sent when an earlier group's is free again
                return super().begin(asked)
            return Sent(partial(_raise, error))

    def lookup_many(self, trigger: str, ids: Iterable[tuple[str, str]]) -> list[Entry | None]:
        keys = [self._keys.entry(trigger, source, id_) for id_, source in ids]
        if not keys:
            return []
        questions: list[Question] = [("TIME",)]
        for key in keys:
            questions += (("HMGET", key, *SHOWN), ("PTTL", key))
        clock, *values = self._ask(self._keys.index(trigger), questions)
        now = self._microseconds(clock)
        return [entry_looked_up(fields, left, now) for fields, left in zip(values[::2], values[1::2], strict=True)]

    def in_doubt(self, trigger: str | None = None) -> list[ParkedMessage]:
        parked: list[ParkedMessage] = []
        started: int | None = None
        for index in self._indexes(trigger):
            clock, keys = self._ask(index, [("TIME",), ("ZRANGE", index, 0, -1)])
            # One time for all, or ages of two triggers could not be compared.
            started = now = self._microseconds(clock) if started is None or self._servers.slotted else started
            parked += self._copies(index, keys, now, undecided)
        return sorted(parked, key=lambda one: -one.age)

    def decided(self, trigger: str | None = None, *, limit: int = 100) -> list[ParkedMessage]:
        if trigger is not None:  # a trigger polls this even while it is idle
            self._watch(self._keys.mark(trigger))
        parked: list[ParkedMessage] = []
        for index in self._indexes(trigger):
            (clock,) = self._ask(index, [("TIME",)])
            now = self._microseconds(clock)
            (keys,) = self._ask(index, [("ZREVRANGEBYSCORE", index, "(0", -now, "LIMIT", 0, limit)])
            parked += self._copies(index, keys, now, to_carry_out)
        return sorted(parked, key=lambda one: -one.age)[:limit]

    def purge_expired(self) -> int:
        """Always 0: the server removes what is past its history_ttl by itself."""
        return 0

    def lost_at(self, trigger: str) -> object:
        return self._lost_at.get(self._keys.mark(trigger))

    def trust(self, triggers: Iterable[str] = ()) -> bool:
        """The mark is the server's: it stands for all namespaces, but on a cluster, where each trigger has one."""
        keys: set[str | bytes] = {self._keys.mark(trigger) for trigger in (*triggers, "")}
        if self._servers.slotted:
            keys = {self._keys.mark(trigger) for trigger in triggers}
            keys.update(
                key for pool in self._call(self._servers.pools) for found in self._walk(pool, self._keys.marks) for key in found
            )
        for key in keys:
            self._call(partial(self._trust, key))
        return bool(keys)

    def _trust(self, key: str | bytes) -> None:
        with self._connections.on(self._servers.pool(key)) as connection:
            run_id = self._connections.server(connection).get("run_id", "")
            send(connection, [("HSET", key, "r", run_id, "l", 0, "n", 0, "u", 0)])
            (answer,) = receive(connection, 1)
        if isinstance(answer, Exception):
            raise answer
        if self._confirming.replicas:
            self._refresh_mark(key if isinstance(key, str) else key.decode())

    def _watch(self, mark: str) -> None:
        """Notice an eviction or a loss without waiting for a message."""
        self._call(self._persistence.check)
        if self._eviction.due:
            self._call(self._eviction.look)
        if mark not in self._marked_at or time.monotonic() - self._marked_at[mark] < MARK_REFRESH_INTERVAL:
            return
        self._marked_at[mark] = time.monotonic()
        # Without replicas, read first: a needless write would count as unconfirmed for the workers that do confirm.
        if self._confirming.replicas or self._ask(mark, [("HGET", mark, "l")]) != [self._lost_at[mark]]:
            self._call(partial(self._refresh_mark, mark))

    def _refresh_mark(self, key: str) -> None:
        """Run the script without commands. A promoted replica is trusted only if the mark was written since it started."""
        with self._connections.on(self._servers.pool(key)) as connection:
            run_id = self._connections.server(connection).get("run_id", "")
            send(connection, [("EVAL", SCRIPT, 2, key, key, 0, run_id, self._confirming.level, 0)])
            ((_, change, lost_at),) = connection.read_response()
        self._record_mark(key, change, lost_at)

    def _record_mark(self, key: str, change: int, lost_at: object) -> None:
        self._lost_at[key] = lost_at
        self._marked_at[key] = time.monotonic()
        self._loss.noticed(key, change, lost_at)

    def namespaces(self) -> dict[str, set[str]]:
        return namespaces_of(self._scan(ALL_ENTRIES))

    def statistics(self) -> dict[str, int]:
        """Entries by state, by a walk over the server's keys: for people, not for a hot path."""
        counts: Counter[str] = Counter()
        for pool in self._call(self._servers.pools):
            seen: set[bytes] = set()
            for keys in self._walk(pool, self._keys.entries):
                fresh = [key for key in keys if key not in seen]  # a walk may name a key twice
                seen.update(fresh)
                states = self._states(pool, fresh)
                counts.update(state.decode() for state in states if isinstance(state, bytes))
        return dict(counts)

    def _states(self, pool: Any, keys: Sequence[bytes]) -> list[Any]:
        return self._call(lambda: self._connections.ask(pool, [("HGET", key, "s") for key in keys]))

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._servers.close()

    def __repr__(self) -> str:
        return f"RedisHistory({self._shown!r}, namespace={self.namespace!r})"

    # -- a group --------------------------------------------------------------------------------------------------------

    def _sent(self, asked: Sequence[Alike]) -> Sent:
        places, parts = self._parts(asked)
        calls = self._call_scripts(parts, lambda: self._send(parts))

        def replies() -> list[list[Reply]]:
            found: list[list[Reply]] = [[]] * len(asked)  # each is replaced: its position is in one part
            for place, part, (times, *answers) in zip(places, parts, self._call_scripts(parts, calls.answers), strict=True):
                now, change, lost_at = times
                self._record_mark(part.mark, change, lost_at)
                start = 0
                for position in place:
                    end = start + len(asked[position].ids)
                    found[position] = replies_of(answers[start:end], int(now))
                    start = end
            return found

        return Sent(replies, calls.abandon)

    def _call_scripts(self, parts: Sequence[ScriptCall], ask: Callable[[], T]) -> T:
        """Like `_call`. The server closes the connection on a value that is too large, which must not pass for an outage."""
        try:
            return self._call(ask)
        except HistoryDataError:  # it has explained itself first
            self._connections.renew()
            raise
        except HistoryUnavailableError as error:
            if isinstance(error.__cause__, redis.exceptions.ConnectionError):
                for part in parts:
                    self._check_size(part)
            raise

    def _check_size(self, part: ScriptCall) -> None:
        size = max(len(value) for value in part.question("", b"", "", confirmation=0) if isinstance(value, bytes))
        if size > MIN_VALUE_LIMIT:
            (setting,) = self._ask(part.mark, [("CONFIG", "GET", "proto-max-bulk-len")])
            limit = int(setting[1]) if isinstance(setting, list) and setting else DEFAULT_VALUE_LIMIT
            if size > limit:
                raise HistoryDataError(f"history {self._shown}: a value of {size} bytes exceeds proto-max-bulk-len, {limit}")

    def _parts(self, asked: Sequence[Alike]) -> tuple[list[Sequence[int]], list[ScriptCall]]:
        """Which commands belong together: all of them; on a cluster those of one trigger, whose keys are in one slot."""
        if not self._servers.slotted:
            return [range(len(asked))], [ScriptCall(self._keys, asked, self._known)]
        positions: dict[str, list[int]] = {}
        for position, one in enumerate(asked):
            positions.setdefault(one.like.trigger, []).append(position)
        places: list[Sequence[int]] = list(positions.values())
        return places, [ScriptCall(self._keys, [asked[one] for one in place], self._known) for place in places]

    def _send(self, parts: Sequence[ScriptCall]) -> ScriptCalls:
        if self._eviction.due:
            self._eviction.look()
        return self._scripts.send(parts)

    def _refusal(self) -> str | None:
        for pool in self._servers.pools():
            with self._connections.on(pool) as connection:
                refusal = self._confirming.refusal(self._connections.server(connection))
            if refusal is not None:
                return refusal
        return None

    # -- other questions ----------------------------------------------------------------------------------------------

    def _call(self, ask: Callable[[], T]) -> T:
        if self._closed:
            raise HistoryUnavailableError(f"history {self._shown} is closed")
        try:
            return ask()
        except FAILURES as error:
            self._servers.moved()
            if isinstance(error, redis.exceptions.TimeoutError | redis.exceptions.ReadOnlyError):
                self._connections.renew()
            raise unavailable(self._shown, error) from error

    def _ask(self, key: bytes | str, questions: Sequence[Question]) -> list[Any]:
        """The answers of the server that has the key; errors about single keys are among them. Raises HistoryUnavailableError."""

        def ask() -> list[Any]:
            answers = self._connections.ask(self._servers.pool(key), questions)
            moved = next((one for one in answers if isinstance(one, REDIRECTIONS)), None)
            if moved is not None:
                raise moved
            return answers

        return self._call(ask)

    def _evaluate(self, script: str, key: str, *arguments: str | int) -> Any:
        (answer,) = self._ask(key, [("EVAL", script, 1, key, *arguments)])
        if isinstance(answer, Exception):
            raise unavailable(self._shown, answer) from answer
        return answer

    def _microseconds(self, clock: Any) -> int:
        if isinstance(clock, Exception):
            raise unavailable(self._shown, clock) from clock
        return int(clock[0]) * 1_000_000 + int(clock[1])

    def _indexes(self, trigger: str | None) -> list[bytes]:
        """The keys of the indexes of parked messages: of one trigger, or of all that have any."""
        if trigger is not None:
            return [self._keys.index(trigger)]
        sets: list[bytes | str] = [self._keys.all_triggers]
        if self._servers.slotted:
            pools = self._call(self._servers.pools)
            sets = sorted({key for pool in pools for keys in self._walk(pool, self._keys.all_triggers) for key in keys})
        found = [self._ask(one, [("SMEMBERS", one)])[0] for one in sets]
        for members in found:
            if isinstance(members, Exception):
                raise unavailable(self._shown, members) from members
        return sorted(index for members in found for index in members)

    def _scan(self, pattern: str) -> Iterator[bytes]:
        return (key for pool in self._call(self._servers.pools) for keys in self._walk(pool, pattern) for key in keys)

    def _walk(self, pool: Any, pattern: str) -> Iterator[list[bytes]]:
        cursor: Any = 0
        while True:
            question = ("SCAN", cursor, "MATCH", pattern, "COUNT", 1000)
            (answer,) = self._call(partial(self._connections.ask, pool, [question]))
            if isinstance(answer, Exception):
                raise unavailable(self._shown, answer) from answer
            cursor, keys = int(answer[0]), answer[1]
            if keys:
                yield keys
            if cursor == 0:
                return

    def _copies(self, index: bytes, keys: Any, now: int, which: Callable[[bytes, bool, bool], bool]) -> Iterator[ParkedMessage]:
        if isinstance(keys, Exception):
            raise unavailable(self._shown, keys) from keys
        for start in range(0, len(keys), READ_AT_ONCE):
            chunk = keys[start : start + READ_AT_ONCE]
            for key, values in zip(chunk, self._ask(index, [("HMGET", key, *COPY) for key in chunk]), strict=True):
                if isinstance(values, list) and values[0] is not None:  # not settled since it was listed
                    state, lease = values.pop(-2), values.pop()
                    if which(state, values[7] is not None, int(lease or 0) <= now):
                        yield parked_of(key, values, now)


def _raise(error: HistoryUnavailableError) -> list[list[Reply]]:
    raise error
