"""Publishes to and inspects RabbitMQ through AMQP 0-9-1."""

from contextlib import contextmanager

from jmsclient import connect
from tests.support.amqp.faults import cut
from tests.support.waiting import wait_until


@contextmanager
def channel_to(url):
    import pika

    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def broker_version(url):
    with connect(url) as connection:
        return connection._core.transport.peer.version


def publish(channel, exchange, key, *bodies):
    import pika

    for body in bodies:
        channel.basic_publish(exchange, key, body, pika.BasicProperties("text/plain", message_id=body, delivery_mode=2))


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def texts(emitted, event):
    return [entry.text for entry in emitted if entry.name == event]


def reconnect(transport):
    before = transport.present
    cut(before)
    wait_until(lambda: transport.present not in (before, None))
