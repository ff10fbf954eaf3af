"""Tests the default redelivery limit of ten, which excludes error destinations and stores of older formats (IF-13, T15)."""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import Any

import pytest

from jmsclient.transport.contract import RETRY, Outcome, Verb
from jmsclient_embedded.store.lock import APPLICATION_ID
from tests.support.embedded.client import Client, Connect

UNLIMITED = 25
"""The number of attempts after which a queue is assumed to have no limit."""


def attempts(client: Client, queue: str = "q") -> int:
    """Fail one message until it leaves the queue and return the number of attempts, or `UNLIMITED` if it stays."""
    client.send("poison", queue=queue)
    for attempt in range(1, UNLIMITED + 1):
        receiver, arrivals = client.take(1, queue, hand_over=True)
        assert arrivals[0].delivery_count == attempt
        receiver.settle(arrivals, RETRY)
        receiver.close(None)
        client.session.flush(None)
        if client.counts(queue) == (0, 0):
            return attempt
    return UNLIMITED


@pytest.mark.rule("IF-13")
def test_default_redelivery_limit_is_ten(client: Client) -> None:
    client.admin.create_queue("made", priority_override=5)
    client.admin.create_queue("without", redelivery_limit=-1)
    client.admin.create_queue("two", redelivery_limit=2)
    results = {queue: attempts(client, queue) for queue in ("first used", "made", "without", "two")}
    assert results == {"first used": 11, "made": 11, "without": UNLIMITED, "two": 3}
    assert client.bodies("DLQ") == ["poison"] * 3


@pytest.mark.rule("IF-13")
def test_error_destination_has_no_limit_by_default(client: Client) -> None:
    client.admin.create_queue("q", redelivery_limit=0, error_destination="errors")
    client.admin.create_topic("t", error_destination="errors of t")
    client.admin.create_queue("r", redelivery_limit=0, error_destination="few")
    client.admin.create_queue("few", redelivery_limit=1)
    results = {queue: attempts(client, queue) for queue in ("DLQ", "errors", "errors of t", "few")}
    assert results == {"DLQ": UNLIMITED, "errors": UNLIMITED, "errors of t": UNLIMITED, "few": 2}


@pytest.mark.parametrize("outcome", [RETRY, Outcome(verb=Verb.DEAD_LETTER)], ids=["fails", "is rejected"])
def test_queue_that_is_its_own_error_destination_keeps_the_failed_message(client: Client, outcome: Outcome) -> None:
    """Redirecting the message to the same queue would loop forever, because each copy starts with a new delivery count."""
    client.admin.create_queue("q", redelivery_limit=1, error_destination="q")
    client.send("a", "b")
    for attempt in range(1, 6):
        receiver, arrivals = client.take(1, hand_over=True)
        assert (arrivals[0].content.body(), arrivals[0].delivery_count) == ("a", attempt)
        receiver.settle(arrivals, outcome)
        receiver.close(None)
        client.session.flush(None)
    assert client.stats().messages_moved == 0
    assert client.bodies() == ["a", "b"]


def create_format_3_store(file: Path, **queues: str) -> None:
    """Create a store of format 3, which predates the default limit."""
    connection = sqlite3.connect(file)
    connection.executescript(
        f"""
        BEGIN IMMEDIATE;
        PRAGMA application_id = {APPLICATION_ID};
        PRAGMA user_version = 3;
        CREATE TABLE store (id BLOB NOT NULL);
        INSERT INTO store VALUES (x'{"ab" * 16}');
        CREATE TABLE queues (name TEXT PRIMARY KEY, settings TEXT NOT NULL);
        CREATE TABLE messages (
            sequence INTEGER PRIMARY KEY, queue TEXT NOT NULL, count INTEGER NOT NULL,
            content BLOB NOT NULL, id TEXT, destination TEXT, priority INTEGER, timestamp REAL
        );
        COMMIT;
        """
    )
    connection.executemany("INSERT INTO queues VALUES (?, ?)", queues.items())
    connection.commit()
    connection.close()


@pytest.mark.rule("IF-13")
def test_format_3_store_keeps_unlimited_redelivery(tmp_path: Path, connect: Connect) -> None:
    """Applies to existing queues and to queues that are created later, also after the store is reopened."""
    file = tmp_path / "old.db"
    create_format_3_store(file, there="{}", two='{"redelivery_limit": 2}')
    for later in ("a", "b"):
        client: Any = connect(f"embedded:?store={file}")
        client.admin.create_queue(f"made {later}", priority_override=5)
        client.admin.create_queue(f"ten {later}", redelivery_limit=10)
        names = ("there", "two", f"made {later}", f"ten {later}", f"first used {later}")
        assert [attempts(client, queue) for queue in names] == [UNLIMITED, 3, UNLIMITED, 11, UNLIMITED]
        client.admin.pause_consumption()
        for queue in names:
            client.admin.drain(queue)
        client.transport.close(None)


@pytest.mark.rule("IF-13")
def test_new_store_keeps_default_limit_after_restart(tmp_path: Path, connect: Connect) -> None:
    file = tmp_path / "new.db"
    for queue in ("a", "b"):
        client = connect(f"embedded:?store={file}")
        assert attempts(client, queue) == 11
        client.transport.close(None)
    # The URL's limit applies to queues that are created on first use.
    client = connect(f"embedded:?store={file}&redelivery_limit=1")
    assert [attempts(client, queue) for queue in ("c", "DLQ")] == [2, UNLIMITED]
