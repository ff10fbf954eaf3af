"""Tests the store's row format: round trips, columns for plain messages, batched statements and migration of older formats."""

from __future__ import annotations

import re
import sqlite3
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient.errors import MessageFormatError, StoreError
from jmsclient.message import Content, MessageKind, PlainContent
from jmsclient.message.conversion import Byte
from jmsclient.message.envelope import encode
from jmsclient_embedded.store.changes import Changes, InsertKey, runs
from jmsclient_embedded.store.database import Store
from jmsclient_embedded.store.lock import APPLICATION_ID, FORMAT
from jmsclient_embedded.store.rows import Columns, columns, envelope, read
from tests.support.embedded.client import Connect

_HEADERS = (
    "destination", "persistent", "priority", "timestamp", "expiration", "delivery_time", "correlation_id", "reply_to", "type",
)  # fmt: skip


def plain(body: object = "body", kind: MessageKind = MessageKind.TEXT, **more: object) -> PlainContent:
    headers: dict[str, object] = {"message_id": "ID:1", "destination": "queue:///q", "timestamp": 1.25, **more}
    return PlainContent(kind=kind, body=body, **headers)  # type: ignore[arg-type]


def describe(content: Content) -> object:
    return (
        content.kind,
        content.message_id,
        content.body(),
        dict(content.properties()),
        [content.header(name) for name in _HEADERS],
    )


def row_for(content: PlainContent) -> Columns:
    """Return the columns that the store writes for `content`."""
    (row,) = columns([content])
    assert row is not None
    return row


def through_sqlite(row: Columns) -> tuple[object, object, object, object, object]:
    """Write the row to a table like the store's and return (content, id, destination, priority, timestamp) as SQLite reads them."""
    content, id_, timestamp, head = row
    connection = sqlite3.connect(":memory:")
    try:
        connection.execute("CREATE TABLE t (content BLOB NOT NULL, id TEXT, destination TEXT, priority INTEGER, timestamp REAL)")
        connection.execute("INSERT INTO t VALUES (?, ?, ?, ?, ?)", (content, id_, *head, timestamp))
        (actual,) = connection.execute("SELECT * FROM t").fetchall()
    finally:
        connection.close()
    return actual  # type: ignore[no-any-return]


@pytest.mark.parametrize(
    "content",
    [
        plain(),
        plain(""),
        plain("\0 with \0 nothing \0"),
        plain("12"),
        plain(b"bytes \xff\0", MessageKind.BYTES),
        plain(b"", MessageKind.BYTES),
        plain(priority=9, destination="topic:///t/a%20b"),
        plain(timestamp=3.0),
    ],
)
def test_plain_message_is_stored_in_columns(content: PlainContent) -> None:
    row = row_for(content)
    assert row == (content.body(), content.message_id, content.timestamp, (content.destination, content.priority))
    again = read(*through_sqlite(row))
    assert isinstance(again, PlainContent)
    assert describe(again) == describe(content)
    assert again.size == content.size


@pytest.mark.parametrize(
    "content",
    [
        plain("ü"),
        plain("half a surrogate \ud800"),
        plain(message_id="ID:ü"),
        plain(destination="queue:///\udfff"),
        plain(None),
        plain(b"x", MessageKind.OBJECT),
        plain({"a": 1, "b": b"\0"}, MessageKind.MAP),
        plain([1, Byte(2), "x"], MessageKind.STREAM),
        plain(None, MessageKind.MESSAGE),
        plain(properties={"n": 1}),
        plain(correlation_id="c"),
        plain(reply_to="queue:///r"),
        plain(type="t"),
        plain(expiration=4e9),
        plain(delivery_time=4e9),
        plain(message_id=None),
        plain(destination=None),
        plain(timestamp=None),
        plain(timestamp=3),
        plain(timestamp=1e305),
        plain(priority=12),
        plain(priority=2**70),
        plain(priority=None),
    ],
)
def test_non_plain_message_is_stored_as_envelope(content: PlainContent) -> None:
    row = row_for(content)
    assert row == envelope(content) == (encode(content), None, None, (None, None))
    assert describe(read(*through_sqlite(row))) == describe(content)


