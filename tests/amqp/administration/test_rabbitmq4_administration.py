"""Tests `connection.administration` on RabbitMQ 4: queue statistics, and moves from the head of a queue (IF-35)."""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Byte, Connection, Queue
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError, JmsClientError, UnsupportedFeatureError
from jmsclient.transport.administration import Administration
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


@pytest.fixture
def connection(rabbitmq4_url: str) -> Iterator[Connection]:
    with jmsclient.connect(rabbitmq4_url) as connection:
        yield connection


@pytest.fixture
def admin(connection: Connection) -> Administration:
    return connection.administration


@pytest.fixture
def name(admin: Administration) -> str:
    """The name of a new queue for this test."""
    queue_name = f"live/{secrets.token_hex(6)} ü"
    admin.create_queue(queue_name)
    return queue_name


@pytest.fixture
def target(admin: Administration) -> str:
    queue_name = f"aside.{secrets.token_hex(6)}"
    admin.create_queue(queue_name)
    return queue_name


def send(connection: Connection, queue: str, count: int, **options: Any) -> list[str]:
    producer = connection.create_session().create_producer(Queue(queue))
    return [producer.send(f"body {n}", **options) for n in range(count)]


def take(connection: Connection, queue: str, count: int) -> list[jmsclient.Message]:
    consumer = connection.create_session().create_consumer(Queue(queue))
    received = [consumer.receive(TIMEOUT) for _ in range(count)]
    return [message for message in received if message is not None]


