"""Tests the redeliveries that RabbitMQ 4.3 does not count. On 4.2, which imitates it here, a released message looks the same."""

import secrets

import pytest

from jmsclient import connect
from jmsclient.destination import Queue
from jmsclient.transport.contract import RELEASE, ReceiverSpec
from jmsclient_amqp.links.rabbitmq import quorum_receiver
from jmsclient_amqp.products import profiles
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("IF-11")]


class Arrivals(list):
    delivered = list.extend

    def recall(self):
        pass


@pytest.mark.parametrize(
    ("version", "returned_by", "counts"),
    [
        ("4.2.5", "another process", [1, 1, 1]),
        ("4.3.0", "another process", [1, 2, 2]),
        ("4.3.0", "this process", [1, 1, 1]),
        ("4.3.0", "a timeout in the buffer", [1, 1, 1]),
        ("4.3.0", "a timeout in a handler", [1, 2, 2]),
    ],
)
def test_uncounted_redelivery_is_no_first_delivery_unless_this_process_released_it(
    rabbitmq42_url, monkeypatch, version, returned_by, counts
):
    for_version, queue, arrivals = profiles._for_version, Queue("q" + secrets.token_hex(4)), Arrivals()
    monkeypatch.setattr(profiles, "_for_version", lambda product, _: for_version(product, version))
    with connect(rabbitmq42_url) as connection:
        connection.send(queue, "order")
        session = connection._core.transport.present.open_session(transacted=False, deadline=None)
        receiver = session.open_receiver(ReceiverSpec(destination=queue), arrivals, None)

        def receive():
            count = len(arrivals)
            receiver.request(1)
            wait_until(lambda: len(arrivals) > count)
            return arrivals[-1]

        first = receive()
        if "timeout" in returned_by:
            first.handed_over = "handler" in returned_by
            receiver._post(receiver._on_released_by_broker, range(first.tag, first.tag + 1))
        else:
            receiver.settle([first], RELEASE)
        session.flush(None)
        if returned_by == "another process":
            monkeypatch.setattr(quorum_receiver, "_released", quorum_receiver.ReleasedMessages())
        receiver.settle([receive()], RELEASE)
        receive()
    assert [arrival.delivery_count for arrival in arrivals] == counts
