"""Tests behavior that is specific to RabbitMQ 4, which creates no queues on demand, so the client declares them (TR-45)."""

from __future__ import annotations

import asyncio
import secrets
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection, Worker, aio, events
from jmsclient.cli.main import main
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import (
    ConfigurationError,
    InvalidDestinationError,
    ResourceAllocationError,
    UnsupportedFeatureError,
)
from jmsclient.operations.dead_letters import peek_messages
from jmsclient_amqp.links.rabbitmq.link_pair import LinkPair, RefusedError
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


@pytest.fixture
def connection(rabbitmq4_url: str) -> Iterator[Connection]:
    with jmsclient.connect(rabbitmq4_url) as connection:
        yield connection


@pytest.fixture
def name() -> str:
    return f"live/{secrets.token_hex(6)} ü"


def link_pair_of(connection: Connection) -> LinkPair:
    """Return a new management link pair on the same connection."""
    return LinkPair(connection._core.transport.present.context)  # type: ignore[attr-defined]


def management_request(pair: LinkPair, method: str, path: str, body: Any = None) -> Any:
    return pair.call(method, path, body, SYSTEM_CLOCK.deadline(TIMEOUT))


def path(name: str) -> str:
    return "/queues/" + name.replace("/", "%2F").replace(" ", "%20").replace("ü", "%C3%BC")


def receive(connection: Connection, queue: str) -> jmsclient.Message:
    with connection.create_session() as session:
        message = session.create_consumer(jmsclient.Queue(queue)).receive(TIMEOUT)
    assert message is not None
    return message


def test_repeated_connect_send_receive_always_delivers(rabbitmq4_url: str, name: str) -> None:
    """Most runs fail if the client reuses a channel number immediately or grants credit before the peer's attach."""
    for number in range(20):
        with jmsclient.connect(rabbitmq4_url) as connection:
            connection.create_session().create_producer(jmsclient.Queue(name)).send(str(number))
            assert receive(connection, name).text == str(number)


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_missing_queue_is_declared_with_dead_letter_routing(rabbitmq4_url: str, name: str, kind: str) -> None:
    with jmsclient.connect(f"{rabbitmq4_url}?declare={kind}") as connection:
        connection.create_session().create_producer(jmsclient.Queue(name)).send("a")
        declared, dead = (management_request(link_pair_of(connection), "GET", path(queue)).body for queue in (name, "DLQ"))
    assert (declared["type"], declared["durable"]) == (kind, True)
    assert (declared["arguments"]["x-dead-letter-exchange"], declared["arguments"]["x-dead-letter-routing-key"]) == ("", "DLQ")
    if kind == "quorum":
        assert declared["arguments"]["x-dead-letter-strategy"] == "at-least-once"
    assert "x-dead-letter-exchange" not in dead["arguments"]
    assert dead["type"] == "classic" or dead["arguments"]["x-delivery-limit"] == -1


def test_concurrent_declarations_of_missing_queue_all_succeed(rabbitmq4_url: str, name: str) -> None:
    """Workers that start together race like this. The broker may refuse a second declaration, or a queue without a leader."""
    together = threading.Barrier(4, timeout=TIMEOUT)

    def use_new_queues(sends: bool) -> None:
        with jmsclient.connect(rabbitmq4_url) as connection:
            for number in range(12):
                queue = jmsclient.Queue(f"{name} {number}")
                with connection.create_session() as session:
                    together.wait()
                    if sends:
                        session.create_producer(queue).send("a")
                    else:
                        session.create_consumer(queue)
            assert receive(connection, f"{name} {int(sends)}").text == "a"

    with ThreadPoolExecutor(4) as pool:
        uses = [pool.submit(use_new_queues, sends) for sends in (True, False, True, False)]
    assert [use.exception() for use in uses] == [None] * 4


def test_existing_queue_without_dead_letter_exchange_warns_once(connection: Connection, name: str) -> None:
    warnings: list[str] = []
    unsubscribe = events.subscribe(lambda event: warnings.append(event.text) if event.name == "drops_dead_letters" else None)
    arguments = {"x-queue-type": "quorum", "x-max-length": 5}
    management_request(link_pair_of(connection), "PUT", path(name), {"durable": True, "arguments": arguments})
    session = connection.create_session()
    for body in "ab":
        session.create_producer(jmsclient.Queue(name)).send(body)
    assert receive(connection, name).text == "a"
    unsubscribe()
    assert len(warnings) == 1
    assert "dead letter exchange" in warnings[0]


