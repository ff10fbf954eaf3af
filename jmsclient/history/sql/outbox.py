# ruff: noqa: S608  statements are built from constants and integers
"""The outbox of the SQL histories: a table of messages and a table of relay leases."""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import accumulate
from typing import Any
from urllib.parse import quote, unquote

from jmsclient.concurrency.steps import run_steps
from jmsclient.errors import ConfigurationError, HistorySetupError, HistoryUnavailableError, JmsClientError
from jmsclient.history.commands import DelayedOutgoing, Outgoing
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
from jmsclient.history.sql import tables
from jmsclient.history.sql.dialect import Dialect, Write, dialect_named, dialect_of
from jmsclient.history.sql.drivers import MISSING_OUTBOX_TEXT, Driver, Result, Transaction, driver_of, history_errors
from jmsclient.history.sql.statements import KEY_INDEX, ORDER_INDEX

TABLES = tables.OUTBOX_TABLES
MISSING_TABLES_TEXT = f"{MISSING_OUTBOX_TEXT}. Unless the history has create=False, Outbox.create_tables() at startup does it too"
COLUMNS = ("namespace", "trigger_id", "destination", "order_key", "envelope", "stored_at", "state")
INSERT = f"INSERT INTO jmsclient_outbox ({', '.join(COLUMNS)}) VALUES "
ROW = "(?, ?, ?, ?, ?, ?, ?)"
EXACT_COUNT = 10_000
_ROWS_PER_INSERT = 140  # old SQLite versions allow 999 parameters
_BYTES_PER_INSERT = 1 << 18  # MySQL limits the size of a statement
_KEYS_PER_QUERY = 500

_QUEUE_CONDITION = "namespace = ? AND trigger_id = ? AND destination = ?"
_WAITING_CONDITION = f"{_QUEUE_CONDITION} AND state = 'waiting'"
_REFUSED_CONDITION = f"{_QUEUE_CONDITION} AND state = 'refused'"
# The state of a delayed message is this word and its due time in microseconds, as 18 digits. The queue index therefore sorts a
# trigger's delayed messages by due time, in any collation.
_DELAYED = "delayed"
_IS_DELAYED = f"state > '{_DELAYED}' AND state <= '{_DELAYED}{'9' * 18}'"
_DELAYED_CONDITION = f"namespace = ? AND trigger_id = ? AND {_IS_DELAYED}"
_DUE_ORDER = "ORDER BY state, destination, id"
_FIRST_WAITING = "SELECT id FROM jmsclient_outbox WHERE {} AND state = 'waiting' ORDER BY destination, id LIMIT 1"
_FIRST_DELAYED_STATE = f"SELECT state FROM jmsclient_outbox WHERE {{}} AND {_IS_DELAYED} ORDER BY state LIMIT 1"
_SELECT_SIZE_AND_AGE = f"""SELECT count(*), min(stored_at), min(id), max(id),
    (SELECT id FROM jmsclient_outbox WHERE {_QUEUE_CONDITION} AND state = ? ORDER BY id DESC LIMIT 1)
    FROM (SELECT id, stored_at FROM jmsclient_outbox WHERE {_QUEUE_CONDITION} AND state = ? ORDER BY id LIMIT ?) AS head"""


def schema(dialect: str) -> list[str]:
    """Generate the outbox tables' definitions for a migration.

    Args:
        dialect: "postgresql", "mysql" (also for MariaDB) or "sqlite".

    Returns:
        The SQL statements.

    Raises:
        ConfigurationError: The dialect is unsupported.
    """
    return dialect_named(dialect).outbox_schema()


def row_values(namespace: str, trigger: str, message: Outgoing) -> tuple[Any, ...]:
    """Return a message's values for `COLUMNS`."""
    state = _delayed_state(message.due) if isinstance(message, DelayedOutgoing) else "waiting"
    return _escape(namespace), _escape(trigger), _escape(message.destination), message.key, message.envelope, time.time(), state


def cancel_steps(dialect: Dialect[Any], namespace: str, search: EnvelopeSearch) -> Generator[Write, Result, bool]:
    """Yield the statements of `OutboxStore.cancel` and receive their results, so that any connection can run them."""
    select = "SELECT envelope, namespace, trigger_id, state, destination, id FROM jmsclient_outbox WHERE namespace = ?"
    result = yield f"{select} AND {_IS_DELAYED} AND {dialect.position_in_envelope} > 0", (_escape(namespace), search.text)
    found = [row[1:] for row in result.rows if search.matches(bytes(row[0]))]
    deleted = 0
    for row in found:
        for statement in dialect.cancel_delayed(row):
            result = yield statement
        deleted += result.count
    return 0 < deleted == len(found)


