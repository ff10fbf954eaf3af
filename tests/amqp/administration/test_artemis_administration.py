"""Tests `connection.administration` on Artemis: inspection, changes, and reports of refused changes (IF-35)."""

from __future__ import annotations

import json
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
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
    JmsClientError,
    UnsupportedFeatureError,
)
from jmsclient.transport.administration import Administration
from jmsclient_amqp.administration.artemis.control import BROKER, ArtemisControl
from tests.support.amqp.faults import cut
from tests.support.brokers.artemis import CLERK, STRICT, VISITOR
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


@pytest.fixture
def connection(artemis_url: str) -> Iterator[Connection]:
    with jmsclient.connect(artemis_url) as connection:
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


# -- inspection --------------------------------------------------------------------------------------------------------


def test_create_queue_needs_no_auto_creation(connection, admin):
    name = STRICT + secrets.token_hex(6)
    admin.create_queue(name)
    connection.send(name, "17")
    assert connection.create_session().create_consumer(name).receive(TIMEOUT).text == "17"


def test_destinations_omit_temporary_and_internal_addresses(connection: Connection, admin: Administration, name: str) -> None:
    temporary = connection.create_session().create_temporary_queue()
    admin.create_topic(f"news.{name}")
    addresses = [entry.address for entry in admin.destinations()]
    assert addresses == sorted(addresses)
    assert {f"queue:///{name}", f"topic:///news.{name}", "queue:///DLQ"} <= set(addresses)
    assert temporary.address not in addresses
    assert not [entry for entry in addresses if "activemq." in entry]


def test_statistics_count_pending_kinds_and_report_unknown_values_as_none(
    connection: Connection, admin: Administration, name: str
) -> None:
    """A statistic that the broker does not report is None, not 0 (IF-15)."""
    send(connection, name, 5)
    send(connection, name, 1, delivery_delay=3600)
    consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer(name, prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    statistics = admin.statistics(name)
    assert (statistics.messages_current, statistics.messages_pending, statistics.messages_received) == (4, 2, 6)
    assert (statistics.pending_by_kind.unborn, statistics.pending_by_kind.unacknowledged, statistics.consumers_current) == (1, 1, 1)
    assert statistics.bytes_current is not None
    assert statistics.bytes_current > 0
    assert (statistics.messages_high, statistics.consumers_total, statistics.pending_by_kind.uncommitted_sent) == (None, None, None)
    assert (statistics.production_paused, statistics.consumption_paused) == (None, False)


def test_topic_statistics_sum_over_subscriptions(connection: Connection, admin: Administration, name: str) -> None:
    topic = f"topic:///news.{name}"
    session = connection.create_session()
    for subscription in ("a", "b"):
        session.create_shared_durable_consumer(topic, f"{subscription}.{name}").close()
    session.create_producer(topic).send("news")
    assert admin.statistics(topic).messages_current == 2
    assert len(admin.messages(topic)) == 2


def test_messages_are_listed_with_state_and_owner(connection: Connection, admin: Administration, name: str) -> None:
    ids = send(connection, name, 3)
    later = send(connection, name, 1, delivery_delay=3600, persistent=False, priority=7)
    consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer(name, prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    listed = {entry.message_id: entry for entry in admin.messages(name)}
    assert [listed[entry].state for entry in (*ids, *later)] == ["receive", "visible", "visible", "delayed"]
    assert (listed[ids[1]].owner, listed[ids[1]].delivery_count, listed[ids[1]].persistent) == (None, 0, True)
    assert (listed[later[0]].persistent, listed[later[0]].priority, listed[later[0]].size) == (False, 7, None)
    (holder,) = admin.holders(name)
    assert listed[ids[0]].owner == holder.owner
    assert [entry.message_id for entry in admin.messages(name, "n = 0")] == [*later, ids[0]]
    assert [entry.message_id for entry in admin.messages(name, state="visible")] == ids[1:]


def test_messages_are_listed_beyond_the_management_page_limit(connection: Connection, admin: Administration, name: str) -> None:
    """Artemis lists at most 200 messages per call."""
    connection.create_session().create_producer(name).send_many([str(n) for n in range(450)])
    assert len(admin.messages(name)) == 450


# -- pausing -------------------------------------------------------------------------------------------------------------


def test_paused_queue_delivers_nothing(connection: Connection, admin: Administration, name: str) -> None:
    """Unlike in IF-20, a consumer keeps the messages that it has already prefetched."""
    assert admin.pause_consumption(name)
    assert not admin.pause_consumption(name)
    assert admin.statistics(name).consumption_paused
    consumer = connection.create_session().create_consumer(name)
    send(connection, name, 1)
    assert consumer.receive(0.3) is None
    assert admin.resume_consumption(name)
    assert not admin.resume_consumption(name)
    assert consumer.receive(TIMEOUT) is not None


# -- moving and deleting -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda admin, name, target: admin.move(name, target), id="move"),
        pytest.param(lambda admin, name, target: admin.delete(name, "n = 1"), id="delete"),
        pytest.param(lambda admin, name, target: admin.drain(name), id="drain"),
    ],
)
def test_removing_messages_requires_paused_consumption(
    connection: Connection, admin: Administration, name: str, target: str, change: Callable[..., object]
) -> None:
    send(connection, name, 2)
    with pytest.raises(IllegalStateError, match="pause_consumption"):
        change(admin, name, target)
    assert admin.statistics(name).messages_current == 2


