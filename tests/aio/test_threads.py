"""Sending, receiving and acknowledging block neither the event loop nor a pool thread, so tasks cannot exhaust the pool (IF-41)."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from jmsclient import AcknowledgeMode, aio
from jmsclient.aio import SendFate
from jmsclient.clock import SystemWakeup
from jmsclient.concurrency import thread_pool
from jmsclient.events import Event
from jmsclient.testing import ScriptedBackend
from tests.support.aio import RECONNECT_QUERY, begin_outage, on_all_brokers
from tests.support.waiting import TIMEOUT, async_wait_until


@contextmanager
def no_thread_waits() -> Iterator[None]:
    """Fail if the event loop's thread blocks on a wakeup or submits work to the thread pool."""
    with (
        patch.object(thread_pool.ThreadPool, "submit", autospec=True, side_effect=thread_pool.ThreadPool.submit) as pooled,
        patch.object(SystemWakeup, "_wait_on_main_thread", side_effect=AssertionError("the loop waits")),
    ):
        yield
    assert pooled.call_args_list == []


@pytest.mark.rule("IF-41")
@on_all_brokers
@pytest.mark.parametrize("count", [2, pytest.param(500, marks=pytest.mark.slow)])
async def test_concurrent_transacted_sessions_use_no_pool_thread(connection: aio.Connection, queue: str, count: int) -> None:
    async def open_session() -> tuple[aio.Session, aio.MessageProducer, aio.MessageConsumer]:
        session = await connection.create_session(AcknowledgeMode.TRANSACTED)
        producer = await session.create_producer(queue)
        await producer.send("opens the link")
        return session, producer, await session.create_consumer(queue, prefetch=0)

    async def work(session: aio.Session, producer: aio.MessageProducer, consumer: aio.MessageConsumer) -> str | None:
        await session.rollback()
        await producer.send("a")
        await session.commit()
        body = await consumer.receive_body(str)
        await session.commit()
        return body

    sessions = await asyncio.gather(*[open_session() for _ in range(count)])
    with no_thread_waits():
        assert await asyncio.gather(*[work(*resources) for resources in sessions]) == ["a"] * count
        assert await sessions[0][2].receive(0.001) is None


@pytest.mark.rule("IF-41")
@on_all_brokers
async def test_acknowledge_uses_no_pool_thread(connection: aio.Connection, producer: aio.MessageProducer, queue: str) -> None:
    consumer = await (await connection.create_session(AcknowledgeMode.CLIENT)).create_consumer(queue)
    await producer.send("a")
    with no_thread_waits():
        await producer.send_many(list("bc"))
        await (await consumer.receive()).acknowledge()


@pytest.mark.slow
@pytest.mark.rule("IF-43")
@pytest.mark.parametrize(("url", "blocked"), [("memory", 100), ("attached", thread_pool.MAX_THREADS)], indirect=["url"])
async def test_sends_blocked_by_quota_do_not_delay_acknowledge_or_close(
    connection: aio.Connection, queue: str, blocked: int
) -> None:
    connection.administration.create_queue(queue, messages_maximum=1)
    session = await connection.create_session(AcknowledgeMode.CLIENT)
    producers = [await session.create_producer(send_timeout=3600) for _ in range(101)]
    sends = asyncio.gather(*[producer.send("a", destination=queue) for producer in producers])
    await async_wait_until(lambda: connection.administration.statistics(queue).blocked_senders == blocked)
    if blocked == 100:  # an attached store limits the concurrent sends of one client, so this check applies only in memory
        await producers[-1].send("b", destination=f"{queue}.elsewhere")
    await (await connection.create_session()).close()
    consumer = await session.create_consumer(queue)
    for _ in producers:
        await (await consumer.receive()).acknowledge()
    assert len(await sends) == 101


@pytest.mark.rule("IF-44")
async def test_sends_waiting_for_reconnect_use_no_thread_and_allow_close(backend: ScriptedBackend, events: list[Event]) -> None:
    connection = await aio.connect(backend.url + RECONNECT_QUERY, request_timeout=3600)
    session = await connection.create_session()
    producers, consumer = [await session.create_producer("q") for _ in range(100)], await session.create_consumer("q")
    await asyncio.gather(*[producer.send("opens the link") for producer in producers[:50]])
    await begin_outage(backend, events)
    with no_thread_waits():
        sends = [producer.send("a") for producer in producers]
        assert await consumer.receive(0.01) is None
    await asyncio.wait_for(connection.close(None), TIMEOUT)
    assert {(sending.fate, "closed" in str(sending.exception())) for sending in sends} == {(SendFate.UNSENT, True)}


async def test_closed_connection_leaves_no_thread(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_pool, "IDLE_TIMEOUT", 3600.0)
    before = {*threading.enumerate()}
    async with aio.connect(url) as connection:
        await (await (await connection.create_session()).create_producer("q")).send("a")
    await connection.close()
    await async_wait_until(
        lambda: not [thread for thread in {*threading.enumerate()} - before if thread.name.startswith("jmsclient-aio")]
    )