class SqlOutbox(OutboxStore):
    """An `OutboxStore` in tables. `writing` and `reading` lend a connection, and `now(driver)` returns the store's time."""

    supports_delays = True

    def __init__(
        self, namespace: str, *, writing: Transaction, reading: Transaction, now: Callable[[Any], float], create: bool = True
    ) -> None:
        self.namespace = namespace
        self._writing = writing
        self._reading = reading
        self._now = now
        self._may_create = create
        self._seen_tables = self._seen_key_index = False

    def add(self, connection: Any, trigger: str, messages: Sequence[Outgoing]) -> None:
        """Append messages in the connection's transaction."""
        driver = driver_of(connection)
        if not self._seen_tables and self._may_create and dialect_of(driver).has_transactional_ddl:
            _create(driver)
        for part in _split_for_inserts(messages):
            values = [value for message in part for value in row_values(self.namespace, trigger, message)]
            driver.execute(INSERT + ", ".join([ROW] * len(part)), values)

    def try_create(self, driver: Driver) -> None:
        """Create the missing tables, unless the user may not. An application without an outbox does not need them."""
        with suppress(HistorySetupError), history_errors(driver):
            _create(driver)

    def prepare(self) -> None:
        if not self._exists():
            if not self._may_create:
                raise ConfigurationError(f"{MISSING_OUTBOX_TEXT}, or remove create=False")
            with self._writing() as driver:
                _create(driver)
        elif self._may_create:
            with suppress(JmsClientError):  # the table may be busy, or belong to another user
                self._add_key_index()

    def other_namespaces(self) -> list[str]:
        return self._distinct("namespace", "namespace <> ?", self._key())

    def triggers(self) -> list[str]:
        return self._distinct("trigger_id", "namespace = ?", self._key())

    def destinations(self, trigger: str) -> list[str]:
        return self._destinations(trigger, "waiting")

    def all_destinations(self, trigger: str) -> list[str]:
        return sorted({*self.destinations(trigger), *self._destinations(trigger, "refused")})

    def in_use(self, triggers: Collection[str]) -> list[str]:
        return [trigger for trigger in self.triggers() if trigger in triggers]

    def waiting(self, triggers: Collection[str]) -> list[str]:
        return list(self._by_trigger(_FIRST_WAITING, triggers))

    def take(self, queue: OutboxQueue, owner: str, lease: float) -> list[Row] | None:
        key = self._key(*queue)
        with self._writing_to(key) as driver:
            now = self._now(driver)
            if not dialect_of(driver).lease_queue(driver, key, owner, now, now + lease):
                return None
            rows = _first_batch(driver, key)
            blocked = self._blocked_keys(driver, key, list({row[1] for row in rows if row[1]}))
            if held := [row[0] for row in rows if row[1] in blocked]:
                condition = f"{_WAITING_CONDITION} AND {_id_condition(held)}"
                _run_indexed(driver, f"UPDATE jmsclient_outbox SET state = 'held' WHERE {condition}", key)
        return [(position, order_key, bytes(envelope)) for position, order_key, envelope in rows if order_key not in blocked]

    def settle(self, queue: OutboxQueue, owner: str, sent: Sequence[int], refused: Mapping[int, str]) -> None:
        key = self._key(*queue)
        by_reason: dict[str, list[int]] = {}
        for position, reason in refused.items():
            by_reason.setdefault(_ascii(reason), []).append(position)
        with self._writing_to(key) as driver:
            if sent:
                _run_indexed(driver, f"DELETE FROM jmsclient_outbox WHERE {_WAITING_CONDITION} AND {_id_condition(sent)}", key)
            for reason, positions in by_reason.items():
                condition = f"{_WAITING_CONDITION} AND {_id_condition(positions)}"
                update = f"UPDATE jmsclient_outbox SET state = 'refused', reason = ? WHERE {condition}"
                _run_indexed(driver, update, (reason, *key))
            driver.execute(f"DELETE FROM jmsclient_outbox_leases WHERE {_QUEUE_CONDITION} AND owner = ?", (*key, owner))

    def backlog(self, trigger: str) -> list[OutboxBacklog]:
        backlogs = []
        for destination in self.all_destinations(trigger):
            key = self._key(trigger, destination)
            waiting, age = self._size_and_age(key, "waiting")
            refused, _ = self._size_and_age(key, "refused")
            held = self._size_and_age(key, "held")[0] if refused else 0
            backlogs.append(OutboxBacklog(trigger, destination, waiting, refused, held, age))
        return backlogs

    def refused(self, queue: OutboxQueue, limit: int) -> list[RefusedMessage]:
        select = f"SELECT id, order_key, envelope, reason FROM jmsclient_outbox WHERE {_REFUSED_CONDITION} ORDER BY id LIMIT ?"
        rows = self._query(select, (*self._key(*queue), limit))
        return [RefusedMessage(queue, position, key, bytes(envelope), reason) for position, key, envelope, reason in rows]

    def resolve(self, message: RefusedMessage, *, retry: bool) -> bool:
        key = self._key(*message.queue)
        requeue = "UPDATE jmsclient_outbox SET state = 'waiting', reason = NULL"
        action = requeue if retry else "DELETE FROM jmsclient_outbox"
        with self._writing_to(key) as driver:
            count = _run_indexed(driver, f"{action} WHERE {_REFUSED_CONDITION} AND id = ?", (*key, message.position)).count
            if count and message.key:
                self._run_for_keys(driver, requeue, key, "held", [message.key])
        return bool(count)

    def is_taken(self, queue: OutboxQueue, grace: float) -> bool:
        select = f"SELECT owner FROM jmsclient_outbox_leases WHERE {_QUEUE_CONDITION} AND lease_until > ?"
        return bool(self._read(lambda driver: driver.execute(select, (*self._key(*queue), self._now(driver) - grace)).rows))

    def peek(self, queue: OutboxQueue) -> list[Row]:
        rows = self._read(lambda driver: _first_batch(driver, self._key(*queue)))
        return [(position, key, bytes(envelope)) for position, key, envelope in rows]

    def held(self, queue: OutboxQueue) -> list[Row]:
        select = f"SELECT id, order_key, envelope FROM jmsclient_outbox WHERE {_QUEUE_CONDITION} AND state = 'held' ORDER BY id"
        return [(position, key, bytes(envelope)) for position, key, envelope in self._query(select, self._key(*queue))]

    def rewrite(self, queue: OutboxQueue, envelopes: Mapping[int, bytes]) -> None:
        key = self._key(*queue)
        update = f"UPDATE jmsclient_outbox SET envelope = ? WHERE {_QUEUE_CONDITION} AND state IN ('refused', 'held') AND id = ?"
        with self._writing_to(key) as driver:
            for position, envelope in envelopes.items():
                _run_indexed(driver, update, (envelope, *key, position))

    def delete_held(self, queue: OutboxQueue, positions: Sequence[int]) -> int:
        delete = f"DELETE FROM jmsclient_outbox WHERE {_QUEUE_CONDITION} AND state = 'held' AND {_id_condition(positions)}"
        with self._writing_to(key := self._key(*queue)) as driver:
            return _run_indexed(driver, delete, key).count

    def cancel(self, search: EnvelopeSearch) -> bool:
        with self._writing() as driver:
            steps = cancel_steps(dialect_of(driver), self.namespace, search)
            return not tables.missing(driver, TABLES) and run_steps(steps, driver.execute)

    def next_due(self, triggers: Collection[str]) -> dict[str, float]:
        return {trigger: _due_time(state) for trigger, state in self._by_trigger(_FIRST_DELAYED_STATE, triggers).items()}

    def release_due(self, trigger: str, now: float) -> int:
        if not self._exists():
            return 0
        key = self._key(trigger)
        in_range = "FROM jmsclient_outbox WHERE namespace = ? AND trigger_id = ? AND state BETWEEN ? AND ?"
        with self._writing() as driver:
            select = f"SELECT id, state, length(envelope) {in_range} {_DUE_ORDER} LIMIT {BATCH_MESSAGES}"
            head_rows = _within_batch_bytes(dialect_of(driver).lock_due(driver, key, select, (*key, _DELAYED, _delayed_state(now))))
            if not head_rows:
                return 0
            batch = f"{in_range} AND id + 0 IN ({','.join(str(row[0]) for row in head_rows)})"
            values = (*key, head_rows[0][1], head_rows[-1][1])
            rows = _run_indexed(driver, f"SELECT destination, order_key, envelope {batch} {_DUE_ORDER}", values).rows
            # Insert new rows instead of changing the state, because a message needs a new id to go to the end of its queue.
            _run_indexed(driver, f"DELETE {batch}", values)
            messages = [Outgoing(_unescape(destination), order_key, bytes(envelope)) for destination, order_key, envelope in rows]
            self.add(driver, trigger, messages)
        return len(messages)

    def delayed(self, trigger: str, limit: int) -> list[DelayedMessage]:
        select = f"SELECT destination, order_key, envelope, state FROM jmsclient_outbox WHERE {_DELAYED_CONDITION}"
        return [
            DelayedMessage(OutboxQueue(trigger, _unescape(destination)), key, bytes(envelope), _due_time(state))
            for destination, key, envelope, state in self._query(f"{select} {_DUE_ORDER} LIMIT ?", (*self._key(trigger), limit))
        ]

    def count_delayed(self, trigger: str) -> dict[str, tuple[int, float]]:
        select = f"SELECT destination, count(*), min(state) FROM jmsclient_outbox WHERE {_DELAYED_CONDITION} GROUP BY destination"
        return {_unescape(name): (count, _due_time(state)) for name, count, state in self._query(select, self._key(trigger))}

    @contextmanager
    def _writing_to(self, key: Sequence[str]) -> Iterator[Driver]:
        """Lend a connection in a transaction that has locked an outbox queue.

        Without the lock, a message could be held back behind a refused message that another transaction has just resolved.
        """
        with self._writing() as driver:
            dialect_of(driver).lock_queue(driver, key)
            yield driver

    def _blocked_keys(self, driver: Driver, queue: Sequence[str], keys: Sequence[str]) -> set[str]:
        """Return the members of `keys` that are blocked by a refused message."""
        any_refused = f"SELECT id FROM jmsclient_outbox WHERE {_REFUSED_CONDITION} ORDER BY id LIMIT 1"
        if not keys or not _run_indexed(driver, any_refused, queue).rows:
            return set()
        parts = (keys[start : start + _KEYS_PER_QUERY] for start in range(0, len(keys), _KEYS_PER_QUERY))
        select = "SELECT order_key FROM jmsclient_outbox"
        return {key for part in parts for (key,) in self._run_for_keys(driver, select, queue, "refused", part).rows}

    def _run_for_keys(self, driver: Driver, statement: str, queue: Sequence[str], state: str, keys: Sequence[str]) -> Result:
        """Run a statement on the refused or held messages with these keys."""
        if not self._has_key_index(driver):
            condition = f"{_QUEUE_CONDITION} AND state = ? AND order_key IN ({', '.join('?' * len(keys))})"
            return _run_indexed(driver, f"{statement} WHERE {condition}", (*queue, state, *keys))
        condition, values = dialect_of(driver).key_condition(queue, state, keys)
        return _run_indexed(driver, f"{statement} WHERE {condition}", values, KEY_INDEX)

    def _has_key_index(self, driver: Driver) -> bool:
        self._seen_key_index = self._seen_key_index or not tables.missing(driver, [KEY_INDEX])
        return self._seen_key_index

    def _add_key_index(self) -> None:
        with self._reading() as driver:
            if self._has_key_index(driver):
                return
        with self._writing() as driver:
            tables.create(driver, [dialect_of(driver).key_index()])

    def _key(self, *parts: str) -> tuple[str, ...]:
        return tuple(map(_escape, (self.namespace, *parts)))

    def _exists(self) -> bool:
        if not self._seen_tables:
            with self._reading() as driver:
                self._seen_tables = not tables.missing(driver, TABLES)
        return self._seen_tables

    def _destinations(self, trigger: str, state: str) -> list[str]:
        return self._distinct("destination", "namespace = ? AND trigger_id = ? AND state = ?", self._key(trigger, state))

    def _size_and_age(self, key: Sequence[str], state: str) -> tuple[int, float]:
        """Return the number of messages in a state, and the age of the oldest.

        Above EXACT_COUNT, the number is extrapolated from the last position, so that a long backlog takes no longer to count.
        """
        [(count, oldest, first, last_counted_position, last)] = self._query(
            _SELECT_SIZE_AND_AGE, (*key, state, *key, state, EXACT_COUNT)
        )
        if not count:
            return 0, 0.0
        return count * (last - first + 1) // (last_counted_position - first + 1), max(0.0, time.time() - oldest)

    def _distinct(self, column: str, condition: str, values: tuple[str, ...]) -> list[str]:
        names = self._read(lambda driver: dialect_of(driver).distinct(driver, column, condition, values))
        return list(map(_unescape, names))

    def _by_trigger(self, query: str, triggers: Collection[str]) -> dict[str, Any]:
        """Return the value of a query for each member of `triggers` for which it finds a row."""
        rows = self._read(lambda driver: dialect_of(driver).by_trigger(driver, _escape(self.namespace), query))
        return {trigger: value for name, value in rows if value is not None and (trigger := _unescape(name)) in triggers}

    def _query(self, statement: str, values: Sequence[Any]) -> Sequence[Any]:
        return self._read(lambda driver: _run_indexed(driver, statement, values).rows)

    def _read(self, read: Callable[[Driver], Sequence[Any]]) -> Sequence[Any]:
        if not self._exists():
            return ()
        with self._reading() as driver:
            dialect_of(driver).prefer_indexes(driver)
            return read(driver)