@pytest.mark.rule("OP-9")
def test_peek_is_refused_if_delivery_limit_could_delete_messages(connection: Connection, name: str) -> None:
    queue, arguments = jmsclient.Queue(name), {"x-queue-type": "quorum", "x-delivery-limit": 0}
    management_request(link_pair_of(connection), "PUT", path(name), {"durable": True, "arguments": arguments})
    assert list(peek_messages(connection, queue, 10)) == []
    connection.create_session().create_producer(queue).send("a")
    for _ in range(70):  # more than the session limit of a connection
        with pytest.raises(UnsupportedFeatureError, match="delivery limit"):
            list(peek_messages(connection, queue, 10))
    assert receive(connection, name).text == "a"


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize("action", [["retry", "--to", "elsewhere", "--yes"], ["drop", "--yes"]], ids=["retry", "drop"])
def test_dead_letter_action_does_not_delete_other_messages(
    connection: Connection, rabbitmq4_url: str, capsys: pytest.CaptureFixture[str], action: list[str]
) -> None:
    """Releasing a skipped message would exceed its delivery limit and delete it. The suggested move keeps both messages."""
    limited, safe = secrets.token_hex(6), secrets.token_hex(6)
    management_request(
        link_pair_of(connection),
        "PUT",
        path(limited),
        {"durable": True, "arguments": {"x-queue-type": "quorum", "x-delivery-limit": 0}},
    )
    connection.create_session().create_producer(limited).send_many(["a", "b"])
    connection.administration.create_queue(safe)
    assert main(["dead-letters", *action, "--all", "--limit", "1", "--queue", limited, "--url", rabbitmq4_url]) != 0
    assert "jmsclient destinations move" in capsys.readouterr().err
    assert main(["destinations", "move", limited, safe, "--url", rabbitmq4_url]) == 0
    assert {receive(connection, safe).text for _ in "ab"} == {"a", "b"}


@pytest.mark.rule("OP-9")
def test_peek_uses_only_one_delivery_attempt(connection: Connection, name: str) -> None:
    queue = jmsclient.Queue(name)
    connection.administration.create_queue(name, redelivery_limit=5)
    connection.create_session().create_producer(queue).send("a")
    for _ in range(5):
        list(peek_messages(connection, queue, 10))
    assert receive(connection, name).text == "a"


def test_only_quorum_queue_reports_exact_delivery_count(rabbitmq4_url: str, name: str) -> None:
    seen = {}
    for kind in ("quorum", "classic"):
        with jmsclient.connect(f"{rabbitmq4_url}?declare={kind}") as connection:
            session = connection.create_session(AcknowledgeMode.CLIENT)
            queue = jmsclient.Queue(f"{name}.{kind}")
            session.create_producer(queue).send("again")
            consumer = session.create_consumer(queue)
            seen[kind] = []
            for _ in range(3):
                message = consumer.receive(TIMEOUT)
                assert message is not None
                seen[kind].append((message.delivery_count, message.arrival.count_derived))
                session.recover()
    assert seen == {"quorum": [(1, False), (2, False), (3, False)], "classic": [(1, True), (2, True), (2, True)]}


def test_missing_queue_error_suggests_command_if_declaring_is_disabled(rabbitmq4_url: str, name: str) -> None:
    with jmsclient.connect(f"{rabbitmq4_url}?declare=no") as connection:
        session = connection.create_session()
        with pytest.raises(InvalidDestinationError, match="rabbitmqadmin declare queue"):
            session.create_consumer(jmsclient.Queue(name))
        with pytest.raises(InvalidDestinationError, match="rabbitmqadmin declare queue"):
            session.create_producer(jmsclient.Queue(name)).send("x")
        assert management_request(link_pair_of(connection), "GET", path(name)).status == 404


def test_unauthorized_declare_suggests_command(rabbitmq4: Any, name: str) -> None:
    """The JMS session stays usable, because the broker ends only the AMQP session of the management request."""
    for expression in (
        'rabbit_auth_backend_internal:add_user(<<"reader">>,<<"secret">>,<<"tests">>)',
        'rabbit_auth_backend_internal:set_permissions(<<"reader">>,<<"/">>,<<"^$">>,<<".*">>,<<"^may.*">>,<<"tests">>)',
    ):
        rabbitmq4.evaluate(f"{expression}.")
    with jmsclient.connect(rabbitmq4.url) as admin:
        for queue in ("may", "not"):
            admin.create_session().create_producer(queue).send(queue)
    with jmsclient.connect(rabbitmq4.url, username="reader", password="secret") as connection:
        session = connection.create_session()
        consumer = session.create_consumer("may")
        with pytest.raises(ConfigurationError, match="rabbitmqadmin declare queue"):
            session.create_producer(jmsclient.Queue(name)).send("x")
        with pytest.raises(ConfigurationError, match="user's permissions"):
            session.create_consumer("not")
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.text == "may"


