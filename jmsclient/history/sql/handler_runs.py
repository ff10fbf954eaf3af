"""The handler runs of a `SqlHistory`: it watches their transactions, completes their entries and ends abandoned ones (TR-36)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any
from uuid import uuid4

from jmsclient.errors import HistoryUnavailableError, LeaseLostError
from jmsclient.history.entries import Claim, Command, Complete, Reply
from jmsclient.history.sql.batch import EntryBatch
from jmsclient.history.sql.dialects import dialect_of
from jmsclient.history.sql.drivers import RELEASE_SAVEPOINT, checking_savepoint, handler_errors, history_errors, raw_connection, run
from jmsclient.history.sql.monitor import HandlerMonitor, MonitorContext, label_of
from jmsclient.history.sql.rows import Key
from jmsclient.history.sql.sources import SqlSource
from jmsclient.history.sql.watchdog import Watchdog

DEFAULT_LEASE = 30.0
# A call's time limit grows by one operation timeout each time its outgoing messages reach this count, and each time they reach
# this size.
OUTGOING_MESSAGES_PER_EXTRA_TIMEOUT = 2000
OUTGOING_BYTES_PER_EXTRA_TIMEOUT = 4 << 20


def time_limit_for(commands: Iterable[Command], limit: float) -> float:
    """Return the seconds that these commands may take, if commands without outgoing messages may take `limit`."""
    sizes = [len(message.envelope) for command in commands if isinstance(command, Complete) for message in command.outgoing]
    return limit * (1 + len(sizes) // OUTGOING_MESSAGES_PER_EXTRA_TIMEOUT + sum(sizes) // OUTGOING_BYTES_PER_EXTRA_TIMEOUT)


class HandlerRuns:
    """Runs handlers in open transactions. Thread-safe.

    `reading` lends another connection, `batch` accesses the entries on a connection, and `limit` is the time limit of a call.
    """

    def __init__(
        self,
        namespace: str,
        source: SqlSource,
        watchdog: Watchdog,
        limit: float,
        *,
        reading: Callable[[], AbstractContextManager[Any]],
        batch: Callable[[Any], EntryBatch],
    ) -> None:
        self._namespace = namespace
        self._source = source
        self._watchdog = watchdog
        self._time_limit = limit
        self._reading = reading
        self._batch = batch
        self.in_snapshot: set[tuple[Key, str]] = set()
        """The key and token of each claim whose handler runs at REPEATABLE READ or SERIALIZABLE."""
        self._transactional_triggers: set[str] = set()
        self._leases: dict[str, float | None] = {}
        """The lease duration of each trigger's latest claim, in seconds."""

    def lease_of(self, completions: Sequence[Complete]) -> float:
        """Return the lease duration of the run that these completions end."""
        return (self._leases.get(completions[0].trigger) if completions else None) or DEFAULT_LEASE

    def may_skip_flush(self, command: Command) -> bool:
        """Return whether this command may be lost in a power failure, so that it needs no flush to disk.

        That is true for the claim of a handler that runs in a transaction. The handler's commit flushes the claim too, and until
        that commit the message is New whether or not the claim exists.
        """
        return isinstance(command, Claim) and command.take_over and command.trigger in self._transactional_triggers

    def record_claims(self, commands: Sequence[Command], replies: Sequence[Reply]) -> None:
        """Record the claims' leases, and end the transactions of earlier runs, whose locks would block the next run."""
        labels = []
        for command, reply in zip(commands, replies, strict=True):
            if isinstance(command, Claim):
                self._leases[command.trigger] = command.lease
                if command.take_over and reply.done and reply.attempt > 1:
                    labels.append(label_of(self._key(command)))
        if labels:
            # If this fails, the idle timeout still ends those transactions.
            with suppress(HistoryUnavailableError), self._reading() as connection:
                dialect_of(connection).terminate(connection, labels)

    def end_dead_blockers(self) -> None:
        """End the blocking transactions whose leases have expired.

        Taking over their messages would end them too, but no message is taken over while all handlers are waiting for their locks.
        """
        with suppress(HistoryUnavailableError), self._reading() as connection:
            dialect, batch = dialect_of(connection), self._batch(connection)
            if keys := dialect.dead_blockers(connection, lambda: {label_of(key): key for key in batch.expired_leases()}):
                # `lookup` also reads the lease renewals that are stored in separate rows.
                entries = zip(keys, batch.lookup(keys), strict=True)
                dialect.terminate(connection, [label_of(key) for key, entry in entries if entry and not entry.lease_left])

    def prepare(self, connection: Any, completions: Sequence[Complete], *, caller_commits: bool) -> AbstractContextManager[None]:
        """Prepare an open transaction for a handler, and return the context manager to run the handler in."""
        raw, dialect, lease = raw_connection(connection), dialect_of(connection), self.lease_of(completions)
        label = label_of(self._key(completions[0]) if completions else [uuid4().hex]) if dialect.has_server else ""
        context = MonitorContext(lease, self._time_limit, self._watchdog, self._reading, self.end_dead_blockers)
        monitor = dialect.monitor(raw, label, context)
        with self._watchdog.limit(raw, self._time_limit), history_errors(connection):
            snapshot = dialect.begin_handler(connection, label, lease + self._time_limit if monitor else None)
        return self._running(connection, completions, snapshot, monitor, caller_commits)

    @contextmanager
    def _running(
        self, connection: Any, completions: Sequence[Complete], snapshot: bool, monitor: HandlerMonitor | None, caller_commits: bool
    ) -> Iterator[None]:
        """Run the handler in the `with` block, and then write its completions, which lock their entries until the commit."""
        raw = raw_connection(connection)
        # If the handler works on a snapshot, lease renewals go to a separate row. If they changed the entry's row, a handler that
        # outlasts one renewal could never commit. A takeover by another worker does change the entry's row, so it still makes the
        # handler's transaction roll back.
        claims = {(self._key(completion), completion.token) for completion in completions} if snapshot else set()
        self.in_snapshot.update(claims)
        try:
            with handler_errors(connection), monitor.watching() if monitor else nullcontext():
                yield
            limit = time_limit_for(completions, self._time_limit)
            with self._watchdog.limit(raw, limit), history_errors(connection), checking_savepoint(connection):
                if completions:
                    self._complete(connection, completions, caller_commits)
                else:
                    run(connection, RELEASE_SAVEPOINT)
        except (HistoryUnavailableError, LeaseLostError):
            raise
        except Exception as error:
            # After a deadlock, MySQL rolls back by itself. The handler may have caught that error, or its ORM may have replaced it.
            if monitor is None or (outage := monitor.outage) is None:
                raise
            raise HistoryUnavailableError(f"the history's database: {type(outage).__name__}: {outage}") from error
        finally:
            self.in_snapshot.difference_update(claims)

    def _complete(self, connection: Any, completions: Sequence[Complete], caller_commits: bool) -> None:
        batch = self._batch(connection)
        if not caller_commits and self._source.may_commit_directly(connection) and batch.complete_and_commit(completions):
            self._source.mark_committed(connection)
        else:
            commit_within = self.lease_of(completions) if caller_commits else self._time_limit
            batch.complete(completions, dialect_of(connection).end_handler(connection, commit_within, resets=not caller_commits))
        self._transactional_triggers.add(completions[0].trigger)

    def _key(self, command: Command) -> Key:
        return (self._namespace, command.trigger, command.source, command.id)