def _run_indexed(driver: Driver, statement: str, values: Sequence[Any], index: str = ORDER_INDEX) -> Result:
    return dialect_of(driver).run_indexed(driver, statement, values, index)


def _first_batch(driver: Driver, key: Sequence[str]) -> Sequence[Any]:
    waiting = f"FROM jmsclient_outbox WHERE {_WAITING_CONDITION}"
    head_rows = _run_indexed(driver, f"SELECT id, length(envelope) {waiting} ORDER BY id LIMIT {BATCH_MESSAGES}", key).rows
    if not head_rows:
        return []
    # Select the rows by id, because a second scan from the start of the queue would read the deleted rows again.
    batch = _id_condition([position for position, _ in _within_batch_bytes(head_rows)])
    return _run_indexed(driver, f"SELECT id, order_key, envelope {waiting} AND {batch} ORDER BY id", key).rows


def _create(driver: Driver) -> None:
    if tables.missing(driver, TABLES):
        tables.create(driver, dialect_of(driver).outbox_schema())


def _split_for_inserts(messages: Sequence[Outgoing]) -> Iterator[list[Outgoing]]:
    """Yield the messages in parts that each fit in one INSERT. A large message gets a statement of its own."""
    part: list[Outgoing] = []
    size = 0
    for message in messages:
        size += len(message.envelope)
        if part and (len(part) == _ROWS_PER_INSERT or size > _BYTES_PER_INSERT):
            yield part
            part = []
            size = len(message.envelope)
        part.append(message)
    if part:
        yield part


