"""Tests `connection.administration` on Qpid Broker-J, which cannot pause a queue, so consumers stay active (IF-35)."""

from __future__ import annotations

import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection, Queue
from jmsclient.errors import (
    ConfigurationError,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
    JmsClientError,
    UnsupportedFeatureError,
)
from jmsclient.transport.administration import Administration
from tests.support.brokers.broker_j import CLERK
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


@pytest.fixture
def connection(broker_j_url: str) -> Iterator[Connection]:
    with jmsclient.connect(broker_j_url) as connection:
        yield connection


@pytest.fixture
def admin(connection: Connection) -> Administration:
    return connection.administration


@pytest.fixture
def name(admin: Administration) -> str:
    """The name of a new queue for this test."""
    queue_name = f"live.{secrets.token_hex(6)}"
    admin.create_queue(queue_name)
    return queue_name


@pytest.fixture
def target(admin: Administration) -> str:
    queue_name = f"aside.{secrets.token_hex(6)}"
    admin.create_queue(queue_name)
    return queue_name


def send(connection: Connection, queue: str, count: int, **options: Any) -> list[str]:
    """Send `count` messages, numbered by the property `n`, and return their ids."""
    producer = connection.create_session().create_producer(queue)
    return [producer.send(f"body {n}", properties={"n": n}, **options) for n in range(count)]


def ids(admin: Administration, queue: str) -> list[str | None]:
    return [entry.message_id for entry in admin.messages(queue)]


# -- inspection --------------------------------------------------------------------------------------------------------


def test_destinations_omit_temporary_and_internal_addresses(connection: Connection, admin: Administration, name: str) -> None:
    temporary = connection.create_session().create_temporary_queue()
    addresses = [entry.address for entry in admin.destinations()]
    assert addresses == sorted(addresses)
    assert {f"queue:///{name}", "queue:///DLQ", "topic:///topic.1"} <= set(addresses)
    assert temporary.address not in addresses
    assert not [entry for entry in addresses if "amq." in entry or "TempQueue" in entry]


