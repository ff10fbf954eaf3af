"""An OpenWire client reaches the temporary reply address that an AMQP worker has stored in a shared outbox."""

import pytest

import jmsclient
from jmsclient.transport.brokers.replies import reply_destination
from tests.jvm.deployment import Deployment
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ClassicWithAmqp
from tests.support.brokers.launching import Broker

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


@pytest.fixture
def broker(tmp_path_factory):
    yield from started(ClassicWithAmqp, tmp_path_factory)


def test_stored_reply_address_leads_to_the_temporary_queue_or_topic(broker, tmp_path):
    amqp_url = Broker.url.fget(broker)
    with jmsclient.connect(amqp_url) as connection:
        session = connection.create_session()
        requests = session.create_consumer("requests")
        requesters, routes = [], []
        for temporary in (session.create_temporary_queue(), session.create_temporary_topic()):
            requesters.append(session.create_consumer(temporary))
            connection.send("requests", "question", reply_to=temporary)
            routes.append(reply_destination(requests.receive(10).reply_to, connection.capabilities).route)

        Deployment(broker.url, tmp_path).script(f"for route in {routes!r}: connection.send(route, 'answer')\nconnection.close()")

        replies = [requester.receive(10) for requester in requesters]
        assert [reply and reply.body for reply in replies] == ["answer", "answer"]
