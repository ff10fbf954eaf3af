"""A history in the application's database, which commits a handler's writes together with its completion (TR-36).

The claim commits first. Completion checks its token inside the handler's transaction, so an abandoned run leaves nothing and
counts as New, and a late owner rolls back. Handlers need not use the transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.concurrency.daemon import call_on_daemon
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConfigurationError, HistoryUnavailableError, LeaseLostError
from jmsclient.history.contract import OPERATION_TIMEOUT, DocumentHistory, HistoryTransaction, ParkedMessage, Sent, stored_id
from jmsclient.history.entries import Alike, Claim, Command, Complete, Entry, Reply
from jmsclient.history.sql import notices, tables
from jmsclient.history.sql.batch import EntryBatch
from jmsclient.history.sql.drivers import RELEASE_MARK, atomic, checking_mark, driver_of, history_errors, mark, run
from jmsclient.history.sql.outbox import SqlOutbox
from jmsclient.history.sql.postgresql import NO_FLUSH
from jmsclient.history.sql.rows import Key, list_namespaces, parked_of
from jmsclient.history.sql.sources import open_source
from jmsclient.history.sql.watchdog import Watchdog
from jmsclient.history.sweeper import Sweeper
from jmsclient.system.boot_clock import BootClock

SWEPT_AT_ONCE = 500
"""Rows that a sweep deletes before it lets others write."""
ALL = 2**31 - 1
APART = (
    "SqlHistory: each connection opens a separate database, as with sqlite:///:memory:, so entries would not be shared; "
    "connect to a file, or use history='memory:', which lasts only as long as the process"
)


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
        self._source = open_source(source)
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
        writing, reading = partial(self._with_notices, writes=True), partial(self._with_notices, writes=False)
        self.notices = notices.SqlNoticeBoard(namespace, writing=writing, reading=reading, now=self._times.now)
        self.outbox: SqlOutbox = SqlOutbox(namespace, writing=self._own, reading=self._reading, now=self._times.now, create=create)
        self._watchdog = Watchdog(SYSTEM_CLOCK)
        self._sweeper = Sweeper(SYSTEM_CLOCK, self.purge_expired)

    # -- the contract -------------------------------------------------------------------------------------------------

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if not commands:
            return []
        self.prepare()
        self._check_open()
        flush = not all(map(self._is_expendable, commands))
        setup = tables.setup(self._timeout)
        with (
            self._source.transaction(wait=self._timeout, flush=flush) as connection,
            self._watchdog.limit(connection, self._timeout + 1.0),
            history_errors(connection),
        ):
            replies = self._batch(connection).exchange(commands, [setup] if flush else [setup, NO_FLUSH])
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

    def has_single_writer(self) -> bool:
        with self._within(writes=False) as connection:
            return driver_of(connection) == "sqlite3"

    def close(self) -> None:
        self._closed = True
        self._sweeper.close()
        self._watchdog.close()
        self._source.close()

    # -- in the handler's transaction ---------------------------------------------------------------------------------

    @contextmanager
    def transaction(self, completion: Complete | None) -> Iterator[HistoryTransaction]:
        self.prepare()
        self._check_open()
        with self._source.transaction() as connection, self.transaction_on(connection, completion) as transaction:
            yield transaction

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
        with history_errors(connection):
            snapshot = mark(connection)
        # On a snapshot, renewals go to a separate row. If they changed the entry's row, a handler that outlasts one renewal could
        # never commit. A takeover does change that row, so it still rolls the handler back.
        claims = {(self._key(completion), completion.token)} if completion and snapshot else set()
        self._in_snapshot.update(claims)
        try:
            yield HistoryTransaction(connection)
            with history_errors(connection), checking_mark(connection):
                if completion is None:
                    run(connection, RELEASE_MARK)
                else:
                    self._complete(connection, completion, RELEASE_MARK)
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
            if self._create and tables.missing(connection):
                tables.create(connection)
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

        call_on_daemon("jmsclient-history-look", look, found.give, found.fail).join()
        return found.wait(None)

    @contextmanager
    def _within(self, *, writes: bool) -> Iterator[Any]:
        self._check_open()
        with (
            self._source.transaction(wait=self._timeout, writes=writes) as connection,
            self._watchdog.limit(connection, self._timeout + 1.0),
            history_errors(connection),
        ):
            tables.limit(connection, self._timeout)
            yield connection

    def _check_open(self) -> None:
        if self._closed:
            raise HistoryUnavailableError("the SQL history is closed")


def _shared_if_new(replies: list[Reply]) -> list[Reply]:
    """Replace equal replies about new ids with one object, so that the trigger handles their messages together."""
    fence = replies[0].fencing_token
    if len(replies) > 1 and all(one.done and not one.entry and one.fencing_token == fence and one.attempt == 1 for one in replies):
        return [Reply(done=True, fencing_token=fence)] * len(replies)
    return replies