def test_statistics_report_counts_and_reset_high_water_mark(connection: Connection, admin: Administration, name: str) -> None:
    """A statistic that the broker does not report is None (IF-15)."""
    send(connection, name, 5)
    consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer(name, prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    statistics = admin.statistics(name)
    assert (statistics.messages_current, statistics.messages_pending, statistics.messages_high, statistics.messages_received) == (
        4,
        1,
        5,
        5,
    )
    assert (statistics.pending_by_kind.unborn, statistics.pending_by_kind.unacknowledged, statistics.consumers_current) == (0, 1, 1)
    assert (statistics.messages_acknowledged, statistics.blocked_senders, statistics.consumption_paused) == (None, None, False)
    admin.reset_statistics(name)
    assert admin.statistics(name).messages_high == 4


def test_topic_statistics_have_no_counts(admin: Administration) -> None:
    statistics = admin.statistics("topic:///topic.1")
    assert (statistics.messages_current, statistics.consumers_current, statistics.consumption_paused) == (None, None, False)


def test_messages_are_listed_with_state_and_owner(connection: Connection, admin: Administration, name: str) -> None:
    first, second, third = send(connection, name, 3)
    consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer(name, prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    listed = admin.messages(name)
    assert [(entry.message_id, entry.state) for entry in listed] == [(second, "visible"), (third, "visible"), (first, "receive")]
    (holder,) = admin.holders(name)
    assert [entry.owner for entry in listed] == [None, None, holder.owner]
    assert [entry.message_id for entry in admin.messages(name, "n > 1")] == [third]
    assert [entry.message_id for entry in admin.messages(name, state="receive")] == [first]


# -- moving and deleting -------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-35")
def test_move_skips_messages_held_by_consumers(connection: Connection, admin: Administration, name: str, target: str) -> None:
    sent = send(connection, name, 5)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer(name, prefetch=0)
    message = consumer.receive(TIMEOUT)
    assert message is not None
    partial = admin.move(name, target, "n <> 2", message_ids=[*sent[:3], "ID:unknown"])
    assert partial.done == (sent[1],)
    assert {message_id for message_id, _ in partial.refused} == {sent[0], sent[2], "ID:unknown"}
    rest = admin.move(name, target)
    assert (rest.done, rest.refused, rest.unnamed) == (tuple(sent[2:]), ((sent[0], "receive"),), 0)
    assert ids(admin, target) == sent[1:]
    message.acknowledge()
    wait_until(lambda: ids(admin, name) == [])


@pytest.mark.rule("IF-35")
def test_large_move_counts_every_message(connection: Connection, admin: Administration, name: str, target: str) -> None:
    connection.create_session().create_producer(name).send_many([str(n) for n in range(450)])
    result = admin.move(name, target)
    assert (len(result.done), result.unnamed, result.refused) == (200, 250, ())
    assert admin.statistics(target).messages_current == 450


@pytest.mark.rule("IF-35")
def test_move_to_full_target_leaves_excess_in_source(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(full := f"full.{name}", messages_maximum=2)
    sent = send(connection, name, 6)
    result = admin.move(name, full)
    fits = len(result.done)  # the broker accepts one message more than the limit
    assert 0 < fits < 6
    assert (result.done, [message_id for message_id, _ in result.refused]) == (tuple(sent[:fits]), sent[fits:])
    assert all("no room" in reason for _, reason in result.refused)
    assert (ids(admin, full), ids(admin, name)) == (sent[:fits], sent[fits:])


def test_delete_skips_held_messages_and_creates_no_dead_letters(connection: Connection, admin: Administration, name: str) -> None:
    """The broker's own delete operations would also remove messages that consumers hold."""
    admin.create_queue(name, error_destination=f"dead.{name}")
    sent = send(connection, name, 5)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer(name, prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    assert admin.delete(name, "n = 3").done == (sent[3],)
    result = admin.drain(name)
    assert (result.done, result.refused) == ((sent[1], sent[2], sent[4]), ((sent[0], "receive"),))
    session.recover()
    again = consumer.receive(TIMEOUT)
    assert again is not None
    assert again.message_id == sent[0]
    assert ids(admin, f"dead.{name}") == []
    assert not [destination for destination in admin.destinations() if "deleted" in destination.name]


@pytest.mark.rule("IF-7")
def test_move_with_active_consumers_loses_and_duplicates_nothing(
    connection: Connection, admin: Administration, name: str, target: str, broker_j_url: str
) -> None:
    consumed: list[str | None] = []
    stop = threading.Event()

    def work() -> None:
        with jmsclient.connect(broker_j_url) as own_connection:
            consumer = own_connection.create_session().create_consumer(name, prefetch=20)
            while (message := consumer.receive(0.2)) is not None or not stop.is_set():
                if message is not None:
                    consumed.append(message.message_id)
                time.sleep(0.001)

    sent = connection.create_session().create_producer(name).send_many([str(n) for n in range(1000)])
    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(consumed) > 50)
    result = admin.move(name, target)
    wait_until(lambda: admin.statistics(name).messages_current == 0)
    stop.set()
    for thread in threads:
        thread.join(TIMEOUT * 2)
    moved = ids(admin, target)
    assert sorted(map(str, [*consumed, *moved])) == sorted(sent)
    assert len(result.done) + result.unnamed == len(moved)
    assert set(result.done) <= set(moved)


# -- message holders ---------------------------------------------------------------------------------------------------


def test_holder_reports_host_and_pid_and_can_be_recovered(
    connection: Connection, admin: Administration, name: str, broker_j_url: str
) -> None:
    """Recovery closes the holder's whole connection, and its messages are redelivered with a raised delivery count."""
    sent = send(connection, name, 3)
    with jmsclient.connect(f"{broker_j_url}?reconnect=no") as hung:
        stuck = hung.create_session(AcknowledgeMode.CLIENT).create_consumer(name)
        assert stuck.receive(TIMEOUT) is not None
        wait_until(lambda: sum(entry.messages for entry in admin.holders(name)) == 3)
        (holder,) = admin.holders()
        assert (holder.destination, holder.host, holder.process) == (f"queue:///{name}", socket.gethostname(), os.getpid())
        assert holder.since is not None
        assert abs(holder.since - time.time()) < 60
        assert (holder.outcomes, holder.ends) == (("retry",), "connection")
        with pytest.raises(InvalidDestinationError, match=f"specify {holder.owner}"):
            admin.recover_stuck(sent[0])
        with pytest.raises(UnsupportedFeatureError, match="outcome='retry'"):
            admin.recover_stuck(holder.owner, "release")
        assert admin.recover_stuck(holder.owner) == 3
        consumer = connection.create_session().create_consumer(name)
        received = [consumer.receive(TIMEOUT) for _ in sent]
        assert [(entry.message_id, entry.delivery_count) for entry in received if entry is not None] == [
            (entry, 2) for entry in sent
        ]


# -- creating and deleting destinations --------------------------------------------------------------------------------


@pytest.mark.rule("IF-13")
def test_create_queue_applies_settings_to_existing_queue(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(name, redelivery_limit=1, error_destination=f"dead.{name}")
    (sent,) = send(connection, name, 1)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer(name)
    for _ in range(2):
        assert consumer.receive(TIMEOUT) is not None
        session.recover()
    wait_until(lambda: ids(admin, f"dead.{name}") == [sent])


def test_queue_and_messages_are_deleted_only_without_consumers(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(name, error_destination=f"dead.{name}")
    send(connection, name, 1)
    with connection.create_session().create_consumer(name, prefetch=0), pytest.raises(IllegalStateError, match="consumers"):
        admin.delete_destination(name)
    wait_until(lambda: admin.statistics(name).consumers_current == 0)
    admin.delete_destination(name)
    assert f"queue:///{name}" not in [destination.address for destination in admin.destinations()]
    assert ids(admin, f"dead.{name}") == []


def test_topic_can_be_created_and_deleted(connection: Connection, admin: Administration, name: str) -> None:
    topic = f"topic:///news.{name}"
    for _ in range(2):
        admin.create_topic(f"news.{name}")
    consumer = connection.create_session().create_consumer(topic)
    connection.create_session().create_producer(topic).send("news")
    assert consumer.receive(TIMEOUT) is not None
    consumer.close()
    admin.delete_destination(topic)
    assert topic not in [destination.address for destination in admin.destinations()]


# -- refusals ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("call", "error", "reason"),
    [
        (lambda admin: admin.pause_consumption("DLQ"), UnsupportedFeatureError, "with active consumers"),
        (lambda admin: admin.resume_production("DLQ"), UnsupportedFeatureError, "does not support pausing"),
        (lambda admin: admin.create_quota("q"), UnsupportedFeatureError, "messages_maximum"),
        (lambda admin: admin.create_queue("q", redelivery_delay=1.0), UnsupportedFeatureError, "redelivery_delay"),
        (lambda admin: admin.messages("topic:///topic.1"), UnsupportedFeatureError, "does not list a topic's subscriptions"),
        (lambda admin: admin.statistics("topic:///absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.statistics("absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.messages("absent.none", "n = 1"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.move("DLQ", "absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.drain("absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.move("DLQ", "DLQ"), ConfigurationError, "must differ from its source"),
        (lambda admin: admin.messages("DLQ", "n ="), InvalidSelectorError, "column"),
        (lambda admin: admin.delete("DLQ"), ConfigurationError, "drain"),
        (lambda admin: admin.recover_stuck("connection-999999"), InvalidDestinationError, "connection-999999"),
    ],
)
def test_invalid_administration_call_raises_with_reason(
    admin: Administration, call: Callable[[Administration], object], error: type[JmsClientError], reason: str
) -> None:
    with pytest.raises(error, match=reason):
        call(admin)


def test_unauthorized_administration_names_permission_and_keeps_connection_usable(
    broker_j: Any, admin: Administration, name: str
) -> None:
    with jmsclient.connect(broker_j.url, username=CLERK) as restricted:
        assert Queue(name) in restricted.administration.destinations()
        assert restricted.administration.statistics(name).messages_current == 0
        for forbidden in (
            lambda: restricted.administration.messages(name),
            lambda: restricted.administration.drain(name),
            lambda: restricted.administration.create_queue(name, messages_maximum=7),
            lambda: restricted.administration.delete_destination(name),
        ):
            with pytest.raises(ConfigurationError, match="a user needs `CREATE`"):
                forbidden()
        session = restricted.create_session()
        session.create_producer(name).send("x")
        assert session.create_consumer(name).receive(TIMEOUT) is not None