@given(
    body=st.text() | st.binary(),
    destination=st.none() | st.text(),
    message_id=st.none() | st.text(),
    timestamp=st.none() | st.floats(allow_nan=False, allow_infinity=False),
    priority=st.integers(-1, 11),
    more=st.sampled_from([{}, {"properties": {"a": True}}, {"type": "t"}, {"expiration": 2.0}]),
)
def test_any_message_survives_row_round_trip(
    body: str | bytes,
    destination: str | None,
    message_id: str | None,
    timestamp: float | None,
    priority: int,
    more: dict[str, object],
) -> None:
    kind = MessageKind.TEXT if isinstance(body, str) else MessageKind.BYTES
    content = plain(body, kind, destination=destination, message_id=message_id, timestamp=timestamp, priority=priority, **more)
    assert describe(read(*through_sqlite(row_for(content)))) == describe(content)


@pytest.mark.parametrize(
    "row",
    [
        ("text", None, None, None, None),
        (b"\0", None, None, None, None),
        ("text", "ID:1", None, 4, 1.0),
        ("text", "ID:1", "queue:///q", None, 1.0),
        (5, "ID:1", "queue:///q", 4, 1.0),
        (b"x", b"ID:1", "queue:///q", 4, 1.0),
    ],
)
def test_invalid_column_values_are_rejected(row: tuple[object, object, object, object, object]) -> None:
    with pytest.raises(MessageFormatError):
        read(*row)


def test_batch_can_mix_row_formats() -> None:
    sent = [
        plain("a"),
        plain("b", persistent=False),
        plain("ü"),
        plain("c"),
        plain("d", priority=5),
        plain("e", destination="queue:///r"),
    ]
    rows = columns(sent)
    assert rows[1] is None
    assert [row and row[0] for row in rows] == ["a", None, encode(sent[2]), "c", "d", "e"]
    assert [describe(read(*through_sqlite(row))) for row in rows if row] == [
        describe(message) for message in sent if message.persistent
    ]


# -- inserts ---------------------------------------------------------------------------------------------------------


def insert_changes(number: int, key: InsertKey = ("q", 0, "queue:///q", 4)) -> Changes:
    return Changes(inserts={key: [(index, str(index), f"ID:{index}", 0.5 * index) for index in range(1, number + 1)]})


@pytest.mark.parametrize("number", [1, 7, 8, 9, 63, 64, 65, 137])
def test_batch_of_any_size_is_stored(tmp_path: Path, number: int) -> None:
    store = Store(tmp_path / "shop.db")
    store.write(insert_changes(number))
    store.write(Changes(inserts={("r", 3, None, None): [(1000, encode(plain("ü")), None, None)]}))
    rows = list(store.load())
    assert [(row.sequence, row.queue, row.count, row.content.body()) for row in rows] == [
        *((index, "q", 0, str(index)) for index in range(1, number + 1)),
        (1000, "r", 3, "ü"),
    ]
    last = rows[number - 1].content
    assert describe(last) == describe(plain(str(number), message_id=f"ID:{number}", timestamp=0.5 * number))
    store.close()


def test_changes_produce_minimal_statements_in_fixed_order() -> None:
    assert len(insert_changes(64).statements()) == 1
    assert len(Changes(deletes=[4, 5, 6]).statements()) == 1
    both = insert_changes(73)
    both.deletes, both.counts, both.definitions = [5, 9], {7: 1}, {"q": {"a": 1}, "r": None}
    assert [sql.split()[0] for sql, _ in both.statements()] == ["INSERT"] * 3 + ["UPDATE", "DELETE", "DELETE", "INSERT", "DELETE"]


def test_statements_use_only_anonymous_placeholders() -> None:
    """Python 3.12.0 to 3.12.3 warn about each numbered placeholder that is bound from a sequence, which makes a row six times
    slower.
    """
    both = insert_changes(73)
    both.deletes, both.counts, both.definitions = [5, 9], {7: 1}, {"q": {"a": 1}, "r": None}
    for sql, values in both.statements():
        assert re.findall(r"\?\w|:\w|@\w", sql) == []
        assert sql.count("?") == len(values)


@pytest.mark.parametrize("number", [1, 64, 65])
def test_failed_batch_stores_no_rows(tmp_path: Path, number: int) -> None:
    store = Store(tmp_path / "shop.db")
    store.write(insert_changes(1, ("r", 0, None, None)))
    with pytest.raises(StoreError, match="nothing of the batch is stored"):
        store.write(insert_changes(number))  # the first row duplicates an existing sequence number
    again = Changes(inserts={("q", 0, None, None): [(number + 1, b"x", None, None), (1, b"x", None, None)]})
    with pytest.raises(StoreError, match="nothing of the batch is stored"):
        store.write(again)
    assert store._connection.execute("SELECT sequence, queue FROM messages").fetchall() == [(1, "r")]
    store.write(Changes(deletes=[1]))
    store.write(insert_changes(number))
    assert len(list(store.load())) == number
    store.close()


