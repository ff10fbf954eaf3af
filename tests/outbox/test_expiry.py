"""An outbox message's time to live counts from its send call, or from the end of its delay."""

import time

import pytest

from jmsclient import Queue
from jmsclient.cli.main import main
from jmsclient.history.outbox import APPLICATION, OutboxQueue
from jmsclient.jms.connection import core_of
from jmsclient.message.envelope import encode
from jmsclient.outbox.application import using_clock
from jmsclient.outbox.records import OutboxRow, from_record, new_content, split_expired, to_record
from jmsclient.outbox.relay import Relay
from jmsclient.outbox.spellings import BEHIND_REFUSAL
from jmsclient.testing import ManualClock
from tests.support.recorded import named
from tests.support.waiting import wait_until


class Past(ManualClock):
    """The clock of a sender that ran an hour ago."""

    def wall(self):
        return time.time() - 3600


@pytest.fixture
def store(outbox, database):
    def store(body, **options):
        with using_clock(Past()), database:
            return outbox.send("codes", body, connection=database, key="ada", **options)

    return store


def relay_all(outbox, broker):
    with Relay(outbox.store, core_of(broker).transport, APPLICATION) as relay:
        wait_until(lambda: not outbox.backlog())
    return relay


def test_expired_message_is_deleted_and_logged_and_the_next_keeps_its_deadline(outbox, store, broker, receive, events):
    expired = [store("old", time_to_live=60), store("old too", delivery_delay=3000, time_to_live=500)]
    store("fresh", time_to_live=4000)
    store("lasting")
    store("late", delivery_delay=3000, time_to_live=700)
    assert relay_all(outbox, broker).sent == 3
    left = {message.body: message.expiration and message.expiration - time.time() for message in receive("codes", 3)}
    assert left == {"fresh": pytest.approx(400, abs=40), "late": pytest.approx(100, abs=40), "lasting": None}
    assert sorted(uuid for event in named(events, "outbox_expired") for uuid in event.fields["ids"]) == sorted(expired)


def test_batch_of_only_expired_messages_is_deleted(outbox, store, broker):
    store("old", time_to_live=60)
    assert relay_all(outbox, broker).sent == 0


@pytest.mark.parametrize("options", [(), ("--to", "codes", "--yes")])
def test_retry_gives_a_refused_message_and_its_followers_their_whole_time(outbox, store, broker, receive, database_url, options):
    store("first", time_to_live=60)
    store("second", time_to_live=60)
    queue = OutboxQueue(APPLICATION, "queue:///codes")
    (first, _, _), _ = outbox.store.take(queue, "relay", 10)
    outbox.store.settle(queue, "relay", [], {first: "forbidden"})
    assert outbox.store.take(queue, "relay", 10) == []  # the second is now held
    outbox.store.settle(queue, "relay", [], {})
    assert main(["outbox", "retry", "--all", "--database", database_url, *options]) == 0
    relay_all(outbox, broker)
    assert [message.body for message in receive("codes", 2) if message.expiration > time.time() + 20] == ["first", "second"]


def test_retry_gives_a_follower_under_another_spelling_its_whole_time(outbox, store, broker, database, database_url):
    first = store("first")
    with database:
        database.execute("UPDATE jmsclient_outbox SET destination = 'queue:///codes%3Fpersistence%3DPERS'")
    store("second", time_to_live=60)
    for destination, reason in [("queue:///codes?persistence=PERS", "forbidden"), ("queue:///codes", BEHIND_REFUSAL)]:
        [(position, _, _)] = outbox.store.take(queue := OutboxQueue(APPLICATION, destination), "relay", 10)
        outbox.store.settle(queue, "relay", [], {position: reason})
    assert main(["outbox", "retry", first, "--database", database_url]) == 0
    assert relay_all(outbox, broker).sent == 2


def test_row_of_an_earlier_release_gets_its_whole_time_when_it_is_sent():
    content = new_content(Queue("codes"), "x", {"time_to_live": 60}, Past())
    row, now = OutboxRow(1, "", encode(content)), time.time()
    assert split_expired([row], now) == ([row], [])
    assert from_record(row.envelope, now).expiration == pytest.approx(now + 60)


def test_message_that_expires_within_its_batch_does_not_live_for_ever():
    now = time.time()
    record = to_record(Queue("codes"), new_content(Queue("codes"), "x", {"time_to_live": 60}, Past()), None)
    assert 0 < from_record(record.envelope, now).expiration - now < 0.01


def test_body_that_names_the_expiry_does_not_expire():
    record = to_record(Queue("codes"), new_content(Queue("codes"), {"expires_at": 1}, {"properties": {"expires_at": 1}}), None)
    assert split_expired([OutboxRow(1, "", record.envelope)], time.time())[1] == []
