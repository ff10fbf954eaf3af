"""Without a durable history, a handler that gives different messages one `uuid`, or puts its message back, is only warned."""

import logging

import pytest

from jmsclient import Delivery, Message, Session, Worker, aio
from tests.support.recorded import named

LINES = [Message(article, properties={"uuid": "17"}) for article in ("tea", "milk")]


def warned(events):
    return [event for event in events if event.name == "uuid_repeated"]


def with_delivery(queue: str, delivery: Delivery):
    for line in LINES:
        delivery.send(queue, line)


async def with_async_delivery(queue: str, delivery: Delivery):
    with_delivery(queue, delivery)


def with_session(queue: str, session: Session):
    session.create_producer(queue).send_many(LINES)


async def with_async_session(queue: str, session: aio.Session):
    producer = await session.create_producer(queue)
    for line in LINES:
        await producer.send(line)


@pytest.mark.parametrize(
    ("split", "settings"),
    [
        (with_delivery, {}),
        (with_delivery, {"outbox": True}),
        (with_delivery, {"transacted": True, "concurrency": 2}),
        (with_async_delivery, {}),
        (with_session, {"transacted": True}),
        (with_async_session, {"transacted": True}),
    ],
)
@pytest.mark.slow_except(2)
def test_splitter_is_warned_once_per_destination(jms, events, split, settings):
    worker = Worker(history="memory:")
    worker.trigger("orders", **settings)(split)
    jms.run(worker)
    for queue in ("north", "north", "south"):
        jms.send("orders", queue)
        lines = [jms.receive(queue) for _ in LINES]
        assert [(line.text, line.properties["uuid"]) for line in lines] == [("tea", "17"), ("milk", "17")]
    north, south = warned(events)
    assert ("north" in north.text, "south" in south.text, north.level) == (True, True, logging.WARNING)
    assert "give each part its own uuid" in north.text


@pytest.mark.parametrize(
    ("uuid", "queue", "body", "properties", "warnings"),
    [
        ("17", "lines", "tea", {"uuid": "17", "line": 2}, 1),
        ("17", "queue:///lines", "milk", {"uuid": 17}, 1),
        ("17", "lines", "tea", {"uuid": "17"}, 0),
        ("17", "audit", "milk", {"uuid": "17"}, 0),
        ("17/1", "lines", "milk", {"uuid": "17/2"}, 0),
        ("", "lines", "milk", {"uuid": ""}, 0),
    ],
)
def test_only_a_message_that_a_receiver_would_lose_is_reported(jms, events, uuid, queue, body, properties, warnings):
    worker = Worker()

    @worker.trigger("orders")
    def split(delivery: Delivery):
        delivery.send("lines", "tea", properties={"uuid": uuid})
        delivery.send(queue, body, properties=properties)

    jms.run(worker)
    jms.send("orders", "17")
    jms.settled()
    assert len(warned(events)) == warnings


@pytest.mark.parametrize("header", ["correlation_id", "type"])
def test_headers_are_compared_between_session_and_delivery(jms, events, header):
    worker = Worker()

    @worker.trigger("orders", transacted=True)
    def split(session: Session, delivery: Delivery):
        session.create_producer("lines").send(LINES[0])
        delivery.send("lines", Message("tea", properties={"uuid": "17"}, **{header: "other"}))

    jms.run(worker)
    jms.send("orders", "17")
    jms.settled()
    assert len(warned(events)) == 1


def test_sends_of_separate_calls_are_not_compared(jms, events):
    worker = Worker()

    @worker.trigger("orders", transacted=True)
    def forward(order: str, session: Session):
        session.create_producer("lines").send(order, properties={"uuid": "17"})

    jms.run(worker)
    for order in ("tea", "milk"):
        jms.send("orders", order)
        assert jms.receive("lines").text == order
    assert warned(events) == []


def put_back(job: Message, delivery: Delivery):
    delivery.send("jobs", job, properties={"tries": 2})


async def put_back_async(job: Message, delivery: Delivery):
    put_back(job, delivery)


def put_back_in_session(job: Message, session: Session):
    session.create_producer("queue:///jobs").send(job)


def put_back_batch(deliveries: list[Delivery]):
    for delivery in deliveries:
        put_back(delivery.message, delivery)


@pytest.mark.parametrize(
    ("handler", "settings"),
    [
        (put_back, {}),
        (put_back, {"outbox": True}),
        (put_back, {"transacted": True, "concurrency": 2}),
        (put_back_async, {}),
        (put_back_in_session, {"transacted": True}),
        (put_back_batch, {"batch": 5}),
    ],
)
def test_job_that_is_put_back_is_reported_once(jms, events, handler, settings):
    worker = Worker(history="memory:")
    worker.trigger("jobs", name="t", **settings)(handler)
    jms.run(worker)
    for uuid in (1, "2"):
        jms.send("jobs", "job", properties={"uuid": uuid})
    jms.settled()
    (warning,) = named(events, "uuid_put_back")
    assert (warning.level, "uuid property" in warning.text, "retry=" in warning.text) == (logging.WARNING, True, True)


@pytest.mark.parametrize(
    ("settings", "queue", "uuid"),
    [
        ({}, "jobs", "17/2"),
        ({}, "audit", "17"),
        ({}, "queue://OTHER/jobs", "17"),
        ({"history": None}, "jobs", "17"),
        ({"selector": "uuid = '17'"}, "jobs", "17"),
        ({"id_from": lambda message: message.text}, "jobs", "17"),
    ],
)
@pytest.mark.filterwarnings("ignore:the test has not read these dead letters")  # here, some copies do return with a known uuid
def test_send_that_may_run_is_not_reported_as_put_back(jms, events, settings, queue, uuid):
    worker = Worker(history="memory:")

    @worker.trigger("jobs", **settings)
    def run(job: str, delivery: Delivery):
        if job == "17":
            delivery.send(queue, "second", properties={"uuid": uuid})

    jms.run(worker)
    jms.send("jobs", "17", properties={"uuid": "17"})
    jms.settled()
    assert named(events, "uuid_put_back") == []


def test_rolled_back_send_is_not_reported_as_put_back(jms, events):
    worker = Worker(history="memory:")

    @worker.trigger("jobs", transacted=True)
    def run(job: Message, session: Session):
        if job.delivery_count == 1:
            put_back_in_session(job, session)
            session.rollback()

    jms.run(worker)
    jms.send("jobs", "job", properties={"uuid": "17"})
    jms.settled()
    assert named(events, "uuid_put_back") == []