@pytest.mark.rule("IF-35")
def test_move_reports_moved_and_refused_ids(connection: Connection, admin: Administration, name: str, target: str) -> None:
    ids = send(connection, name, 4)
    later = send(connection, name, 1, delivery_delay=3600)
    consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer(name, prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    admin.pause_consumption(name)
    partial = admin.move(name, target, "n <> 2", message_ids=[ids[0], ids[1], ids[2], "ID:unknown"])
    assert partial.done == (ids[1],)
    assert dict(partial.refused) == {
        ids[0]: "receive", ids[2]: "not there, or not selected", "ID:unknown": "not there, or not selected"
    }  # fmt: skip
    rest = admin.move(name, target)
    assert (set(rest.done), rest.refused, rest.unnamed) == ({ids[2], ids[3], *later}, ((ids[0], "receive"),), 0)
    assert {entry.message_id for entry in admin.messages(target)} == {*ids[1:], *later}


@pytest.mark.rule("IF-35")
def test_large_move_counts_every_message(connection: Connection, admin: Administration, name: str, target: str) -> None:
    connection.create_session().create_producer(name).send_many([str(n) for n in range(450)])
    admin.pause_consumption(name)
    result = admin.move(name, target)
    assert len(result.done) + result.unnamed == 450
    assert result.refused == ()
    assert admin.statistics(target).messages_current == 450
    admin.pause_consumption(target)
    ids = [str(entry.message_id) for entry in admin.messages(target)]
    moved_back = admin.move(target, name, message_ids=ids[:300])
    assert (moved_back.done, moved_back.refused, moved_back.unnamed) == (tuple(ids[:300]), (), 0)


@pytest.mark.parametrize(
    ("selector", "chosen"),
    [
        ("JMSDeliveryMode = 'NON_PERSISTENT'", [1, 3]),
        ("JMSPriority > 4 AND colour = 'green'", [2]),
        ("JMSMessageID = '{0}' OR JMSTimestamp = 0", [0]),
    ],
)
def test_delete_selector_supports_jms_header_fields(
    connection: Connection, admin: Administration, name: str, selector: str, chosen: list[int]
) -> None:
    """Artemis's management API silently matches nothing for the JMS header names, so the client translates them."""
    producer = connection.create_session().create_producer(name)
    ids = [
        producer.send("x", persistent=n % 2 == 0, priority=4 + n, properties={"colour": "green" if n == 2 else "red"})
        for n in range(4)
    ]
    admin.pause_consumption(name)
    result = admin.delete(name, selector.format(*ids))
    assert sorted(str(message_id) for message_id in result.done) == sorted(ids[n] for n in chosen)
    assert admin.statistics(name).messages_current == 4 - len(chosen)


@pytest.mark.rule("IF-35")
def test_move_to_full_target_leaves_excess_in_source(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(full := f"full.{name}", messages_maximum=2)
    ids = send(connection, name, 5)
    send(connection, full, 1)
    admin.pause_consumption(name)
    result = admin.move(name, full)
    assert result.done == tuple(ids[: len(result.done)])
    assert [entry for entry, _ in result.refused] == ids[len(result.done) :]
    assert all("full" in reason for _, reason in result.refused)
    assert result.refused
    assert [entry.message_id for entry in admin.messages(name)] == ids[len(result.done) :]


def test_move_to_target_with_drop_policy_is_refused(connection: Connection, admin: Administration, name: str, target: str) -> None:
    """Artemis would count the dropped messages as moved."""
    control = ArtemisControl(connection._core.transport.present.context)  # type: ignore[attr-defined]
    control.call(BROKER, "addAddressSettings", target, json.dumps({"maxSizeMessages": 1, "addressFullMessagePolicy": "DROP"}))
    send(connection, name, 3)
    admin.pause_consumption(name)
    with pytest.raises(IllegalStateError, match="addressFullMessagePolicy"):
        admin.move(name, target)
    assert admin.statistics(name).messages_current == 3


def test_drain_skips_messages_held_by_consumers(connection: Connection, admin: Administration, name: str) -> None:
    ids = send(connection, name, 4)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    message = session.create_consumer(name, prefetch=0).receive(TIMEOUT)
    assert message is not None
    admin.pause_consumption(name)
    result = admin.drain(name)
    assert (result.done, result.refused) == (tuple(ids[1:]), ((ids[0], "receive"),))
    message.acknowledge()
    wait_until(lambda: admin.statistics(name).messages_pending == 0)
    assert admin.messages(name) == []


@pytest.mark.rule("IF-7")
def test_move_with_active_consumers_loses_and_duplicates_nothing(
    connection: Connection, admin: Administration, name: str, target: str, artemis_url: str
) -> None:
    """The queue is paused, moved and resumed while two consumers run. Each message is either consumed or moved, once."""
    consumed: list[str | None] = []
    stop = threading.Event()

    def work() -> None:
        with jmsclient.connect(artemis_url) as own_connection:
            consumer = own_connection.create_session().create_consumer(name)
            while (message := consumer.receive(0.2)) is not None or not stop.is_set():
                if message is not None:
                    consumed.append(message.message_id)

    sent = connection.create_session().create_producer(name).send_many([str(n) for n in range(2000)])
    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(consumed) > 50)
    admin.pause_consumption(name)
    admin.move(name, target)
    admin.resume_consumption(name)
    wait_until(lambda: admin.statistics(name).messages_current == 0)
    stop.set()
    for thread in threads:
        thread.join(TIMEOUT * 2)
    moved = [entry.message_id for entry in admin.messages(target)]
    assert sorted(map(str, [*consumed, *moved])) == sorted(sent)


# -- message holders ---------------------------------------------------------------------------------------------------


def test_holder_reports_host_and_pid_and_can_be_recovered(
    connection: Connection, admin: Administration, name: str, artemis_url: str
) -> None:
    """Recovery releases the holder's messages without raising their delivery count, and its connection stays open."""
    ids = send(connection, name, 3)
    with jmsclient.connect(f"{artemis_url}?reconnect=no") as hung:
        session = hung.create_session(AcknowledgeMode.CLIENT)
        stuck = session.create_consumer(name)
        assert stuck.receive(TIMEOUT) is not None
        wait_until(lambda: sum(entry.messages for entry in admin.holders(name)) == 3)
        (holder,) = admin.holders(name)
        assert holder.destination == f"queue:///{name}"
        assert (holder.host, holder.process) == (socket.gethostname(), os.getpid())
        assert holder.since is not None
        assert abs(holder.since - time.time()) < 60
        assert (holder.outcomes, holder.ends) == (("release",), "consumer")
        with pytest.raises(InvalidDestinationError, match=f"specify {holder.owner}"):
            admin.recover_stuck(ids[0], "release")
        with pytest.raises(UnsupportedFeatureError, match="outcome='release'"):
            admin.recover_stuck(holder.owner)
        assert admin.recover_stuck(holder.owner, "release") == 3
        assert not stuck.closed
        consumer = connection.create_session().create_consumer(name)
        received = [consumer.receive(TIMEOUT) for _ in ids]
        assert [(entry.message_id, entry.delivery_count) for entry in received if entry is not None] == [
            (entry, 1) for entry in ids
        ]


def test_recover_stuck_rejects_unknown_owner(admin: Administration) -> None:
    with pytest.raises(InvalidDestinationError, match="'consumer-999999999' matches no held message"):
        admin.recover_stuck("consumer-999999999", "release")


# -- creating and deleting destinations --------------------------------------------------------------------------------


@pytest.mark.rule("IF-13")
def test_create_queue_applies_settings_to_existing_queue(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(name, redelivery_limit=1, error_destination=f"dead.{name}", consumption_paused_at_startup=True)
    assert admin.statistics(name).consumption_paused
    admin.resume_consumption(name)
    (sent,) = send(connection, name, 1)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer(name)
    for _ in range(2):
        assert consumer.receive(TIMEOUT) is not None
        session.recover()
    wait_until(lambda: admin.statistics(f"dead.{name}").messages_current)
    assert [entry.message_id for entry in admin.messages(f"dead.{name}")] == [sent]


def test_create_queue_keeps_omitted_settings(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(name, messages_maximum=2)
    admin.create_queue(name, redelivery_limit=3)
    control = ArtemisControl(connection._core.transport.present.context)  # type: ignore[attr-defined]
    settings = control.call_json(BROKER, "getAddressSettingsAsJSON", name)
    assert (settings["maxSizeMessages"], settings["addressFullMessagePolicy"], settings["maxDeliveryAttempts"]) == (2, "FAIL", 4)


@pytest.mark.rule("IF-35")
def test_topic_move_covers_every_subscription(connection: Connection, admin: Administration, name: str, target: str) -> None:
    topic = f"topic:///news.{name}"
    session = connection.create_session()
    for subscription in ("a", "b"):
        session.create_shared_durable_consumer(topic, f"{subscription}.{name}").close()
    producer = session.create_producer(topic)
    sent = [producer.send(str(n), properties={"n": n}) for n in range(3)]
    admin.pause_consumption(topic)
    with session.create_shared_durable_consumer(topic, f"a.{name}") as consumer:
        assert consumer.receive(0.3) is None
    assert sorted(map(str, admin.move(topic, target, "n > 0").done)) == sorted(sent[1:] * 2)
    assert [entry.message_id for entry in admin.messages(topic)] == [sent[0]] * 2
    assert admin.statistics(target).messages_current == 4
    admin.resume_consumption(topic)


def test_unsupported_queue_setting_is_named_in_the_error(admin: Administration, name: str) -> None:
    with pytest.raises(UnsupportedFeatureError, match="unit_of_order"):
        admin.create_queue(f"not.{name}", unit_of_order="customer")
    with pytest.raises(InvalidDestinationError, match=f"not.{name}"):
        admin.statistics(f"not.{name}")


def test_destination_with_consumers_is_not_deleted(connection: Connection, admin: Administration, name: str) -> None:
    with connection.create_session().create_consumer(name), pytest.raises(IllegalStateError, match="consumers"):
        admin.delete_destination(name)
    wait_until(lambda: admin.statistics(name).consumers_current == 0)
    admin.delete_destination(name)
    assert f"queue:///{name}" not in [destination.address for destination in admin.destinations()]


# -- refusals ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("call", "error", "reason"),
    [
        (lambda admin: admin.reset_statistics("DLQ"), UnsupportedFeatureError, "Artemis keeps no high-water marks"),
        (lambda admin: admin.pause_production("DLQ"), UnsupportedFeatureError, "use pause_consumption"),
        (lambda admin: admin.resume_insertion("DLQ"), UnsupportedFeatureError, "use pause_consumption"),
        (lambda admin: admin.pause_consumption(), UnsupportedFeatureError, "one existing destination at a time"),
        (lambda admin: admin.create_quota("q"), UnsupportedFeatureError, "messages_maximum"),
        (lambda admin: admin.statistics("absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.messages("topic:///absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.move("DLQ", "absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.move("DLQ", "DLQ"), ConfigurationError, "must differ from its source"),
        (lambda admin: admin.messages("DLQ", "n ="), InvalidSelectorError, "column"),
        (lambda admin: admin.messages("DLQ", state="asleep"), ConfigurationError, "visible"),
        (lambda admin: admin.delete("DLQ"), ConfigurationError, "drain"),
        (lambda admin: admin.delete("DLQ", message_ids="ID:x"), ConfigurationError, "list of message ids"),
        (lambda admin: admin.recover_stuck("consumer-1", "wrong"), ConfigurationError, "dead_letter"),
    ],
)
def test_invalid_administration_call_raises_with_reason(
    admin: Administration, call: Callable[[Administration], object], error: type[JmsClientError], reason: str
) -> None:
    with pytest.raises(error, match=reason):
        call(admin)


@pytest.mark.parametrize("user", [CLERK, VISITOR])
def test_unauthorized_administration_names_permission_and_keeps_connection_usable(artemis: Any, user: str) -> None:
    with jmsclient.connect(artemis.url, username=user) as restricted:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match="`manage` and `send` on activemq"):
                restricted.administration.destinations()
        queue = Queue(f"live.{secrets.token_hex(6)}")
        session = restricted.create_session()
        session.create_producer(queue).send("x")
        assert session.create_consumer(queue).receive(TIMEOUT) is not None


def test_connection_loss_fails_all_concurrent_requests(connection: Connection, name: str) -> None:
    """No thread keeps waiting for a response after the connection is lost."""
    admin = connection.administration
    failures: list[Exception] = []
    started = threading.Barrier(5)

    def poll() -> None:
        assert admin.statistics(name).messages_current == 0
        started.wait(TIMEOUT)
        try:
            while True:
                admin.statistics(name)
        except JmsClientError as error:
            failures.append(error)

    threads = [threading.Thread(target=poll) for _ in range(4)]
    for thread in threads:
        thread.start()
    started.wait(TIMEOUT)
    cut(connection._core.transport.present)  # type: ignore[attr-defined]
    for thread in threads:
        thread.join(TIMEOUT)
    assert [type(failure) for failure in failures] == [ConnectionLostError] * 4
    wait_until(lambda: connection._core.transport.present)  # type: ignore[attr-defined]
    assert connection.administration.statistics(name).messages_current == 0
