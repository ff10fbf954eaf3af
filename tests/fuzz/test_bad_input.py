"""Tests the faults that generated input has found, as plain cases."""

import sqlite3
import struct
from contextlib import closing
from pathlib import Path

import pytest

from jmsclient import connect
from jmsclient.errors import ConfigurationError, HistoryUnavailableError, StoreError, StoreFormatError
from jmsclient.history import open_history
from jmsclient.history.commands import Complete, DelayedOutgoing, Join, Outgoing
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.settings import read_settings
from jmsclient.transport.registry import find_backend, parse_failover_urls
from tests.scenarios.formats.contents import BODIES, HISTORY, STORE, drain, query
from tests.support.fuzzing.damage import released
from tests.support.fuzzing.runner import SECRET
from tests.support.fuzzing.urls import parse_broker_url


def unpack(name, *statements):
    """Write a released sample to the current folder, run the statements on it, and return its path."""
    files = released(name)
    for file, data in files.items():
        Path(file).touch(0o600)
        Path(file).write_bytes(data)
    for statement in statements:
        with closing(sqlite3.connect(min(files))) as connection:
            connection.executescript(statement)
    return Path(min(files))


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        (f"Endpoint=sb://a.invalid/;SharedAccessKeyName=app;SharedAccessKey={SECRET}\udcff", "not valid Unicode"),
        (f"Endpo\u0130nt=sb://a.invalid/;SharedAccessKeyName=app;SharedAccessKey={SECRET}", "Endpoint"),
        pytest.param("amqp://a.invalid:" + "9" * 5000, "from 1 to 65535", id="long-port"),
        # `real`, because IBM MQ's profile needs JPype.
        pytest.param("ibmmq:///QM1?ccdt=" + "x" * 300, "does not exist", id="long-name", marks=pytest.mark.real),
        ("jvm:?factory=a&classpath=a%00*", "NUL character"),
        (f"jvm:?factory=a&set.password=a&{SECRET}=", "write & in a password as %26"),
        (f"amqps://a.invalid?key_password=a&{SECRET}=&{SECRET}=", "write & in a password as %26"),
    ],
    ids=ascii,
)
def test_bad_broker_url_is_explained_without_its_password(url, cause):
    with pytest.raises(ConfigurationError, match=cause) as caught:
        parse_broker_url(url)
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize("rest", ["b", "//b"])
def test_comma_in_a_password_of_a_failover_url_does_not_reveal_the_rest(rest):
    urls = parse_failover_urls(f"failover:(amqps://a.invalid?key_password=a,{SECRET}:{rest})")
    assert SECRET not in f"{urls} {urls!r}"
    with pytest.raises(ConfigurationError, match="write a comma in a password as %2C"):
        find_backend(urls.endpoints[1].scheme)


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("rediss://a.invalid?ssl_cert_reqs=maybe", "none, optional or required"),
        ("redis://:word@a.invalid?credential_provider=a", "credential_provider"),
        ("redis://a.invalid?max_connections=-1", "max_connections"),
        ("redis://a.invalid?socket_timeout=-1", "socket_timeout"),
        ("redis://a.invalid?socket_connect_timeout=nan", "socket_connect_timeout"),
    ],
)
def test_bad_history_url_is_explained(url, cause):
    with pytest.raises(ConfigurationError, match=cause):
        open_history(url)


def test_history_whose_name_is_too_long_is_refused():
    with pytest.raises(StoreError, match="cannot be opened"):
        open_history("sqlite:" + "x" * 300)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("tool = 1  # tool.jmsclient", "tool in pyproject.toml is not a table"),
        ("[[tool.jmsclient]]", "tool.jmsclient in pyproject.toml is not a table"),
    ],
)
def test_pyproject_without_a_table_is_explained(text, cause):
    Path("pyproject.toml").write_text(text)
    with pytest.raises(ConfigurationError, match=cause):
        read_settings({})


@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ("DELETE FROM store", "table 'store'"),
        ("UPDATE store SET id = 'x'", "table 'store'"),
        ("UPDATE store SET redelivery_limit = 'x'", "table 'store'"),
        ("UPDATE messages SET sequence = -1 WHERE sequence = 2", "message -1"),
        ("UPDATE messages SET count = 'x'", "delivery count"),
        ("UPDATE messages SET queue = x'ff'", "queue"),
        ("UPDATE messages SET queue = ''", "damaged definition or message"),
        ("DROP TABLE queues", "no such table"),
        ("REPLACE INTO queues VALUES ('orders', '[]')", "JSON object"),
        ("INSERT INTO queues VALUES (char(31), '{}')", "unknown kind"),
        ("""INSERT INTO queues VALUES (char(31) || 'quota' || char(31) || 'a', '{"bytes_maximum": null}')""", "bytes_maximum"),
    ],
)
def test_store_with_an_altered_row_is_refused_and_keeps_its_messages(statement, cause):
    path = unpack("store-4", statement)
    before = query(path, "SELECT * FROM messages")
    with pytest.raises(StoreFormatError, match=cause):
        connect(STORE)
    assert query(path, "SELECT * FROM messages") == before