def test_statistics_report_ready_messages_and_consumers(connection: Connection, admin: Administration, name: str) -> None:
    """A statistic that the broker does not report is None."""
    send(connection, name, 3)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer(Queue(name), prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    wait_until(lambda: admin.statistics(Queue(name)).messages_current == 2)
    statistics = admin.statistics(Queue(name))
    assert (statistics.messages_current, statistics.consumers_current, statistics.messages_pending, statistics.bytes_current) == (
        2,
        1,
        None,
        None,
    )


@pytest.mark.rule("IF-35")
def test_move_preserves_content_and_order(connection: Connection, admin: Administration, name: str, target: str) -> None:
    """A message that a consumer holds stays in the source queue."""
    sent = send(connection, name, 250, properties={"small": Byte(7), "text": "ü"}, persistent=False, priority=7, type="order")
    holding = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = holding.create_consumer(Queue(name), prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    wait_until(lambda: admin.statistics(Queue(name)).messages_current == 249)
    result = admin.move(Queue(name), target)
    assert (result.done, result.refused) == (tuple(sent[1:]), ())
    moved = take(connection, target, 249)
    assert [message.message_id for message in moved] == sent[1:]
    assert {type(message.get_property("small", Byte)) for message in moved[:1]} == {Byte}
    first = moved[0]
    assert (first.text, first.persistent, first.priority, first.type, first.delivery_count) == ("body 1", False, 7, "order", 1)
    holding.recover()
    again = consumer.receive(TIMEOUT)
    assert again is not None
    assert again.message_id == sent[0]


def test_requeued_dead_letter_can_be_dead_lettered_again(connection: Connection, admin: Administration, name: str) -> None:
    """The move strips the dead letter annotations, because the broker would otherwise detect a dead letter cycle."""
    admin.create_queue(retried := f"retried.{secrets.token_hex(6)}", redelivery_limit=0, error_destination=f"dead.{retried}")
    (sent,) = send(connection, retried, 1)
    for _ in range(2):
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(retried)
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert (message.message_id, message.delivery_count) == (sent, 1)
        session.recover()
        wait_until(lambda: admin.statistics(f"dead.{retried}").messages_current)
        session.close()
        assert admin.move(f"dead.{retried}", retried).done == (sent,)


@pytest.mark.rule("IF-35")
def test_move_to_full_target_leaves_excess_in_source(connection: Connection, admin: Administration, name: str) -> None:
    """The target accepts a few messages above its limit, because the broker enforces the limit with a delay."""
    admin.create_queue(full := f"full.{secrets.token_hex(6)}", messages_maximum=2)
    sent = connection.create_session().create_producer(Queue(name)).send_many([str(n) for n in range(400)])
    result = admin.move(Queue(name), full)
    assert 0 < len(result.done) < 400
    assert result.done == tuple(sent[: len(result.done)])
    named = [entry for entry, _ in result.refused if entry is not None]
    assert named == sent[len(result.done) :][: len(named)]
    remaining = take(connection, name, 400 - len(result.done))
    assert {entry.message_id for entry in remaining} == {*sent} - {*result.done}


@pytest.mark.rule("IF-7")
def test_move_with_active_consumers_loses_and_duplicates_nothing(
    connection: Connection, admin: Administration, name: str, target: str, rabbitmq4_url: str
) -> None:
    consumed: list[str | None] = []
    stop = threading.Event()

    def work() -> None:
        with jmsclient.connect(rabbitmq4_url) as own_connection:
            consumer = own_connection.create_session().create_consumer(Queue(name), prefetch=20)
            while (message := consumer.receive(0.2)) is not None or not stop.is_set():
                if message is not None:
                    consumed.append(message.message_id)
                time.sleep(0.001)

    sent = connection.create_session().create_producer(Queue(name)).send_many([str(n) for n in range(1000)])
    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(consumed) > 50)
    result = admin.move(Queue(name), target)
    wait_until(lambda: admin.statistics(Queue(name)).messages_current == 0)
    stop.set()
    for thread in threads:
        thread.join(TIMEOUT * 2)
    assert sorted(map(str, [*consumed, *result.done])) == sorted(sent)
    assert len(take(connection, target, len(result.done))) == len(result.done)


def test_drain_skips_messages_held_by_consumers(connection: Connection, admin: Administration, name: str) -> None:
    send(connection, name, 4)
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer(Queue(name), prefetch=0)
    assert consumer.receive(TIMEOUT) is not None
    wait_until(lambda: admin.statistics(Queue(name)).messages_current == 3)
    result = admin.drain(Queue(name))
    assert (result.done, result.unnamed) == ((), 3)
    session.recover()
    assert consumer.receive(TIMEOUT) is not None


def test_changing_a_queue_or_deleting_a_queue_in_use_is_refused(connection: Connection, admin: Administration, name: str) -> None:
    admin.create_queue(name)
    with pytest.raises(IllegalStateError, match="cannot change"):
        admin.create_queue(name, messages_maximum=7)
    with connection.create_session().create_consumer(Queue(name)), pytest.raises(IllegalStateError, match="consumers"):
        admin.delete_destination(Queue(name))
    wait_until(lambda: admin.statistics(Queue(name)).consumers_current == 0)
    admin.delete_destination(Queue(name))
    with pytest.raises(InvalidDestinationError, match="there is no queue"):
        admin.statistics(Queue(name))


@pytest.mark.parametrize(
    ("call", "error", "reason"),
    [
        (lambda admin: admin.destinations(), UnsupportedFeatureError, "rabbitmqctl list_queues"),
        (lambda admin: admin.messages("DLQ"), UnsupportedFeatureError, "cannot list messages"),
        (lambda admin: admin.holders(), UnsupportedFeatureError, "management plugin"),
        (lambda admin: admin.recover_stuck("x"), UnsupportedFeatureError, "management plugin"),
        (lambda admin: admin.pause_consumption("DLQ"), UnsupportedFeatureError, "does not support pausing"),
        (lambda admin: admin.reset_statistics("DLQ"), UnsupportedFeatureError, "high-water"),
        (lambda admin: admin.delete("DLQ", "n = 1"), UnsupportedFeatureError, "drain"),
        (lambda admin: admin.move("DLQ", "q", "n = 1"), UnsupportedFeatureError, "only from the head"),
        (lambda admin: admin.move("DLQ", "q", message_ids=["ID:x"]), UnsupportedFeatureError, "only from the head"),
        (lambda admin: admin.create_queue("q", redelivery_delay=1.0), UnsupportedFeatureError, "redelivery_delay"),
        (lambda admin: admin.create_topic("t", redelivery_limit=1), UnsupportedFeatureError, "redelivery_limit"),
        (lambda admin: admin.statistics("topic:///t"), UnsupportedFeatureError, "stores no messages"),
        (lambda admin: admin.statistics("absent.none"), InvalidDestinationError, "absent.none"),
        (lambda admin: admin.delete_destination("absent.none"), InvalidDestinationError, "absent.none"),
    ],
)
def test_invalid_administration_call_raises_with_reason(
    admin: Administration, call: Callable[[Administration], object], error: type[JmsClientError], reason: str
) -> None:
    with pytest.raises(error, match=reason):
        call(admin)


def test_unauthorized_administration_raises_and_keeps_connection_usable(rabbitmq4: Any, admin: Administration, target: str) -> None:
    """The broker ends only the AMQP session of the management request."""
    for expression in (
        'rabbit_auth_backend_internal:add_user(<<"clerk">>,<<"secret">>,<<"tests">>)',
        'rabbit_auth_backend_internal:set_permissions(<<"clerk">>,<<"/">>,<<"^$">>,<<".*">>,<<"^may.*">>,<<"tests">>)',
    ):
        rabbitmq4.evaluate(f"{expression}.")
    admin.create_queue("may")
    with jmsclient.connect(rabbitmq4.url, username="clerk", password="secret") as restricted:
        assert restricted.administration.statistics(target).messages_current == 0
        for forbidden in (
            lambda: restricted.administration.drain(target),
            lambda: restricted.administration.move(target, "may"),
            lambda: restricted.administration.delete_destination(target),
            lambda: restricted.administration.create_queue("may.not.be"),
        ):
            with pytest.raises(ConfigurationError, match="user's permissions"):
                forbidden()
        session = restricted.create_session()
        session.create_producer("may").send("x")
        assert session.create_consumer("may").receive(TIMEOUT) is not None
