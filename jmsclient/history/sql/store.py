"""A history in the application's database, which commits a handler's writes together with its completion (TR-36).

The claim commits first. Completion checks its token inside the handler's transaction, so an abandoned run leaves nothing and
counts as New, and a late owner rolls back. Handlers need not use the transaction.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any
from uuid import uuid4

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.concurrency.daemon import call_on_daemon
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.standstill import Standstill
from jmsclient.errors import ConfigurationError, HistorySetupError, HistoryUnavailableError, IllegalStateError, LeaseLostError
from jmsclient.events import emit
from jmsclient.history.contract import OPERATION_TIMEOUT, DocumentHistory, HistoryTransaction, ParkedMessage, Sent, stored_id
from jmsclient.history.entries import Alike, Claim, Command, Complete, Entry, Reply
from jmsclient.history.failures import ConnectionsExhaustedError, DatabaseDisconnectedError
from jmsclient.history.sql import notices, tables
from jmsclient.history.sql.batch import EntryBatch
from jmsclient.history.sql.drivers import (
    RELEASE_MARK,
    atomic,
    below,
    check_encoding,
    checking_mark,
    driver_of,
    handler_errors,
    history_errors,
    mark,
    run,
)
from jmsclient.history.sql.failover import FailoverDetector
from jmsclient.history.sql.monitor import TransactionMonitor, blockers, check_standby, label_of, terminate
from jmsclient.history.sql.outbox import SqlOutbox
from jmsclient.history.sql.postgresql import NO_FLUSH
from jmsclient.history.sql.rows import Key, list_namespaces, parked_of
from jmsclient.history.sql.sources import open_source
from jmsclient.history.sql.watchdog import TICK, Watchdog
from jmsclient.history.sweeper import Sweeper
from jmsclient.system.boot_clock import BootClock

SWEPT_AT_ONCE = 500
"""Rows that a sweep deletes before it lets others write."""
ALL = 2**31 - 1
MAX_OWN_CONNECTIONS = 8
"""The history's own calls at one time. Without a limit, a stall of the database would open a connection per trigger."""
DEFAULT_LEASE = 30.0
QUIET_TIME = 60.0
"""Seconds without a shortage of connections after which the next one is logged."""
# A call gets its time limit once more for each of these amounts of outgoing messages.
MESSAGES_PER_LIMIT = 2000
BYTES_PER_LIMIT = 4 << 20
APART = (
    "SqlHistory: each connection opens a separate database, as with sqlite:///:memory:, so entries would not be shared; "
    "connect to a file, or use history='memory:', which lasts only as long as the process"
)
HIDDEN = (
    "the handler's transaction cannot write jmsclient_entries, although the history can; "
    "if the handler sets a role or search_path, reset it before returning"
)

Lender = Callable[[Watchdog, float], AbstractContextManager[Any]]
"""Lends a connection in a transaction that ends with the block. Beginning and ending each take at most the given seconds."""


