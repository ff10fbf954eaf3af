"""Task cancellation: a cancelled receive loses no message, and a consumer releases its messages when its task ends (IF-42)."""

from __future__ import annotations

import asyncio
import gc
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from jmsclient import AcknowledgeMode, ConsumerOptions, aio
from jmsclient.aio import receiving_tasks
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from tests.support.aio import cancel, on_all_brokers, on_both_loops, remaining_messages
from tests.support.waiting import TIMEOUT, async_wait_until


@pytest.fixture(autouse=True)
def _short_release_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiving_tasks, "RELEASE_DELAY", 0.01)


class CancellingReceiver:
    """Receives from one consumer and cancels the receives at random moments, using each of asyncio's cancellation mechanisms."""

    def __init__(self, consumer: aio.MessageConsumer, producer: aio.MessageProducer) -> None:
        self.consumer, self.producer = consumer, producer
        self.cancellations = 0
        self.sends: list[aio.Sending] = []
        self.received: list[aio.Message] = []

    async def receive(self) -> None:
        self.received.append(await self.consumer.receive())

    async def by_wait_for(self) -> None:
        self.received.append(await asyncio.wait_for(self.consumer.receive(), random.random() / 1000))

    async def by_timeout(self) -> None:
        async with asyncio.timeout(random.choice((0, random.random() / 1000))):
            await self.receive()

    async def by_task_group(self) -> None:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.receive())
            for _ in range(random.randrange(1, 6)):
                await asyncio.sleep(0)
            self.cancellations += task.cancel()

    async def run(self, cancellations: int) -> None:
        while self.cancellations < cancellations:
            if len(self.sends) - len(self.received) < 3 and random.random() < 0.3:
                self.sends.append(self.producer.send(str(len(self.sends))))
            try:
                await random.choice((self.by_wait_for, self.by_timeout, self.by_task_group))()
            except TimeoutError:
                self.cancellations += 1


@pytest.mark.rule("IF-42")
@on_all_brokers
@pytest.mark.parametrize(("runner", "prefetch"), [("asyncio", 0), ("asyncio", 100), ("uvloop", 1)], indirect=["runner"])
@pytest.mark.parametrize("cancellations", [100, 10_000])
@pytest.mark.slow
async def test_random_cancellations_lose_nothing_and_repeat_nothing(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, queue: str, prefetch: int, cancellations: int
) -> None:
    async with session.create_consumer(queue, prefetch=prefetch) as consumer:
        receiver = CancellingReceiver(consumer, producer)
        await receiver.run(cancellations // 2)
        await asyncio.gather(*[receiver.run(cancellations) for _ in range(3)])
        sent = await asyncio.gather(*receiver.sends)
        while len(receiver.received) < len(sent):
            await asyncio.wait_for(receiver.receive(), TIMEOUT)
    assert sorted(message.message_id for message in receiver.received) == sorted(sent)
    assert {message.delivery_count for message in receiver.received} == {1}
    assert await remaining_messages(connection, queue) == []


@pytest.mark.rule("IF-42")
@pytest.mark.parametrize("prefetch", [0, 100])
@pytest.mark.parametrize("iterations", [0, 1])
async def test_task_cancelled_on_wakeup_leaves_message_for_next_receiver(
    backend: ScriptedBackend, prefetch: int, iterations: int
) -> None:
    async with aio.connect(backend.url) as connection:
        consumer = await (await connection.create_session()).create_consumer("q", prefetch=prefetch)
        first, second = asyncio.create_task(consumer.receive()), asyncio.create_task(consumer.receive())
        await async_wait_until(lambda: backend.demand("q"))
        await asyncio.sleep(0)
        backend.deliver("q", "a")
        while not consumer.read_ahead.buffered_messages:  # busy-wait, so that the event loop does not run
            pass
        for _ in range(iterations):
            await asyncio.sleep(0)
        assert backend.settlements == []
        await cancel(first)
        assert (await second).body == "a"


@pytest.mark.rule("IF-4")
@pytest.mark.parametrize("prefetch", [0, 100])
async def test_cancelled_receive_leaves_no_demand(backend: ScriptedBackend, prefetch: int) -> None:
    async with aio.connect(backend.url) as connection:
        consumer = await (await connection.create_session()).create_consumer("q", prefetch=prefetch)
        task = asyncio.create_task(consumer.receive())
        await async_wait_until(lambda: backend.demand("q"))
        await cancel(task)
        await async_wait_until(lambda: not backend.demand("q"))


@pytest.mark.rule("IF-42")
@on_all_brokers
@pytest.mark.parametrize("end", ["cancelled", "raises", "times out and lives on", "returns"])
@pytest.mark.slow_except(2)
async def test_abandoned_async_for_releases_its_messages(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, queue: str, end: str
) -> None:
    await producer.send_many(list("abc"))
    consumer = await session.create_consumer(queue, options=ConsumerOptions(idle_timeout=3600))
    working = asyncio.Event()

    async def work() -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                async for _ in consumer:
                    working.set()
                    match end:
                        case "returns":
                            return
                        case "raises":
                            raise LookupError
                        case "cancelled":
                            task.cancel()
                        case _:
                            limit.reschedule(0)
                    await asyncio.Future()
        await asyncio.Future()

    task = asyncio.create_task(work())
    await working.wait()
    expected = [("b", 1), ("c", 1)] if end == "returns" else [("a", 2), ("b", 1), ("c", 1)]
    assert sorted(await remaining_messages(connection, queue, len(expected))) == expected
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.rule("IF-42")
async def test_tasks_sharing_an_iterator_do_not_acknowledge_each_others_messages(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, queue: str
) -> None:
    await producer.send_many(list("ab"))
    messages, received = aiter(await session.create_consumer(queue)), []

    async def work() -> None:
        async for message in messages:
            received.append(message)
            await asyncio.Future()

    tasks = [asyncio.create_task(work()) for _ in range(2)]
    await async_wait_until(lambda: len(received) == 2)
    await asyncio.gather(*map(cancel, tasks))
    await session.close()
    assert sorted(await remaining_messages(connection, queue)) == [("a", 2), ("b", 2)]


async def test_exception_in_async_for_is_logged_by_asyncio(session: aio.Session, producer: aio.MessageProducer, queue: str) -> None:
    logged: list[BaseException] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context["exception"]))
    consumer = await session.create_consumer(queue)
    await producer.send("a")

    async def work() -> None:
        async for _ in consumer:
            raise LookupError

    await asyncio.wait([asyncio.create_task(work())])
    await async_wait_until(lambda: logged or gc.collect() < 0)
    assert isinstance(logged[0], LookupError)


