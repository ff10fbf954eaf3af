"""The asyncio API during connection loss and while the broker does not respond (IF-41)."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from pathlib import Path

import pytest

from jmsclient import AcknowledgeMode, ConnectionLostError, TransactionRolledBackError, aio
from jmsclient.aio import SendFate
from jmsclient.events import Event
from jmsclient.testing import ScriptedBackend
from tests.support.aio import RECONNECT_QUERY, begin_outage, cancel, on_both_loops, remaining_messages, store_owner_process
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import async_wait_until


@pytest.mark.rule("IF-41")
@pytest.mark.parametrize("prefetch", [0, 100])
async def test_tasks_wait_for_the_end_of_an_outage(backend: ScriptedBackend, events: list[Event], prefetch: int) -> None:
    async with aio.connect(backend.url + RECONNECT_QUERY) as connection, connection.create_session() as session:
        producer, consumer = await session.create_producer("q"), await session.create_consumer("q", prefetch=prefetch)
        receiving = asyncio.create_task(consumer.receive())
        await async_wait_until(lambda: backend.demand("q"))
        await begin_outage(backend, events)
        sending = producer.send("a")
        opening = asyncio.gather(*[connection.create_session() for _ in range(50)])  # more calls than the pool has threads
        assert await consumer.receive(0.01) is None
        backend.refuse_connect(None)
        assert (await receiving).message_id == await sending
        assert len(await opening) == 50


@pytest.mark.rule("IF-28")
async def test_connection_loss_rolls_back_transaction(backend: ScriptedBackend, events: list[Event]) -> None:
    backend.deliver("q", "a")
    async with (
        aio.connect(backend.url + RECONNECT_QUERY) as connection,
        connection.create_session(AcknowledgeMode.TRANSACTED) as session,
    ):
        consumer = await session.create_consumer("q")
        await consumer.receive()
        await begin_outage(backend, events)
        with pytest.raises(TransactionRolledBackError):
            await session.commit()
        backend.refuse_connect(None)
        assert (await consumer.receive()).redelivered


@pytest.mark.rule("IF-27")
async def test_permanent_failure_reaches_every_task_and_exception_listener(backend: ScriptedBackend) -> None:
    listener_threads: list[threading.Thread] = []
    async with aio.connect(f"{backend.url}?reconnect=no") as connection:
        connection.exception_listener = lambda _: listener_threads.append(threading.current_thread())
        consumer = await (await connection.create_session()).create_consumer("q")
        waiting = asyncio.gather(*[consumer.receive() for _ in range(3)], return_exceptions=True)
        await async_wait_until(lambda: backend.demand("q"))
        backend.lose_link()
        assert [type(error) for error in await waiting] == [ConnectionLostError] * 3
        await async_wait_until(lambda: listener_threads == [threading.current_thread()])


@pytest.mark.rule("IF-11")
@pytest.mark.slow
async def test_suspended_store_owner_does_not_block_event_loop(tmp_path: Path) -> None:
    with store_owner_process(tmp_path / "store") as (url, owner):
        async with aio.connect(url) as connection, connection.create_session() as session:
            await (await session.create_producer("q")).send_many(list("ab"))
            consumer = await session.create_consumer("q")
            await consumer.receive()
            await async_wait_until(lambda: consumer.read_ahead.buffered_messages)
            owner.send_signal(signal.SIGSTOP)
            os.waitpid(owner.pid, os.WUNTRACED)
            task = asyncio.create_task(consumer.receive())  # must wait until the store owner has recorded the delivery
            await asyncio.wait([task], timeout=0.05)
            await cancel(task)
            owner.send_signal(signal.SIGCONT)
            assert await remaining_messages(connection, "q", 1) == [("b", 1)]


@pytest.mark.rule("IF-43")
@pytest.mark.real
@on_both_loops
async def test_confirmed_sends_arrive_despite_repeated_connection_cuts(artemis_url: str, queue: str) -> None:
    sends: list[aio.Sending] = []
    received: set[str] = set()

    async def send() -> None:
        for _ in range(50):
            sends.append(sending := producer.send("x"))
            if len(sends) % 150 == 0:
                proxy.cut()
            await asyncio.gather(sending, return_exceptions=True)

    async def receive() -> None:
        async for message in consumer:
            received.add(message.message_id)

    def ids(fate: SendFate) -> set[str]:
        return {sending.message_id for sending in sends if sending.fate is fate}

    with Proxy(artemis_url) as proxy:
        async with aio.connect(proxy.url + RECONNECT_QUERY) as connection, connection.create_session() as session:
            producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
            receiving = asyncio.create_task(receive())
            await asyncio.gather(*[send() for _ in range(10)])
            await async_wait_until(lambda: ids(SendFate.CONFIRMED) <= received)
        await receiving
    assert len(ids(SendFate.CONFIRMED)) >= 400
    assert not ids(SendFate.UNSENT) & received