def test_store_ignores_a_damaged_record_of_its_last_name():
    path = unpack("store-4")
    connect(STORE).close()
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript("UPDATE last_name SET path = 0.5")
    assert [message.body for message in drain()] == BODIES


@pytest.mark.parametrize("record", [(2**64 - 1, 2), (1, 2**64 - 1)])
def test_store_ignores_an_impossible_record_of_its_delivery_journal(record):
    unpack("hand-over-2")
    journal = Path("store.db.handed-over")
    journal.write_bytes(journal.read_bytes()[:24] + struct.pack("<QQ", *record))
    assert [message.body for message in drain()] == BODIES


@pytest.mark.parametrize(
    ("sample", "open_file"), [("store-4", connect), ("history-2", open_history), ("sql", open_history)], ids=["store", "own", "app"]
)
def test_file_whose_schema_is_not_text_is_refused_unchanged(sample, open_file):
    path = unpack(sample)
    path.write_bytes(damaged := path.read_bytes().replace(b"CREATE TABLE", b"CREATE \xffABLE"))
    with pytest.raises(StoreFormatError, match="schema is damaged"):
        open_file(STORE if open_file is connect else f"sqlite:{path}")
    assert path.read_bytes() == damaged


@pytest.mark.parametrize(("sample", "table"), [("history-2", "entries"), ("sql", "jmsclient_entries")])
@pytest.mark.parametrize(
    "change", ["attempt = 'x'", "body_hash = 1", "started_at = '{}'", "made_over = '[]'", "fencing_token = 9e18"]
)
def test_history_reports_an_altered_entry_and_serves_the_others(sample, table, change):
    path = unpack(sample, f"UPDATE {table} SET {change} WHERE id = 'processing'")
    with open_history(f"sqlite:{path}") as history:
        with pytest.raises(HistoryUnavailableError, match=f"a row is damaged: its {change.split()[0]}"):
            history.claim("orders", "processing", take_over=True)
        assert not history.claim("orders", "completed").claimed


def test_history_reports_an_altered_parked_message():
    unpack("history-2", "UPDATE parked SET parked_at = 'x'")
    with open_history(HISTORY) as history, pytest.raises(HistoryUnavailableError, match="its parked_at"):
        history.find_parked("parked")


def test_absurd_time_in_one_entry_does_not_expire_the_others():
    path = unpack("history-2", "DELETE FROM boot", "UPDATE entries SET updated_at = 1e300 WHERE id = 'processing'")
    with pytest.raises(StoreFormatError, match="its updated_at"):
        SqliteHistory(path)
    assert query(path, "SELECT state FROM entries WHERE id = 'completed'") == [("completed",)]


def test_history_reports_a_lost_join_set_and_an_altered_due_time():
    def join(place):
        return Join(trigger="orders", id="set", token=place, place=place, member=place, envelope=b"envelope", needed=3)

    with open_history(HISTORY) as history:
        history.claim("orders", "1", token="t")
        delayed = DelayedOutgoing.of(Outgoing("queue:///invoices", "", b"envelope"), 1.0)
        history.exchange([join("a"), Complete(trigger="orders", id="1", token="t", outgoing=[delayed])])
        with closing(sqlite3.connect("history.db")) as connection:
            connection.executescript("DELETE FROM parked; UPDATE jmsclient_outbox SET state = 'delayed1x'")
        with pytest.raises(HistoryUnavailableError, match="members of the join set 'set' are missing"):
            history.exchange([join("b")])
        with pytest.raises(HistoryUnavailableError, match="its state is 'delayed1x'"):
            history.outbox.next_due(["orders"])


@pytest.mark.parametrize("name", ["store-1", "store-3", "history-1"])
def test_file_with_a_damaged_page_is_not_migrated(name):
    path = Path(unpack(name, "PRAGMA wal_checkpoint(TRUNCATE)"))
    data = bytearray(path.read_bytes())
    data[105:107] = struct.pack(">H", 4090)  # the schema's page now counts its rows as free space
    path.write_bytes(data)
    with pytest.raises(StoreFormatError, match="was not migrated"):
        connect(STORE) if name.startswith("store") else SqliteHistory(path)
    assert path.read_bytes() == data


def test_history_reports_an_outbox_row_without_its_message():
    with open_history(HISTORY) as history:
        history.claim("orders", "1", token="t")
        delayed = DelayedOutgoing.of(Outgoing("queue:///invoices", "", b"envelope"), 1.0)
        history.exchange([Complete(trigger="orders", id="1", token="t", outgoing=[delayed])])
    allow_null = "UPDATE sqlite_master SET sql = replace(sql, 'NOT NULL', '') WHERE name = 'jmsclient_outbox'"
    for script in (f"PRAGMA writable_schema = ON; {allow_null}", "UPDATE jmsclient_outbox SET envelope = NULL"):
        with closing(sqlite3.connect("history.db")) as connection:
            connection.executescript(script)
    with open_history(HISTORY) as history, pytest.raises(HistoryUnavailableError, match="a row is damaged"):
        history.outbox.release_due("orders", 2.0)
