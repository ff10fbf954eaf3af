"""Tests that keyed messages keep their order across equivalent destination URIs, including messages from an older release."""

import pytest

from jmsclient.destination import parse_destination
from jmsclient.history.outbox import OutboxQueue
from jmsclient.outbox.records import destination_of, from_record, new_content, to_record
from tests.support.waiting import wait_until

OLD = OutboxQueue("", "queue:///orders?persistence=PERS")


@pytest.mark.parametrize(
    "spelling", ["orders", "orders?persistence=PERS", "queue://QM1/orders", "queue:///orders?targetClient=1", "/queues/orders"]
)
def test_equivalent_destination_uris_share_queue_and_keep_route(spelling):
    destination = parse_destination(spelling)
    record = to_record(destination, new_content(destination, "tea", {"correlation_id": "c"}), 7)
    assert record.destination == "queue:///orders"
    assert destination_of(record.destination, (1, record.key, record.envelope)) == destination.route
    assert from_record(record.envelope, 0).correlation_id == "c"


@pytest.fixture
def upgraded(outbox, database):
    """Return an outbox that holds a1 and a2 in an older release's format, followed by a3, b1 and a4."""
    with database:
        for body in ("a1", "a2"):
            outbox.send(OLD.destination, body, connection=database, key="a")
        database.execute("UPDATE jmsclient_outbox SET stored_at = stored_at - 60")
        database.execute("UPDATE jmsclient_outbox SET destination = 'queue:///orders%3Fpersistence%3DPERS'")
        for body in ("a3", "b1", "a4"):
            outbox.send(OLD.destination, body, connection=database, key=body[0])
    return outbox


def test_messages_stored_by_older_release_are_sent_first(upgraded, broker, receive):
    with upgraded.relay(broker):
        bodies = [message.body for message in receive("orders", 5)]
    assert sorted(bodies, key=lambda body: body[0]) == ["a1", "a2", "a3", "a4", "b1"]


def test_message_that_an_older_release_set_aside_still_blocks_its_key(upgraded, broker, receive):
    store = upgraded.store
    store.settle(OLD, "old", [], {store.take(OLD, "old", 60)[0][0]: "too large"})
    with upgraded.relay(broker):
        wait_until(lambda: [(backlog.waiting, backlog.refused, backlog.held) for backlog in upgraded.backlog()] == [(0, 1, 1)] * 2)
    assert receive("orders", 1)[0].body == "b1"
    for queue in (OutboxQueue("", "queue:///orders"), OLD):
        store.resolve(store.refused(queue, 1)[0], retry=True)
    with upgraded.relay(broker):
        assert [message.body for message in receive("orders", 4)] == ["a1", "a2", "a3", "a4"]
