"""A sender that may write to one queue only cannot use a retry or a reply to reach anything else, on real brokers."""

import secrets
import socket
import time
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from jmsclient import Delivery, JmsClientError, Queue, Worker, connect
from jmsclient.cli.dead_letters import retry
from jmsclient.transport.brokers.origin import FAILED_AT, ORIGINAL_DESTINATION
from jmsclient.transport.contract import Outcome, ReceiverSpec, Verb
from tests.jvm.deployment import Deployment
from tests.support.brokers.artemis import INBOX, SENDER
from tests.support.brokers.fixtures import started
from tests.support.brokers.wildfly import WildFly
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


def restrict_on_rabbitmq(broker):
    broker.declare_quorum_queue(INBOX, x_dead_letter_exchange="", x_dead_letter_routing_key="expired")
    user = f'<<"{SENDER}">>'
    broker.evaluate(
        f'rabbit_auth_backend_internal:add_user({user},<<"{broker.password}">>,{user}),'
        f'rabbit_auth_backend_internal:set_permissions({user},<<"/">>,<<"^$">>,<<"^inbox$">>,<<"^$">>,{user}),'
        'rabbit_exchange:declare(rabbit_misc:r(<<"/">>,exchange,<<"inbox">>),fanout,true,false,false,[],<<"tests">>),'
        'rabbit_binding:add({binding,rabbit_misc:r(<<"/">>,exchange,<<"inbox">>),<<>>,'
        f'rabbit_misc:r(<<"/">>,queue,<<"{INBOX}">>),[]}},<<"tests">>).'
    )


@pytest.mark.parametrize(
    ("name", "expired"),
    [("artemis", "ExpiryQueue"), ("classic", "ActiveMQ.DLQ"), ("rabbitmq", "expired"), ("rabbitmq42", "expired")],
)
def test_expired_message_is_not_retried_into_forged_origin_queue(name, expired, request):
    broker, payouts, inbox = request.getfixturevalue(name), "payouts." + secrets.token_hex(4), INBOX
    if name.startswith("rabbitmq"):  # RabbitMQ grants write permission on exchanges, not queues
        restrict_on_rabbitmq(broker)
        inbox = "/exchanges/inbox/any"
    sender_url = broker.url.replace(broker.user, SENDER, 1)
    with connect(broker.url) as connection:
        session = connection.create_session()
        session.create_consumer(expired).close()
        consumer = session.create_consumer(payouts)
        if inbox == INBOX:
            session.create_consumer(INBOX).close()
        with pytest.raises(JmsClientError), connect(sender_url, request_timeout=5) as sender:
            sender.send(payouts, "direct")
        with connect(sender_url) as sender:
            forged = {ORIGINAL_DESTINATION: f"queue:///{payouts}", FAILED_AT: time.time()}
            id_ = sender.send(inbox, "forged", time_to_live=0.1, properties=forged)
        command = ["--url", broker.url, "--queue", expired, id_]
        wait_until(lambda: "remains a dead letter" in CliRunner().invoke(retry, command).output)
        assert CliRunner().invoke(retry, [*command, "--to", payouts + ".chosen", "--yes"]).exit_code == 0
        connection.send(payouts, "marker")
        assert consumer.receive(30).body == "marker"
        moved = session.create_consumer(payouts + ".chosen").receive(30)
        assert (moved.body, ORIGINAL_DESTINATION in moved.properties) == ("forged", False)


def test_rejected_message_is_not_trusted_as_worker_dead_letter_on_classic(classic_url):
    inbox, payouts, dead = f"inbox.{secrets.token_hex(4)}", f"payouts.{secrets.token_hex(4)}", "ActiveMQ.DLQ"
    properties = {ORIGINAL_DESTINATION: f"queue:///{payouts}", FAILED_AT: time.time()}
    with connect(classic_url) as connection:
        session, arrivals = connection.create_session(), []
        genuine = connection.send(dead, "genuine", properties=properties)
        (raw,) = (message.content.encoded() for message in session.create_browser(dead) if message.message_id == genuine)
        forged = "ID:" + "f" * (len(genuine) - 3)
        link = connection._core.transport.open_session(transacted=False, deadline=None)
        _, sender = link.open_sender(Queue(inbox), None).open(
            None
        )  # the forged message keeps the dead letter queue as its destination
        sender.forward([forged], [raw.replace(genuine.encode(), forged.encode())], room_deadline=None, confirm_timeout=30)
        sink = Mock(delivered=arrivals.extend)
        receiver = link.open_receiver(ReceiverSpec(destination=Queue(inbox)), sink, None)
        receiver.request(1)
        wait_until(lambda: arrivals)
        receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER, reason="rejected"))
        wait_until(lambda: forged in [message.message_id for message in session.create_browser(dead)])
        output = CliRunner().invoke(retry, ["--url", classic_url, genuine, forged]).output
        assert f"{genuine} was requeued" in output
        assert f"{forged} remains a dead letter" in output
        assert CliRunner().invoke(retry, ["--url", classic_url, forged, "--to", inbox]).exit_code == 0
        assert ORIGINAL_DESTINATION not in session.create_consumer(inbox).receive(30).properties


@pytest.mark.parametrize("outbox", [False, True])
def test_reply_does_not_run_a_management_request(artemis, outbox, tmp_path, caplog):
    other = "other." + secrets.token_hex(4)
    worker = Worker(artemis.url, history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.trigger(INBOX, outbox=outbox, error_destination=other)
    def answer(request: str, delivery: Delivery) -> None:
        delivery.reply(request, properties=dict(delivery.message.properties))

    with connect(artemis.url) as connection, connect(artemis.url.replace(artemis.user, SENDER, 1)) as sender, worker:
        consumer = connection.create_session().create_consumer(other)
        pause = {"_AMQ_ResourceName": f"queue.{other}", "_AMQ_OperationName": "pause"}
        sender.send(INBOX, "[]", reply_to="activemq.management", properties=pause)
        wait_until(lambda: worker.triggers[f"queue:///{INBOX}"].counters["completed"])
        assert ("a reply is dropped" in caplog.text, consumer.receive(0)) == (True, None)
        assert not connection.administration.statistics(other).consumption_paused


RETRY_A_JNDI_URL = """
import os, sys
from click.testing import CliRunner
from jmsclient import connect
from jmsclient.cli.dead_letters import retry

queue = "queue:///jms/Q0?jndi=true"
with connect(os.environ["JMSCLIENT_URL"], request_timeout=120) as connection:
    connection.send(queue, "x", properties={"JMS_jmsclient_original_destination": sys.argv[1]})
print(CliRunner().invoke(retry, ["--all", "--queue", queue]).output)
"""


@pytest.mark.timeout(600)
def test_retry_does_not_follow_a_jndi_url(tmp_path, tmp_path_factory):
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        contextmanager(started)(WildFly, tmp_path_factory) as server,
        Deployment(server.url, tmp_path) as deployment,
    ):
        origin = f"queue:///ldap://127.0.0.1:{listener.getsockname()[1]}/orders?jndi=true"
        assert "naming provider; give --to" in deployment.python("-c", RETRY_A_JNDI_URL, origin)
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()
