"""The outbox of `RedisHistory`. `outbox.lua` describes its keys, which share the slot of their trigger's entries."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from jmsclient.history.outbox import (
    BATCH_BYTES,
    BATCH_MESSAGES,
    DelayedMessage,
    EnvelopeSearch,
    OutboxBacklog,
    OutboxQueue,
    OutboxStore,
    RefusedMessage,
    Row,
)
from jmsclient.history.redis.encoding import PREFIX, escaped, namespaces_of

_SCRIPT = Path(__file__).with_name("outbox.lua").read_text(encoding="utf-8")
_REPAIRS = frozenset(("cancel", "resolve", "rewrite", "delete_held"))
"""The operations that need a confirmation. If a failover undoes one of the relay's, a message is only sent again."""


class RedisOutbox(OutboxStore):
    """An `OutboxStore` in Redis.

    `evaluate(script, key, *arguments)` runs a script on the key's server, and `scan(pattern)` lists keys on all servers.
    `evaluate_confirmed` also waits as `confirm` requires. `existing(keys)` returns those of the keys that exist.
    """

    supports_delays = True

    def __init__(
        self,
        namespace: str,
        evaluate: Callable[..., Any],
        evaluate_confirmed: Callable[..., Any],
        scan: Callable[[str], Iterable[bytes]],
        existing: Callable[[Collection[str]], list[str]],
    ) -> None:
        self._namespace = namespace
        self._prefix = f"{PREFIX}:outbox:{{{escaped(namespace)}:"
        self._evaluate = evaluate
        self._evaluate_confirmed = evaluate_confirmed
        self._scan = scan
        self._existing = existing

    def other_namespaces(self) -> list[str]:
        return sorted(self._triggers_by_namespace(f"{PREFIX}:outbox:{{").keys() - {self._namespace})

    def triggers(self) -> list[str]:
        return sorted(self._triggers_by_namespace(self._prefix).get(self._namespace, ()))

    def in_use(self, triggers: Collection[str]) -> list[str]:
        owners = {self._key(trigger) + suffix: trigger for trigger in triggers for suffix in ("", ":delayed")}
        return list(dict.fromkeys(owners[key] for key in self._existing(owners)))

    def destinations(self, trigger: str) -> list[str]:
        return [backlog.destination for backlog in self.backlog(trigger) if backlog.waiting]

    def take(self, queue: OutboxQueue, owner: str, lease: float) -> list[Row] | None:
        rows = self._run("take", queue, owner, int(lease * 1e6), BATCH_MESSAGES, BATCH_BYTES)
        return None if rows is None else list(map(_row, rows[::2], rows[1::2]))

    def settle(self, queue: OutboxQueue, owner: str, sent: Sequence[int], refused: Mapping[int, str]) -> None:
        bounds: list[int] = []  # the first and last position of each gapless range
        for position in sorted(sent):
            if bounds and bounds[-1] == position - 1:
                bounds[-1] = position
            else:
                bounds += (position, position)
        self._run("settle", queue, owner, len(bounds) // 2, *bounds, *chain.from_iterable(refused.items()))

    def backlog(self, trigger: str) -> list[OutboxBacklog]:
        return [
            OutboxBacklog(trigger, unquote(destination, errors="surrogatepass"), waiting, refused, held, max(0.0, age / 1e6))
            for destination, waiting, refused, held, age in self._run("backlog", OutboxQueue(trigger, ""))
        ]

    def refused(self, queue: OutboxQueue, limit: int) -> list[RefusedMessage]:
        rows = self._run("refused", queue, limit)
        return [RefusedMessage(queue, *_row(record, position), reason.decode()) for record, position, reason in rows]

    def resolve(self, message: RefusedMessage, *, retry: bool) -> bool:
        return bool(self._run("resolve", message.queue, message.position, int(retry)))

    def is_taken(self, queue: OutboxQueue, grace: float) -> bool:
        return bool(self._run("is_taken", queue, int(grace * 1e6)))

    def peek(self, queue: OutboxQueue) -> list[Row]:
        rows = self._run("peek", queue, BATCH_MESSAGES, BATCH_BYTES)
        return list(map(_row, rows[::2], rows[1::2]))

    def held(self, queue: OutboxQueue) -> list[Row]:
        rows = self._run("held", queue)
        return list(map(_row, rows[::2], rows[1::2]))

    def rewrite(self, queue: OutboxQueue, envelopes: Mapping[int, bytes]) -> None:
        # Messages share arguments, because they have to change in one call, whose arguments are limited.
        frames = [b"%d %d %b" % (position, len(envelope), envelope) for position, envelope in envelopes.items()]
        self._run("rewrite", queue, *(b"".join(frames[start::BATCH_MESSAGES]) for start in range(min(len(frames), BATCH_MESSAGES))))

    def delete_held(self, queue: OutboxQueue, positions: Sequence[int]) -> int:
        return int(self._run("delete_held", queue, *positions))

    def cancel(self, search: EnvelopeSearch) -> bool:
        queues = [OutboxQueue(trigger, destination) for trigger in self.triggers() for destination in self.count_delayed(trigger)]
        found = [(queue, record) for queue in queues for record in self._find_delayed(queue, search)]
        return 0 < sum(self._run("cancel", queue, record) for queue, record in found) == len(found)

    def next_due(self, triggers: Collection[str]) -> dict[str, float]:
        return {trigger: min(due for _, due in counts.values()) for trigger in triggers if (counts := self.count_delayed(trigger))}

    def release_due(self, trigger: str, now: float) -> int:
        queues = [OutboxQueue(trigger, destination) for destination, (_, due) in self.count_delayed(trigger).items() if due <= now]
        return sum(self._run("release_due", queue, round(now * 1e6), BATCH_MESSAGES, BATCH_BYTES) for queue in queues)

    def delayed(self, trigger: str, limit: int) -> list[DelayedMessage]:
        messages = []
        for destination in self.count_delayed(trigger):
            queue = OutboxQueue(trigger, destination)
            rows = self._run("delayed", queue, limit)
            messages += [DelayedMessage(queue, key, envelope, due / 1e6) for due, key, envelope in map(_row, rows[::2], rows[1::2])]
        return sorted(messages, key=lambda message: message.due)[:limit]

    def count_delayed(self, trigger: str) -> dict[str, tuple[int, float]]:
        return {
            unquote(destination, errors="surrogatepass"): (count, float(due) / 1e6)
            for destination, count, due in self._run("count_delayed", OutboxQueue(trigger, ""))
        }

    def _find_delayed(self, queue: OutboxQueue, search: EnvelopeSearch) -> Iterator[bytes]:
        """Yield the matching records. Each call reads one page, so that the server stays responsive."""
        cursor = b"+inf"
        while cursor:
            cursor, *records = self._run("find_delayed", queue, cursor, search.text, BATCH_MESSAGES)
            yield from (record for record in records if search.matches(record.partition(b"\n")[2]))

    def _triggers_by_namespace(self, prefix: str) -> dict[str, set[str]]:
        """Find the triggers that have queued or delayed messages under a key prefix."""
        return namespaces_of(key for key in self._scan(prefix + "*") if key.endswith((b"}", b"}:delayed")))

    def _run(self, operation: str, queue: OutboxQueue, *arguments: object) -> Any:
        evaluate = self._evaluate_confirmed if operation in _REPAIRS else self._evaluate
        return evaluate(_SCRIPT, self._key(queue.trigger), operation, escaped(queue.destination), *arguments)

    def _key(self, trigger: str) -> str:
        return f"{self._prefix}{escaped(trigger)}}}"


def _row(record: bytes, position: bytes) -> Row:
    key, _, envelope = record.partition(b"\n")
    return int(float(position)), key.decode(), envelope
