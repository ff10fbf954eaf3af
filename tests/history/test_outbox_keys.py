"""Refused and held outbox messages are found by key, also if an older release stored them without an index."""

import pytest

from jmsclient.history.redis.store import RedisHistory
from jmsclient.history.sql.drivers import driver_of, run
from jmsclient.history.sql.outbox import SqlOutbox
from jmsclient.testing.history_conformance.outbox_checks import QUEUE, complete, drain


def remove_index(history):
    if isinstance(history, RedisHistory):
        client = history._servers._client
        assert client.delete(*client.keys(f"*{history.namespace}*:index:*")) == 1
    elif isinstance(store := history.outbox, SqlOutbox):
        with store._writing() as connection:
            if driver_of(connection).database != "mysql":  # its table has always had the index
                run(connection, "DROP INDEX jmsclient_outbox_keys")
        store._seen_key_index = False


@pytest.mark.parametrize("indexed", [True, False])
def test_resolving_a_refused_message_unblocks_only_the_messages_with_its_key(history, indexed):
    store = history.outbox
    complete(history, "a", "x", "y é", "z", "x", "y é", "z")
    store.settle(QUEUE, "relay", [], {row[0]: "too large" for row in store.take(QUEUE, "relay", 60)[:3]})
    assert drain(store) == []
    if not indexed:
        remove_index(history)
    x, y, z = store.refused(QUEUE, 10)
    store.resolve(y, retry=True)
    complete(history, "b", "x", "y é")
    assert drain(store) == [b"a1", b"a4", b"b1"]
    store.prepare()
    store.resolve(x, retry=False)
    assert [(backlog.waiting, backlog.refused, backlog.held) for backlog in store.backlog(QUEUE.trigger)] == [(2, 1, 1)]
    assert drain(store) == [b"a3", b"b0"]
    store.resolve(z, retry=True)
    assert drain(store) == [b"a2", b"a5"]
    assert store.triggers() == []


def test_only_triggers_with_waiting_messages_are_polled(history):
    store, triggers = history.outbox, ["idle", QUEUE.trigger]
    assert store.waiting(triggers) == []
    complete(history, "a", "")
    assert (store.waiting(triggers), store.waiting(["idle"])) == ([QUEUE.trigger], [])
    store.settle(QUEUE, "relay", [], {store.take(QUEUE, "relay", 60)[0][0]: "refused"})
    assert store.waiting(triggers) == []
