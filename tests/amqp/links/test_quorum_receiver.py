"""Tests how receivers read RabbitMQ's redeliveries, and recover from its consumer timeout, on an imitation."""

import pytest

from jmsclient.transport.contract import ACCEPT
from jmsclient.trigger.policies.dead_letter_loops import DeadLetterLoop
from tests.support.amqp.rabbitmq_peer import RabbitMQPeer
from tests.support.amqp.transport import QUEUE, wait_for

pytestmark = pytest.mark.rule("IF-11")
versions = pytest.mark.parametrize("version", ["4.2.5", "4.3.6"])


@pytest.fixture
def receive(connect):
    def receive(version, queue_type, **delivery):
        with RabbitMQPeer(version, queue_type) as broker:
            receiver, sink = connect(broker.url).receive()
            receiver.request(1)
            broker.deliver(**delivery)
            return wait_for(sink, 1)[0]

    return receive


@versions
@pytest.mark.parametrize("delayed", [False, True])
@pytest.mark.parametrize("released", [False, True])
def test_quorum_queue_tells_a_return_from_a_delay(receive, version, delayed, released):
    arrival = receive(version, "quorum", delayed=delayed, released=released)
    assert arrival.receiver.was_returned(arrival) is released
    assert arrival.delivery_count == (2 if released and version == "4.3.6" else 1)
    assert not DeadLetterLoop(arrival, "book", QUEUE).may_be_first_delivery  # a copy would hide that it may have run


def test_publishers_delivery_count_header_is_no_return_on_4_3(receive):
    assert receive("4.3.6", "quorum", delayed=True, headers={"x-delivery-count": 3}).delivery_count == 1


@versions
@pytest.mark.parametrize("headers", [{}, {"x-acquired-count": 1, "x-delivery-count": 1}])
def test_delayed_message_of_a_classic_queue_may_be_a_first_delivery(receive, version, headers):
    arrival = receive(version, "classic", delayed=True, headers=headers)
    assert arrival.receiver.was_returned(arrival) is None
    assert DeadLetterLoop(arrival, "book", QUEUE).may_be_first_delivery


@pytest.mark.parametrize("state", ["buffered", "running", "just accepted"])
def test_queue_resumes_after_a_consumer_timeout_with_unchanged_credit(connect, state):
    with RabbitMQPeer("4.3.6") as broker:
        receiver, sink = connect(broker.url).receive()
        receiver.request(5)
        number = broker.deliver()
        (arrival,) = wait_for(sink, 1)
        arrival.handed_over = state != "buffered"
        if state == "just accepted":
            receiver.settle([arrival], ACCEPT)
        broker.time_out(number)
        assert broker.consumer.credit == 4
