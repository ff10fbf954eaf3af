"""Receiving from many tasks on one event loop (IF-41). Single-task behaviour is tested in tests/scenarios/semantics/."""

from __future__ import annotations

import asyncio
import inspect
import time
from pathlib import Path

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, IllegalStateError, MessageFormatError, aio
from tests.support.aio import on_all_brokers, remaining_messages
from tests.support.fork_server import run_python
from tests.support.waiting import TIMEOUT, async_wait_until

LISTENER_PARAMETERS = ("listener", "immediate")


@pytest.mark.rule("IF-41")
def test_async_signatures_match_the_synchronous_api() -> None:
    def arguments(function: object) -> list[object]:
        parameters = inspect.signature(function).parameters.values()
        return [
            (parameter.name, parameter.kind, parameter.default)
            for parameter in parameters
            if parameter.name not in LISTENER_PARAMETERS
        ]

    assert arguments(aio.connect) == arguments(jmsclient.connect)
    assert {name for name in dir(jmsclient.Session) if name.startswith("create_")} < {*dir(aio.Session)}
    for kind in {*aio.__all__} & {*jmsclient.__all__}:
        for name, method in inspect.getmembers(getattr(aio, kind), inspect.isfunction):
            if not name.startswith("_"):
                assert arguments(method) == arguments(getattr(getattr(jmsclient, kind), name)), f"{kind}.{name}"


@pytest.mark.rule("IF-41")
@on_all_brokers
@pytest.mark.parametrize("prefetch", [0, 100])
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.INDIVIDUAL])
@pytest.mark.slow_except(2)
async def test_several_tasks_iterate_one_consumer_until_close(
    connection: aio.Connection, producer: aio.MessageProducer, queue: str, prefetch: int, mode: AcknowledgeMode
) -> None:
    got: list[str] = []
    together = asyncio.Barrier(4)

    async def work() -> None:
        async for message in consumer:
            await together.wait()
            await message.acknowledge()
            got.append(message.message_id)

    async with (
        connection.create_session(mode) as session,
        asyncio.TaskGroup() as group,
        session.create_consumer(queue, prefetch=prefetch) as consumer,
    ):
        for _ in range(4):
            group.create_task(work())
        sent = await producer.send_many(["x"] * 20)
        await async_wait_until(lambda: len(got) == 20)
    assert sorted(got) == sorted(sent)
    assert await remaining_messages(connection, queue) == []


@pytest.mark.rule("IF-18")
@pytest.mark.parametrize("prefetch", [0, 100])
async def test_every_receive_no_wait_polls_the_broker(
    session: aio.Session, producer: aio.MessageProducer, queue: str, prefetch: int
) -> None:
    consumer = await session.create_consumer(queue, prefetch=prefetch)
    await producer.send_many(list("abc"))
    results = await asyncio.gather(*[consumer.receive_no_wait() for _ in range(5)])
    assert sorted(message.body for message in results if message) == ["a", "b", "c"]
    waiting = asyncio.create_task(consumer.receive())
    assert await consumer.receive(0.01) is None  # the timeout withdraws the demand, which the waiting task must renew
    await producer.send("d")
    assert (await waiting).body == "d"


@pytest.mark.rule("IF-41")
async def test_full_buffer_lets_other_tasks_run(session: aio.Session, producer: aio.MessageProducer, queue: str) -> None:
    await producer.send_many(["x"] * 1000)
    consumer = await session.create_consumer(queue, prefetch=1000, options=jmsclient.ConsumerOptions(buffer_bytes=1 << 30))
    await consumer.receive()
    await async_wait_until(lambda: consumer.read_ahead.buffered_messages == 999)
    other = asyncio.create_task(asyncio.sleep(0))
    async for _ in consumer:
        time.sleep(0.0001)  # simulates work that never awaits
        if other.done():
            break
    assert consumer.read_ahead.buffered_messages > 500