def _within_batch_bytes(rows: Sequence[Any]) -> Sequence[Any]:
    """Return the first rows that fit in a batch. The last column of each row is its size."""
    return rows[: 1 + bisect_left(list(accumulate(row[-1] for row in rows)), BATCH_BYTES)]


def _delayed_state(due: float) -> str:
    return f"{_DELAYED}{round(due * 1e6):018d}"


def _due_time(state: str) -> float:
    try:
        return int(state.removeprefix(_DELAYED)) / 1e6
    except (ValueError, OverflowError):
        raise HistoryUnavailableError(f"a row of jmsclient_outbox is damaged: its state is {state!r:.40}") from None


def _id_condition(positions: Sequence[int]) -> str:
    """Return an SQL condition that selects these positions. It includes their range, which keeps the index scan short."""
    low, high = min(positions), max(positions)
    gapless = high - low + 1 == len(positions)
    return f"id BETWEEN {low} AND {high}" + ("" if gapless else f" AND id + 0 IN ({','.join(map(str, positions))})")


def _ascii(text: str) -> str:
    """Escape NUL and non-ASCII characters, which a database may refuse depending on its encoding."""
    return text.encode("ascii", "backslashreplace").decode().replace("\0", "\\x00")


def _escape(name: str) -> str:
    return quote(name, safe="/:", errors="surrogatepass")


def _unescape(name: str) -> str:
    return unquote(name, errors="surrogatepass")
