"""Produces and counts dead letters on real brokers."""

from jmsclient import Worker, connect


def receive_all(url, queue):
    with connect(url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        first = consumer.receive(10)
        return [message.body for message in (first, *iter(lambda: consumer.receive(0.2), None)) if message is not None]


def failing_worker(url, source, history=None, **settings):
    worker = Worker(url, history=history)

    @worker.trigger(source, name="book", **settings)
    def book(body: str) -> None:
        raise KeyError("price")

    return worker


def count(worker, counter):
    return worker.triggers["book"].counters[counter]