@on_all_brokers
async def test_request_gets_its_reply(session: aio.Session, producer: aio.MessageProducer, queue: str) -> None:
    replies = await session.create_temporary_queue()
    async with session.create_consumer(queue) as requests, session.create_consumer(replies) as reply_consumer:
        request_id = await producer.send({"square": 3}, reply_to=replies)
        request = await requests.receive(TIMEOUT)
        async with session.create_producer() as replier:
            await replier.send("9", destination=request.reply_to, correlation_id=request.message_id)
        reply = await reply_consumer.receive(TIMEOUT)
        assert (reply.body, reply.correlation_id) == ("9", request_id)
        with pytest.raises(IllegalStateError):
            await replies.delete()
    await replies.delete()


async def test_shared_subscriptions_and_temporary_topics_deliver_each_message_once(session: aio.Session) -> None:
    temporary = await session.create_temporary_topic()
    producer = await session.create_producer()
    for create, topic in ((session.create_shared_consumer, temporary), (session.create_shared_durable_consumer, "topic:///t")):
        async with create(topic, "both") as first, create(topic, "both") as second:
            await producer.send("a", destination=topic)
            assert (await first.receive_body(str, 0), await second.receive_body(str, 0)) == ("a", None)
    await temporary.delete()


@on_all_brokers
async def test_receive_body_with_wrong_type_leaves_message_in_buffer(
    session: aio.Session, producer: aio.MessageProducer, queue: str
) -> None:
    await producer.send(b"\xff")
    consumer = await session.create_consumer(queue)
    with pytest.raises(MessageFormatError, match="read it with receive"):
        await consumer.receive_body(str)
    assert await consumer.receive_body(bytes) == b"\xff"


@pytest.mark.rule("RA-12", "RA-17")
async def test_stop_start_and_quiesce_apply_to_waiting_receives(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, queue: str
) -> None:
    consumer = await session.create_consumer(queue)
    first, second = (asyncio.create_task(consumer.receive_body(str)) for _ in range(2))
    await connection.stop()
    await producer.send("a")
    assert await consumer.receive(0.01) is None
    assert not first.done()
    await connection.start()
    assert await first == "a"
    assert await consumer.quiesce() == 0
    assert await second is None
    assert (await connection.read_ahead).total.delivered == 1


@pytest.mark.rule("RA-25")
async def test_garbage_collected_consumer_releases_its_messages(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, queue: str
) -> None:
    await producer.send_many(list("ab"))
    async for _ in await session.create_consumer(queue):
        break
    assert sorted(await remaining_messages(connection, queue, 2)) == [("a", 2), ("b", 1)]


@pytest.mark.rule("IF-41")
async def test_calls_from_another_event_loop_are_refused(session: aio.Session, producer: aio.MessageProducer, queue: str) -> None:
    consumer = await session.create_consumer(queue)

    async def call_from_other_loop() -> None:
        for call in (consumer.receive, lambda: producer.send("a"), session.recover, consumer.close, producer.close, session.close):
            with pytest.raises(IllegalStateError, match="another event loop"):
                await call()

    await asyncio.to_thread(asyncio.run, call_from_other_loop())
    assert await producer.send("b") == (await consumer.receive()).message_id


@pytest.mark.rule("IF-42")
@pytest.mark.parametrize("url", ["store"], indirect=True)
def test_ctrl_c_without_close_loses_no_messages(url: str, tmp_path: Path) -> None:
    program = f"""
import asyncio, signal
from jmsclient import aio

async def main():
    session = await (await aio.connect({url!r})).create_session()
    await (await session.create_producer("q")).send_many(list("abc"))
    async for message in await session.create_consumer("q"):
        if message.body == "b":
            signal.raise_signal(signal.SIGINT)
            await asyncio.Future()

signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    asyncio.run(main())
except KeyboardInterrupt:
    pass
"""
    result = run_python("-c", program, folder=tmp_path)
    assert (result.returncode, result.stderr) == (0, "")
    with jmsclient.connect(url) as connection:
        remaining = iter(connection.create_session().create_consumer("q").receive_no_wait, None)
        assert [(message.body, message.delivery_count) for message in remaining] == [("b", 2), ("c", 1)]