def test_remaining_rows_of_a_failed_batch_are_merged_into_the_next_batch(tmp_path: Path) -> None:
    first = insert_changes(3)
    first.inserts[("r", 0, None, None)] = [(4, b"x", None, None)]
    assert first.inserts_without({2}) == {("q", 0, "queue:///q", 4): [(1, "1", "ID:1", 0.5), (3, "3", "ID:3", 1.5)]} | {
        ("r", 0, None, None): [(4, b"x", None, None)]
    }
    assert first.inserts_without({4, 7}) == insert_changes(3).inserts
    assert not Changes(inserts=first.inserts_without({1, 2, 3, 4}))
    later = Changes(inserts={("q", 0, "queue:///q", 4): [(9, "9", "ID:9", 0.0)], ("s", 0, None, None): []})
    both = first.followed_by(later).inserts
    assert [row[0] for row in both["q", 0, "queue:///q", 4]] == [1, 2, 3, 9]
    assert set(both) == {*first.inserts, *later.inserts}


# -- stores of older formats ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [1, 2])
def test_older_store_format_is_migrated(tmp_path: Path, connect: Connect, version: int) -> None:
    file = tmp_path / "shop.db"
    connection = sqlite3.connect(file)
    connection.executescript(
        f"""
        BEGIN IMMEDIATE;
        PRAGMA application_id = {APPLICATION_ID};
        PRAGMA user_version = {version};
        CREATE TABLE store (id BLOB NOT NULL);
        INSERT INTO store VALUES (x'{"ab" * 16}');
        CREATE TABLE queues (name TEXT PRIMARY KEY, settings TEXT NOT NULL);
        CREATE TABLE messages (sequence INTEGER PRIMARY KEY, queue TEXT NOT NULL, count INTEGER NOT NULL, envelope BLOB NOT NULL);
        COMMIT;
        PRAGMA journal_mode = WAL;
        """
    )
    old = [plain(str(number), properties={"n": number}) for number in range(3)]
    connection.executemany(
        "INSERT INTO messages VALUES (?, 'q', ?, ?)", [(7 + number, number, encode(message)) for number, message in enumerate(old)]
    )
    connection.commit()
    connection.close()
    client = connect(f"embedded:?store={file}")
    client.send("new")
    client.transport.close(None)
    connection = sqlite3.connect(file)
    assert connection.execute("PRAGMA user_version").fetchone() == (FORMAT,)
    assert connection.execute("SELECT sequence, id IS NULL FROM messages").fetchall() == [(7, 1), (8, 1), (9, 1), (10, 0)]
    connection.close()
    client = connect(f"embedded:?store={file}")
    assert client.states() == [("visible", 0), ("visible", 1), ("visible", 2), ("visible", 0)]
    assert [describe(arrival.content) for arrival in client.take(3)[1]] == [describe(message) for message in old]
    client.transport.close(None)


# -- deletes ---------------------------------------------------------------------------------------------------------


def test_consecutive_sequence_numbers_are_grouped_into_ranges() -> None:
    assert runs([5]) == [(5, 5)]
    assert runs([5, 6, 7]) == [(5, 7)]
    assert runs([7, 6, 5]) == [(5, 7)]
    assert runs([1, 2**40]) == [(1, 1), (2**40, 2**40)]
    assert runs([3, 1, 2, 2, 9, 7, 8, 11]) == [(1, 3), (7, 9), (11, 11)]


@given(st.sets(st.integers(1, 60), min_size=1), st.permutations(range(1, 61)))
def test_ranges_cover_exactly_the_deleted_sequence_numbers(deleted: set[int], order: list[int]) -> None:
    remaining = set(range(1, 61))
    for first, last in runs([number for number in order if number in deleted]):
        remaining -= set(range(first, last + 1))
    assert remaining == set(range(1, 61)) - deleted


def test_delete_keeps_rows_between_deleted_rows(tmp_path: Path) -> None:
    store = Store(tmp_path / "shop.db")
    store.write(insert_changes(10))
    store.write(Changes(deletes=[9, 2, 3, 4, 6]))
    assert [row.content.body() for row in store.load()] == ["1", "5", "7", "8", "10"]
    store.close()
