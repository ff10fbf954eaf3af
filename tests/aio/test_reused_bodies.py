"""Every send method copies the body when it is called, so the caller may reuse the object (IF-30)."""

from __future__ import annotations

import asyncio
import uuid

import pytest

import jmsclient
from jmsclient import Message, aio

COUNT = 600  # more than one batch of `send_many`, in both the blocking and the asyncio API


def one_dict():
    row = {}
    for row["id"] in range(COUNT):
        yield row


def one_message():
    message = Message("")
    for number in range(COUNT):
        message.body = str(number)
        yield message


def texts_then_one_buffer():
    buffer = bytearray()
    for number in range(COUNT):
        buffer[:] = b"%d" % number
        yield str(number) if number % 256 < 9 else buffer


async def send_many(connection, bodies):
    await (await (await connection.create_session()).create_producer("q")).send_many(bodies)


async def gather_producer_sends(connection, bodies):
    producer = await (await connection.create_session()).create_producer("q")
    await asyncio.gather(*(producer.send(body) for body in bodies))


async def gather_lists(connection, bodies):
    producer = await (await connection.create_session()).create_producer("q")
    await asyncio.gather(*(producer.send_many([body]) for body in bodies))


async def gather_connection_sends(connection, bodies):
    await asyncio.gather(*(connection.send("q", body) for body in bodies))


@pytest.fixture
def url():
    return f"embedded:{uuid.uuid4().hex}"


@pytest.mark.parametrize("bodies", [one_dict, one_message, texts_then_one_buffer])
@pytest.mark.parametrize("send", [None, send_many, gather_producer_sends, gather_lists, gather_connection_sends])
@pytest.mark.slow_except(3)
def test_reused_body_object_is_copied_for_each_send(url, send, bodies):
    async def send_async():
        async with await aio.connect(url) as connection:
            await send(connection, bodies())

    with jmsclient.connect(url) as connection:
        session = connection.create_session()
        asyncio.run(send_async()) if send else session.create_producer("q").send_many(bodies())
        consumer = session.create_consumer("q")
        assert len({str(consumer.receive(30).body) for _ in range(COUNT)}) == COUNT


def test_request_and_its_properties_are_copied_at_the_call(url):
    async def main():
        async with await aio.connect(url) as connection:
            message, properties = Message("first"), {"number": 1}
            request = asyncio.create_task(connection.request("q", message, properties=properties))
            message.body, properties["number"] = "second", 2
            received = await (await (await connection.create_session()).create_consumer("q")).receive(30)
            await connection.send(received.reply_to, "reply", correlation_id=received.correlation_id)
            await request
            assert (received.body, received.properties["number"], received.message_id) == ("first", 1, message.message_id)

    asyncio.run(main())


def test_time_to_live_starts_at_send_despite_slow_generator(jms):
    clock = jms.clock

    def slowly():
        yield {"id": 1}
        clock.advance(100)

    with jmsclient.connect() as connection:
        session = connection.create_session()
        session.create_producer("q", time_to_live=10).send_many(slowly())
        message = session.create_consumer("q").receive(0)
        assert (message.timestamp, message.expiration) == pytest.approx((clock.wall(), clock.wall() + 10), abs=9)