class SqlHistory(DocumentHistory):
    """A `DocumentHistory` in the database that handlers write to. Thread-safe.

    Args:
        source: A SQLAlchemy Engine, or a function that returns a sqlite3 or psycopg connection. The history opens its own
            connections from it.
        namespace: Separates the entries of unrelated workers.
        create: Create missing tables at the first use. Otherwise, create them from `jmsclient.history.sql_tables.schema`.
        clock: Replaces the system clock in tests.
        operation_timeout: The time limit of each store call, in seconds.

    Raises:
        ConfigurationError: The source is unsupported or, at the first use, its connections do not share one database.
    """

    durable = True
    transactional = True

    def __init__(
        self,
        source: Any,
        *,
        namespace: str = "default",
        create: bool = True,
        clock: BootClock | None = None,
        operation_timeout: float = OPERATION_TIMEOUT,
    ) -> None:
        self.namespace = namespace
        self._watchdog = Watchdog()
        self._limit = operation_timeout + tables.MARGIN
        self._source = open_source(source, self._watchdog, self._limit)
        self._own_connections = threading.Semaphore(MAX_OWN_CONNECTIONS)
        self._shortage_over_at = 0.0
        self._given_up_at: float | None = None
        """When a transaction last lost its connection, until the server is known not to be stuck in its commit."""
        self._times = tables.Times(clock or BootClock())
        self._create = create
        self._timeout = operation_timeout
        self._closed = False
        self._prepared = False
        self._to_be_seen = False
        """Nobody has looked yet whether the tables are there on another connection, which is not a matter of course."""
        self._may_lack_notices = create
        self._in_snapshot: set[tuple[Key, str]] = set()
        """Key and token of each claim whose handler runs at REPEATABLE READ or SERIALIZABLE."""
        self._transactional_triggers: set[str] = set()
        self._leases: dict[str, float | None] = {}
        """The lease of each trigger's latest claim."""
        self._is_postgresql = False
        writing, reading = partial(self._with_notices, writes=True), partial(self._with_notices, writes=False)
        self.notices = notices.SqlNoticeBoard(namespace, writing=writing, reading=reading, now=self._times.now)
        self.outbox: SqlOutbox = SqlOutbox(namespace, writing=self._own, reading=self._reading, now=self._times.now, create=create)
        self._failover = FailoverDetector(namespace, self._own, lambda: self.display_url or type(self).__name__)
        self._sweeper = Sweeper(SYSTEM_CLOCK, self.purge_expired)

    # -- the contract -------------------------------------------------------------------------------------------------

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if not commands:
            return []
        self.prepare()
        self._failover.watch()
        flush = not all(map(self._is_expendable, commands))
        first = [tables.setup(self._timeout)] if flush else [tables.setup(self._timeout), NO_FLUSH]
        with self._connection(self._limit_for(commands), flush=flush) as connection:
            replies = self._batch(connection).exchange(commands, first, self._failover.since_loss(connection, commands, first))
        if self._is_postgresql:
            self._failover.committed(commands, replies)
            self._claimed(commands, replies)
        self._sweeper.watch(min(command.history_ttl for command in commands))
        return replies

    def begin(self, asked: Sequence[Alike]) -> Sent:
        sent = super().begin(asked)
        return Sent(lambda: [_shared_if_new(replies) for replies in sent.replies()])

    def lookup_many(self, trigger: str, ids: Iterable[tuple[str, str]]) -> list[Entry | None]:
        keys = [(self.namespace, trigger, source, id_) for id_, source in ids]
        with self._reading() as connection:
            return self._batch(connection).lookup(keys)

    def in_doubt(self, trigger: str | None = None) -> list[ParkedMessage]:
        return self._copies(tables.UNDECIDED, trigger, ALL)

    def decided(self, trigger: str | None = None, *, limit: int = 100) -> list[ParkedMessage]:
        if trigger is not None:  # a trigger polls this even while it is idle
            self.prepare()
            self._failover.watch()
        return self._copies(tables.DECIDED, trigger, limit)

    def purge_expired(self) -> int:
        removed = 0
        while True:
            with self._own() as connection:
                now = self._times.now(connection)
                swept = run(connection, tables.PURGE, (now, SWEPT_AT_ONCE, now)).count
            removed += swept
            if swept < SWEPT_AT_ONCE:
                return removed

    def namespaces(self) -> dict[str, set[str]]:
        with self._reading() as connection:
            now = self._times.now(connection)
            found = list_namespaces("jmsclient_entries", now, lambda sql, values: run(connection, sql, values).rows)
            return {
                tables.given_text(connection, namespace): {tables.given_text(connection, trigger) for trigger in triggers}
                for namespace, triggers in found.items()
            }

    def statistics(self) -> dict[str, int]:
        with self._reading() as connection:
            (namespace, *_) = tables.kept_text(connection, (self.namespace, "", "", ""))
            return dict(map(tuple, run(connection, tables.STATES, (namespace, self._times.now(connection))).rows))

    def trust(self, triggers: Iterable[str] = ()) -> bool:
        self.prepare()
        return self._failover.trust()

    def lost_at(self, trigger: str) -> object:
        return self._failover.lost_at

    def has_single_writer(self) -> bool:
        with self._within(writes=False) as connection:
            return driver_of(connection) == "sqlite3"

    def close(self) -> None:
        self._closed = True
        self._sweeper.close()
        self._source.close()
        self._watchdog.close()

    # -- in the handler's transaction ---------------------------------------------------------------------------------

    @contextmanager
    def transaction(self, completion: Complete | None) -> Iterator[HistoryTransaction]:
        with self.lent_transaction(lambda *_: self._source.transaction(), completion) as transaction:
            yield transaction

    @contextmanager
    def lent_transaction(self, lend: Lender, completion: Complete | None) -> Iterator[HistoryTransaction]:
        """Do what `transaction` does, on a framework's connection (not for applications)."""
        self.prepare()
        block, connection, handling = self._begin(lend, completion)
        try:
            with block, handling:
                yield HistoryTransaction(connection)
        except DatabaseDisconnectedError:
            self._given_up_at = time.monotonic()
            raise
        except HistorySetupError as error:
            if self._is_postgresql and "jmsclient_entries" in str(error) and self._may_update_entries():
                raise IllegalStateError(HIDDEN) from error
            raise
        self._failover.completed(completion)

    @contextmanager
    def transaction_on(self, connection: Any, completion: Complete | None) -> Iterator[HistoryTransaction]:
        """Run a handler in a transaction that the caller begins and commits, such as a framework's. Call `prepare` first.

        Args:
            connection: A sqlite3, psycopg or SQLAlchemy connection with an open transaction.
            completion: Written with its outgoing messages when the block ends. None writes nothing.

        Returns:
            A context manager for the handler's `HistoryTransaction`.

        Raises:
            LeaseLostError: Another owner holds the entry. Roll back.
            IllegalStateError: The block ended the transaction.
            HistoryUnavailableError: The database failed, or the history is closed.
        """
        self._check_open()
        with self._mark(connection, completion, commit_within=self._lease_of(completion)):
            yield HistoryTransaction(connection)

    def _begin(self, lend: Lender, completion: Complete | None) -> tuple[ExitStack, Any, AbstractContextManager[None]]:
        """Begin a handler's transaction. Wait while the server has no free connection, and replace dead ones for up to a lease.

        Returns the context manager that ends the transaction, its connection, and the result of `_mark`.
        """
        give_up = time.monotonic() + self._lease_of(completion)
        while True:
            self._check_open()
            try:
                with ExitStack() as block:
                    connection = block.enter_context(lend(self._watchdog, self._limit))
                    handling = self._mark(connection, completion, commit_within=self._limit)
                    self.transaction_standstill = None
                    return block.pop_all(), connection, handling
            except ConnectionsExhaustedError as error:
                self._report_shortage(error)
            except DatabaseDisconnectedError:
                if time.monotonic() >= give_up:
                    raise
            time.sleep(TICK)

    def _mark(self, connection: Any, completion: Complete | None, *, commit_within: float) -> AbstractContextManager[None]:
        """Prepare an open transaction for a handler, and return the context manager to run the handler in."""
        raw, monitor = below(connection), None
        driver = driver_of(raw)
        label = "" if driver == "sqlite3" else label_of(self._key(completion) if completion else [uuid4().hex])
        if driver == "psycopg":
            lease = self._lease_of(completion)
            monitor = TransactionMonitor(
                raw,
                label,
                lease=lease,
                limit=self._limit,
                watchdog=self._watchdog,
                reading=self._reading,
                unblock=self._end_dead_blockers,
            )
        with self._watchdog.limit(raw, self._limit), history_errors(connection):
            snapshot = mark(connection, label, [monitor.idle_timeout] if monitor else [])
        return self._handling(connection, completion, snapshot, monitor, commit_within)

    @contextmanager
    def _handling(
        self, connection: Any, completion: Complete | None, snapshot: bool, monitor: TransactionMonitor | None, commit_within: float
    ) -> Iterator[None]:
        """Run the handler in the block, and then write its completion. That locks the entry until the commit."""
        raw = below(connection)
        first = [RELEASE_MARK] if driver_of(raw) == "sqlite3" else [RELEASE_MARK, tables.idle_timeout(commit_within)]
        # On a snapshot, renewals go to a separate row. If they changed the entry's row, a handler that outlasts one renewal could
        # never commit. A takeover does change that row, so it still rolls the handler back.
        claims = {(self._key(completion), completion.token)} if completion and snapshot else set()
        self._in_snapshot.update(claims)
        try:
            with handler_errors(connection), monitor.watching() if monitor else nullcontext():
                yield
            with self._watchdog.limit(raw, self._limit_for([completion])), history_errors(connection), checking_mark(connection):
                if completion is None:
                    run(connection, RELEASE_MARK)
                else:
                    self._complete(connection, completion, *first)
                    self._transactional_triggers.add(completion.trigger)
        finally:
            self._in_snapshot.difference_update(claims)

    def complete_in(
        self,
        connection: Any,
        trigger: str,
        id: str,  # noqa: A002
        *,
        token: str,
        source: str = "JMSMessageID",
        outcome: str = "done",
        history_ttl: float = 86400.0,
    ) -> None:
        """Complete an entry in the caller's transaction, without committing. Database errors propagate.

        Args:
            connection: The connection of the open transaction.
            trigger: The trigger's name.
            id: The message's id.
            token: The claim's token.
            source: Where the id came from, which is part of the entry's key.
            outcome: The outcome to record.
            history_ttl: Seconds to keep the entry.

        Raises:
            LeaseLostError: Another owner holds the entry. Roll back.
        """
        completion = Complete(
            trigger=trigger, id=stored_id(id), source=source, token=token, outcome=outcome, history_ttl=history_ttl
        )
        with atomic(connection):
            self._complete(connection, completion)

    def _complete(self, connection: Any, completion: Complete, *first: str) -> None:
        if self._create and not self._prepared and tables.missing(connection):  # nothing was asked of this history yet
            tables.create(connection)
        if not self._batch(connection).complete(completion, first):
            raise LeaseLostError(
                f"trigger {completion.trigger!r}, id {completion.id!r}: another owner holds the entry; roll this transaction back"
            )

    # -- inside -------------------------------------------------------------------------------------------------------

    def _key(self, command: Command) -> Key:
        return (self.namespace, command.trigger, command.source, command.id)

    def _batch(self, connection: Any) -> EntryBatch:
        return EntryBatch(connection, self.namespace, self._times, self.outbox, self._in_snapshot)

    def _claimed(self, commands: Sequence[Command], replies: Sequence[Reply]) -> None:
        """Note the claims' leases, and end the transactions of earlier runs, whose locks the next run would wait for."""
        labels = []
        for command, reply in zip(commands, replies, strict=True):
            if isinstance(command, Claim):
                self._leases[command.trigger] = command.lease
                if command.take_over and reply.done and reply.attempt > 1:
                    labels.append(label_of(self._key(command)))
        if labels:
            with suppress(HistoryUnavailableError), self._reading() as connection:  # their idle timeout remains
                terminate(connection, labels)

    def _end_dead_blockers(self) -> None:
        """End the blocking transactions whose leases have expired. No takeover may come while all handlers wait for their locks."""
        with suppress(HistoryUnavailableError), self._reading() as connection:
            if not (labels := blockers(connection)):  # which spares the scan
                return
            rows = run(connection, tables.LAPSED, (self._times.now(connection),)).rows
            lapsed: list[Any] = [tuple(tables.given_text(connection, text) for text in row) for row in rows]
            keys = [key for key in lapsed if label_of(key) in labels]
            entries = self._batch(connection).lookup(keys)  # it knows the renewals that are kept in separate rows
            terminate(
                connection, [label_of(key) for key, entry in zip(keys, entries, strict=True) if entry and not entry.lease_left]
            )

    def _may_update_entries(self) -> bool:
        with suppress(HistoryUnavailableError), self._own() as connection:
            run(connection, "UPDATE jmsclient_entries SET state = state WHERE false")
            return True
        return False

    def _lease_of(self, completion: Complete | None) -> float:
        return (self._leases.get(completion.trigger) if completion else None) or DEFAULT_LEASE

    def _limit_for(self, commands: Iterable[Command | None]) -> float:
        """Return the seconds that these commands may take."""
        sizes = [len(message.envelope) for one in commands if isinstance(one, Complete) for message in one.outgoing]
        return self._limit * (1 + len(sizes) // MESSAGES_PER_LIMIT + sum(sizes) // BYTES_PER_LIMIT)

    def _report_shortage(self, error: Exception) -> None:
        self.transaction_standstill = self.transaction_standstill or Standstill(SYSTEM_CLOCK, str(error))
        now = time.monotonic()
        is_new, self._shortage_over_at = now >= self._shortage_over_at, now + QUIET_TIME
        if is_new:
            emit("history", "connections_exhausted", f"handlers wait for a free connection: {error}", level=logging.WARNING)

    def _is_expendable(self, command: Command) -> bool:
        """Return whether a power failure may lose this command. That holds for the claim of a handler that runs in a transaction:
        the handler's commit flushes the claim too, and until then the message is New with or without it."""
        return isinstance(command, Claim) and command.take_over and command.trigger in self._transactional_triggers

    def _copies(self, query: str, trigger: str | None, limit: int) -> list[ParkedMessage]:
        with self._reading() as connection:
            now = self._times.now(connection)
            namespace, name, *_ = tables.kept_text(connection, (self.namespace, trigger or "", "", ""))
            rows = run(connection, query, (namespace, name, name, now, limit)).rows
            given = [[tables.given_text(connection, text) for text in row[:3]] + list(row[3:]) for row in rows]
        return [parked_of(row, now) for row in given]

    @contextmanager
    def _own(self) -> Iterator[Any]:
        """A transaction of the history's own, within the time limit."""
        self.prepare()
        with self._within(writes=True) as connection:
            yield connection

    @contextmanager
    def _reading(self) -> Iterator[Any]:
        """A connection in a transaction that only reads: on SQLite it waits for no writer."""
        self.prepare()
        with self._within(writes=False) as connection:
            yield connection

    def _with_notices(self, *, writes: bool) -> AbstractContextManager[Any]:
        """A transaction for the notices. A database of an earlier version gets their table only here, so that a user who may make
        no tables loses the heartbeat and not the history."""
        self.prepare()
        if self._may_lack_notices:
            with self._within(writes=True) as connection:
                if tables.missing(connection, [notices.TABLE]):
                    tables.create(connection, [notices.CREATE])
            self._may_lack_notices = False
        return self._within(writes=writes)

    def prepare(self) -> None:
        """Create missing tables and read SQLite's clock offset, once. This takes a transaction of its own, because it holds a lock
        that other transactions wait for.

        Raises:
            HistoryUnavailableError: The database failed.
            ConfigurationError: The connections do not share one database.
        """
        if self._prepared:
            return
        with self._within(writes=True) as connection:
            check_encoding(connection)
            if self._create and tables.missing(connection):
                tables.create(connection)
            self._is_postgresql = self._failover.enabled = driver_of(connection) != "sqlite3"
            self._to_be_seen = tables.may_be_of_one_connection(connection)
            self._times.now(connection)
        if self._to_be_seen and not self._seen_elsewhere():
            raise ConfigurationError(APART)
        self._to_be_seen = False
        self._prepared = True

    def _seen_elsewhere(self) -> bool:
        """Another thread sees the tables: SQLAlchemy gives each thread one connection to a database in memory. Raises
        HistoryUnavailableError."""
        found: SignalSafeFuture[bool] = SignalSafeFuture(SYSTEM_CLOCK)

        def look() -> bool:
            with self._within(writes=False) as connection:
                return not tables.missing(connection)

        call_on_daemon("jmsclient-history-look", look, found.set_result, found.fail).join()
        return found.wait(None)

    @contextmanager
    def _within(self, *, writes: bool) -> Iterator[Any]:
        with self._connection(self._limit, writes=writes) as connection:
            tables.limit(connection, self._timeout)
            yield connection

    @contextmanager
    def _connection(self, limit: float, *, writes: bool = True, flush: bool = True) -> Iterator[Any]:
        """Lend a connection in a transaction of the history's own, for `limit` seconds."""
        self._check_open()
        counted = self._is_postgresql
        if counted and not self._own_connections.acquire(timeout=self._limit):
            raise HistoryUnavailableError(f"the history's database: all connections were busy for {self._limit:g} s")
        try:
            with self._source.transaction(limit, wait=self._timeout, writes=writes, flush=flush) as connection:
                if writes and counted and (given_up_at := self._given_up_at) is not None:
                    tables.limit(connection, self._timeout)
                    check_standby(connection, time.monotonic() - given_up_at)
                    if self._given_up_at == given_up_at:
                        self._given_up_at = None
                yield connection
        except DatabaseDisconnectedError:
            self._given_up_at = time.monotonic()
            raise
        finally:
            if counted:
                self._own_connections.release()

    def _check_open(self) -> None:
        if self._closed:
            raise HistoryUnavailableError("the SQL history is closed")


def _shared_if_new(replies: list[Reply]) -> list[Reply]:
    """Replace equal replies about new ids with one object, so that the trigger handles their messages together."""
    fence = replies[0].fencing_token
    if len(replies) > 1 and all(one.done and not one.entry and one.fencing_token == fence and one.attempt == 1 for one in replies):
        return [Reply(done=True, fencing_token=fence, cautious=replies[0].cautious)] * len(replies)
    return replies