@pytest.mark.rule("IF-42")
async def test_finished_task_keeps_messages_buffered_if_release_counts_as_delivery() -> None:
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, release_without_count=False)) as backend:
        backend.deliver("q", ["a", "b"])
        async with aio.connect(backend.url) as connection:
            consumer = await (await connection.create_session()).create_consumer("q")
            await asyncio.create_task(CancellingReceiver(consumer, None).receive())
            await async_wait_until(lambda: not backend.demand("q"))
            assert (await consumer.receive()).body == "b"
            assert consumer.read_ahead.released == 0


@pytest.mark.rule("IF-42")
@on_all_brokers
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
@pytest.mark.parametrize(
    ("then", "expected"), [("finishes", []), ("is cancelled", [("a", 2)]), ("outlives its session", [("a", 2)])]
)
@pytest.mark.slow_except(4)
async def test_close_does_not_acknowledge_message_another_task_is_processing(
    connection: aio.Connection, producer: aio.MessageProducer, queue: str, mode: AcknowledgeMode, then: str, expected: list[object]
) -> None:
    await producer.send("a")
    working, finish = asyncio.Event(), asyncio.Event()

    async def work() -> None:
        async for _ in consumer:
            working.set()
            await finish.wait()

    async with connection.create_session(mode) as session:
        async with session.create_consumer(queue) as consumer:
            task = asyncio.create_task(work())
            await working.wait()
        if then == "outlives its session":
            await session.close()
        finish.set()
        await (cancel(task) if then == "is cancelled" else task)
    assert await remaining_messages(connection, queue, len(expected)) == expected


@pytest.mark.rule("IF-44")
@on_both_loops
async def test_cancelled_close_still_completes(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, queue: str
) -> None:
    sending = producer.send("a")
    with suppress(TimeoutError):
        async with asyncio.timeout(0):
            await session.close()
    await async_wait_until(lambda: session.closed)
    assert await sending
    assert await remaining_messages(connection, queue) == [("a", 1)]


@pytest.mark.rule("IF-44")
@pytest.mark.parametrize("iterations", [1, 4, 8])
async def test_consumer_opened_for_cancelled_task_is_closed(
    connection: aio.Connection, session: aio.Session, queue: str, iterations: int
) -> None:
    async def use() -> None:
        async with session.create_consumer(queue):
            await asyncio.Future()

    connection.administration.create_queue(queue)
    task = asyncio.create_task(use())
    for _ in range(iterations):
        await asyncio.sleep(0)
    await cancel(task)
    del task
    await session.recover()  # runs after the pending create_consumer
    await async_wait_until(lambda: connection.administration.statistics(queue).consumers_current == 0)


@pytest.mark.rule("IF-44")
async def test_subscription_can_be_reopened_after_cancelled_open(session: aio.Session) -> None:
    for iterations in range(8):
        opening = asyncio.create_task(session.create_durable_consumer("topic:///prices", "mine"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        if opening.done():
            await opening.result().close()
        else:
            await cancel(opening)
        await (await session.create_durable_consumer("topic:///prices", "mine")).close()
