"""Durable subscriptions on a RabbitMQ 4 virtual host that has no `DLQ` yet."""

import secrets

import pytest

from jmsclient import AcknowledgeMode, InvalidDestinationError, ResourceAllocationError, connect
from jmsclient.transport.contract import Outcome, Verb
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
TOPIC = "topic:///orders"


def empty_host(broker, may_configure=".*"):
    name = secrets.token_hex(4)
    rights = f'<<"{may_configure}">>,<<".*">>,<<".*">>'
    broker.evaluate(
        f'rabbit_vhost:add(<<"{name}">>,<<"tests">>),'
        f'rabbit_auth_backend_internal:set_permissions(<<"{broker.user}">>,<<"{name}">>,{rights},<<"tests">>).'
    )
    return f"{broker.url}/{name}"


@pytest.mark.parametrize(("kind", "exists"), [("quorum", False), ("classic", False), ("classic", True)])
def test_rejected_message_reaches_the_dead_letter_queue(rabbitmq4, kind, exists):
    url = empty_host(rabbitmq4)
    with connect(f"{url}?declare={kind}") as connection:
        session = connection.create_session(AcknowledgeMode.CLIENT)
        if exists:
            session.create_shared_durable_consumer(TOPIC, "billing").close()
            connection.administration.delete_destination("DLQ")
        consumer = session.create_shared_durable_consumer(TOPIC, "billing")
        connection.send(TOPIC, "1")
        arrival = consumer.receive(TIMEOUT).arrival
        arrival.receiver.settle([arrival], Outcome(verb=Verb.DEAD_LETTER))
    with connect(f"{url}?declare=no") as connection:
        assert connection.create_session().create_consumer("DLQ").receive(TIMEOUT).text == "1"


@pytest.mark.parametrize(("may_configure", "query"), [("^jmsclient", ""), (".*", "?declare=no")], ids=["no right", "declare=no"])
def test_subscriber_that_may_not_declare_the_dead_letter_queue_warns_once(rabbitmq4, caplog, may_configure, query):
    with connect(empty_host(rabbitmq4, may_configure) + query) as connection:
        for body in "12":
            with connection.create_session() as session:
                consumer = session.create_shared_durable_consumer(TOPIC, "billing")
                connection.send(TOPIC, body)
                assert consumer.receive(TIMEOUT).text == body
        with pytest.raises(InvalidDestinationError, match="there is no queue"):
            connection.administration.statistics("DLQ")
    assert caplog.text.count("rabbitmqadmin declare queue name=DLQ") == 1


def test_subscriber_that_starts_during_an_alarm_declares_the_dead_letter_queue_afterwards(rabbitmq42):
    with connect(empty_host(rabbitmq42)) as connection:
        connection.create_session().create_shared_durable_consumer(TOPIC, "billing").close()
        connection.administration.delete_destination("DLQ")

        def error_of_lookup():
            try:
                connection.administration.statistics("DLQ")
            except (InvalidDestinationError, ResourceAllocationError) as error:
                return error

        rabbitmq42.evaluate("rabbit_alarm:set_alarm({{resource_limit,memory,node()},[]}).")
        try:
            wait_until(lambda: isinstance(error_of_lookup(), ResourceAllocationError))
            connection.create_session().create_shared_durable_consumer(TOPIC, "billing")
        finally:
            rabbitmq42.evaluate("rabbit_alarm:clear_alarm({resource_limit,memory,node()}).")
        wait_until(lambda: error_of_lookup() is None)