def test_failed_management_request_does_not_affect_concurrent_requests(connection: Connection) -> None:
    pair = link_pair_of(connection)
    failures: list[Exception] = []

    def wrong() -> None:
        try:
            management_request(pair, "GET", "/nonsense")
        except RefusedError as error:
            failures.append(error)

    threads = [threading.Thread(target=wrong) for _ in range(3)]
    for thread in threads:
        thread.start()
    assert [management_request(pair, "GET", "/queues/no.such").status for _ in range(5)] == [404] * 5
    for thread in threads:
        thread.join(TIMEOUT)
    assert len(failures) == 3


def test_durable_subscription_is_kept_when_topic_changes(connection: Connection) -> None:
    name = secrets.token_hex(6)
    session = connection.create_session()
    session.create_shared_durable_consumer("topic:///news.a", name).close()
    producer = session.create_producer("topic:///news.a")
    producer.send("kept")
    with session.create_shared_durable_consumer("topic:///news.a", name) as consumer:
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.text == "kept"
    producer.send("waiting")
    with pytest.raises(ConfigurationError, match="would delete its waiting messages"):
        session.create_shared_durable_consumer("topic:///news.b", name)
    with session.create_shared_durable_consumer("topic:///news.a", name) as consumer:
        assert consumer.receive(TIMEOUT).text == "waiting"
    session.unsubscribe(name)
    with pytest.raises(InvalidDestinationError, match=name):
        session.unsubscribe(name)


def test_message_above_broker_size_limit_is_refused_locally(connection: Connection, name: str) -> None:
    """Sending the message would end the AMQP session and leave the other unconfirmed messages in doubt."""
    producer = connection.create_session().create_producer(jmsclient.Queue(name))
    with pytest.raises(ResourceAllocationError, match="16777216"):
        producer.send(b"x" * (16 << 20))
    producer.send("small")
    assert receive(connection, name).text == "small"


@pytest.mark.rule("TR-45")
def test_failed_message_goes_to_default_dead_letter_queue(rabbitmq4_url: str, name: str) -> None:
    """Only the URL is configured."""
    worker = Worker(rabbitmq4_url)

    @worker.trigger(jmsclient.Queue(name))
    def fail(body: str) -> None:
        raise ValueError(body)

    with jmsclient.connect(rabbitmq4_url) as connection, worker:
        connection.create_session().create_producer(jmsclient.Queue(name)).send(name)
        consumer = connection.create_session().create_consumer("DLQ")
        while (message := consumer.receive(TIMEOUT)) is not None and message.body != name:
            pass  # another test's dead letter
    assert message is not None
    assert message.properties["JMS_jmsclient_reason"] == "handler_failed"


@pytest.mark.rule("IF-43")
@pytest.mark.parametrize("forbidden", ["/exchanges/amq.direct/audit", "topic://secret"], ids=["link", "message"])
@pytest.mark.parametrize("through", ["connection", "session"])
def test_refused_send_fails_no_other_task(rabbitmq4: Any, connection: Connection, name: str, forbidden: str, through: str) -> None:
    username = secrets.token_hex(4)
    user = f'<<"{username}">>'
    for expression in (
        f'add_user({user},<<"secret">>,<<"tests">>)',
        f'set_permissions({user},<<"/">>,<<".*">>,<<"^amq.(default|topic)$">>,<<".*">>,<<"tests">>)',
        f'set_topic_permissions({user},<<"/">>,<<"amq.topic">>,<<"^public">>,<<".*">>,<<"tests">>)',
    )[: 3 if forbidden.startswith("topic") else 2]:
        rabbitmq4.evaluate(f"rabbit_auth_backend_internal:{expression}.")
    destinations = [name] * 10 + [forbidden] + [name] * 10

    async def send_all() -> None:
        async with aio.connect(rabbitmq4.url, username=username, password="secret") as writer:
            producer = await (await writer.create_session()).create_producer(None)
            send = writer.send if through == "connection" else lambda to, body: producer.send(body, destination=to)
            for _ in range(4):
                results = await asyncio.gather(*(send(to, "tea") for to in destinations), return_exceptions=True)
                assert [to for to, result in zip(destinations, results, strict=True) if not isinstance(result, str)] == [forbidden]

    asyncio.run(send_all())
    consumer = connection.create_session().create_consumer(name)
    assert all(consumer.receive(TIMEOUT) for _ in range(80))
    assert consumer.receive(0.1) is None
