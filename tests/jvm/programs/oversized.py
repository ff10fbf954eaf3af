"""Sends a message that is too large, between two small ones, on each route. The argument is the large part: body or property."""

import asyncio
import os
import queue
import sys

import pytest

from jmsclient import Delivery, Message, MessageTooLargeError, Worker, aio, connect, events

URL, QUEUE = os.environ["JVM_URL"], os.environ["QUEUE"]
FILLER = "x" * 2_000_000
LARGE = Message(FILLER) if sys.argv[1] == "body" else Message("large", properties={"filler": FILLER[:700_000]})
seen = queue.Queue()


def wait_for(event):
    while seen.get(timeout=30).name != event:
        pass


def take(name, count):
    with connection.create_session() as session:
        consumer = session.create_consumer(name)
        return sorted((consumer.receive(20) or Message("missing")).text for _ in range(count))


async def send_async():
    async with aio.connect(URL) as connection:
        await connection.send(QUEUE, LARGE)


def route(order: str, delivery: Delivery):
    delivery.send(f"{QUEUE}_out", LARGE if order == "large" else order)


with connect(URL) as connection:
    for send in (lambda: connection.send(QUEUE, LARGE), lambda: asyncio.run(send_async())):
        with pytest.raises(MessageTooLargeError):
            send()
    if not connection.capabilities.transactions:  # the SQS server also lacks the queues for the rest
        print("refused")
        sys.exit()
    with pytest.raises(MessageTooLargeError):  # nothing is sent, or the workers below would route "unsent"
        connection.create_session().create_producer(QUEUE).send_many(["unsent", LARGE, "unsent"])
    events.subscribe(seen.put)
    for settings in ({}, {"concurrency": 3}, {"transacted": True}, {"transacted": True, "concurrency": 3}, {"outbox": True}):
        worker = Worker(URL, history="sqlite:history.db")
        worker.trigger(QUEUE, name="route", error_destination=f"{QUEUE}_failed", lease=2, **settings)(route)
        for order in ("before", "large", "after"):
            connection.send(QUEUE, order)
        with worker:
            assert take(f"{QUEUE}_out", 2) == ["after", "before"], settings
            is_parked = not settings.keys() & {"outbox", "transacted"}
            if is_parked:
                wait_for("in_doubt")
            elif "outbox" in settings:
                wait_for("outbox_refused")
            else:
                assert take(f"{QUEUE}_failed", 1) == ["large"], settings
            assert worker.triggers["route"].counters["in_doubt"] == is_parked, settings
print("refused")
