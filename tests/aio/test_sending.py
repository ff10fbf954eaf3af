"""Sending from many tasks: ordering, the outcome of each send, and which task owns a transaction (IF-43)."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from unittest.mock import create_autospec

import pytest
from starlette.background import BackgroundTasks

from jmsclient import (
    AcknowledgeMode,
    IllegalStateError,
    MessageFormatError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
    aio,
)
from jmsclient.aio import SendFate, shutdown
from jmsclient.events import Event
from jmsclient.testing import ScriptedBackend
from tests.support.aio import cancel, on_all_brokers, on_both_loops, remaining_messages
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, async_wait_until


@pytest.mark.rule("IF-43")
@on_all_brokers
@on_both_loops
@pytest.mark.slow_except(2)
async def test_sends_of_many_tasks_arrive_in_the_order_of_the_calls(
    connection: aio.Connection, producer: aio.MessageProducer, queue: str
) -> None:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(producer.send(str(number))) for number in range(20)]
        ids = await producer.send_many(map(str, range(20, 25)))
        ids += await asyncio.gather(*[producer.send(str(number)) for number in range(25, 40)])
    assert len({*ids, *[task.result() for task in tasks]}) == 40
    assert await remaining_messages(connection, queue, 40) == [(str(number), 1) for number in range(40)]


@pytest.mark.rule("IF-43")
@on_all_brokers
async def test_cancelled_send_arrives_only_if_reported_confirmed(
    connection: aio.Connection, producer: aio.MessageProducer, queue: str
) -> None:
    sends: dict[str, aio.Sending] = {}
    unsent_at_once: set[str] = set()
    for number in range(100):
        sending = sends[str(number)] = producer.send(str(number))
        task = asyncio.create_task(sending)
        for _ in range(random.randrange(4)):
            await asyncio.sleep(random.choice((0, 0.001)))
        task.cancel()
        await asyncio.wait([task])
        if sending.fate is SendFate.UNSENT:
            unsent_at_once.add(str(number))
    confirmed = [(body, 1) for body, sending in sends.items() if await sending.final_fate() is SendFate.CONFIRMED]
    assert confirmed == [(body, 1) for body in sends if body not in unsent_at_once]
    assert await remaining_messages(connection, queue, len(confirmed)) == confirmed


@pytest.mark.rule("IF-43")
@pytest.mark.parametrize(("then", "fate"), [("release_confirmations", SendFate.CONFIRMED), ("lose_link", SendFate.IN_DOUBT)])
async def test_cancel_leaves_in_flight_send_in_doubt_and_queued_send_unsent(
    backend: ScriptedBackend, then: str, fate: SendFate
) -> None:
    async with aio.connect(f"{backend.url}?reconnect=yes") as connection:
        producer = await (await connection.create_session()).create_producer("q")
        backend.hold_confirmations()
        cancelled, awaited = producer.send("a"), producer.send("b")
        await async_wait_until(lambda: backend.sent == 2)
        queued = producer.send("c")
        cancelled.cancel()
        queued.cancel()
        assert (cancelled.fate, queued.fate) == (SendFate.IN_DOUBT, SendFate.UNSENT)
        getattr(backend, then)()
        assert [await sending.final_fate() for sending in (awaited, cancelled, queued)] == [fate, fate, SendFate.UNSENT]
        if fate is SendFate.IN_DOUBT:
            with pytest.raises(SendError) as raised:
                await awaited
            assert raised.value.in_doubt == (awaited.message_id,)
    assert backend.sent == 2


@pytest.mark.rule("IF-43")
@pytest.mark.parametrize(("quota", "accepted"), [({"bytes_maximum": 100}, "acd"), ({"messages_maximum": 1}, "a")])
async def test_send_over_quota_does_not_fail_other_sends(
    connection: aio.Connection, producer: aio.MessageProducer, queue: str, quota: dict[str, int], accepted: str
) -> None:
    connection.administration.create_queue(queue, **quota)
    sends = {body: producer.send(body) for body in ("a", "b" * 200, "c", "d")}
    await asyncio.gather(*sends.values(), return_exceptions=True)
    refused = {
        (sending.fate, isinstance(sending.exception(), ResourceAllocationError))
        for body, sending in sends.items()
        if body not in accepted
    }
    assert refused == {(SendFate.UNSENT, True)}
    assert await remaining_messages(connection, queue) == [(body, 1) for body in accepted]


@pytest.mark.rule("IF-43")
@on_all_brokers
async def test_unencodable_message_does_not_fail_other_sends(producer: aio.MessageProducer) -> None:
    async def send(body: object = "odd", **invalid: Any) -> None:
        with suppress(MessageFormatError):
            await producer.send(body, **invalid)

    async def send_valid() -> None:
        await producer.send("well")

    for invalid in (
        {"body": "\ud800"},
        {"type": "\ud800"},
        {"type": 5},
        {"correlation_id": object()},
        {"correlation_id": "\ud800"},
        {"properties": {"name": "\ud800"}},
        {"properties": {"JMSXGroupID": 5, "JMSXGroupSeq": -1}},
        {"time_to_live": 1e300},
    ):
        results = await asyncio.gather(send_valid(), send(**invalid), send_valid(), return_exceptions=True)
        assert results == [None] * 3, invalid


@pytest.mark.rule("IF-44")
@pytest.mark.parametrize("target", ["producer", "session", "connection"])
async def test_close_waits_for_sends_in_progress(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, target: str
) -> None:
    sends = [producer.send("a"), producer.send("b")]
    await {"producer": producer, "session": session, "connection": connection}[target].close()
    assert [sending.fate for sending in sends] == [SendFate.CONFIRMED] * 2
    with pytest.raises(IllegalStateError, match="closed"):
        await producer.send("c")


@pytest.mark.rule("IF-44")
async def test_close_does_not_wait_long_for_a_cancelled_send(
    connection: aio.Connection, session: aio.Session, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutdown, "CLOSE_GRACE", 0.01)
    connection.administration.create_queue(queue, messages_maximum=1)
    producer = await session.create_producer(queue, send_timeout=3600)
    await producer.send("a")
    sending = producer.send("b")
    await async_wait_until(lambda: connection.administration.statistics(queue).blocked_senders)
    sending.cancel()
    await asyncio.wait_for(session.close(timeout=None), TIMEOUT)
    assert await sending.final_fate() is SendFate.UNSENT


@pytest.mark.rule("IF-43")
@on_all_brokers
async def test_transaction_belongs_to_the_task_that_began_it(connection: aio.Connection, queue: str) -> None:
    session = await connection.create_session(AcknowledgeMode.TRANSACTED)
    producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)

    async def second_task(call: Any, *arguments: object) -> None:
        await call(*arguments)

    await asyncio.gather(producer.send("a"), producer.send("b"))
    for call in ([producer.send, "x"], [producer.send_many, ["x"]], [consumer.receive], [session.commit], [session.rollback]):
        with pytest.raises(IllegalStateError, match="one TRANSACTED session per task"):
            await asyncio.create_task(second_task(*call))
    assert await remaining_messages(connection, queue) == []
    await asyncio.wait_for(session.commit(), TIMEOUT)  # in Python 3.11, wait_for runs the commit in a separate task
    await asyncio.create_task(second_task(producer.send, "c"))
    await session.commit()
    assert await remaining_messages(connection, queue, 3) == [("a", 1), ("b", 1), ("c", 1)]


@pytest.mark.rule("IF-43")
async def test_transaction_of_cancelled_task_can_only_be_rolled_back(connection: aio.Connection, queue: str) -> None:
    session = await connection.create_session(AcknowledgeMode.TRANSACTED)
    producer = await session.create_producer(queue)

    async def send_and_hang() -> None:
        await producer.send("half")
        await asyncio.Future()

    task = asyncio.create_task(send_and_hang())
    await asyncio.sleep(0)
    await cancel(task)
    with pytest.raises(IllegalStateError, match="call rollback"):
        await session.commit()
    await session.rollback()
    producer.send("whole")
    await session.commit()
    assert await remaining_messages(connection, queue) == [("whole", 1)]


@pytest.mark.rule("IF-43")
@pytest.mark.parametrize("begin", [asyncio.ensure_future, asyncio.create_task])
@pytest.mark.parametrize("failed_before", [False, True])
async def test_failed_send_that_was_not_awaited_fails_the_commit(
    connection: aio.Connection, queue: str, failed_before: bool, begin: Any
) -> None:
    connection.administration.create_queue(queue, bytes_maximum=100)
    session = await connection.create_session(AcknowledgeMode.TRANSACTED)
    producer = await session.create_producer(queue)
    await producer.send("a")
    too_large = begin(producer.send("b" * 200))
    if failed_before:
        await async_wait_until(too_large.done)
    with pytest.raises(TransactionRolledBackError, match="can never fit"):
        await session.commit()
    assert isinstance(too_large.exception(), ResourceAllocationError)
    await producer.send("c")
    with suppress(ResourceAllocationError):  # the application handles the failure and commits without this message
        await begin(producer.send("d" * 200))
    await session.commit()
    assert await remaining_messages(connection, queue) == [("c", 1)]


@pytest.mark.rule("IF-44")
@pytest.mark.parametrize("refused", [False, True])
async def test_cancelled_commit_completes_and_logs_failure(backend: ScriptedBackend, events: list[Event], refused: bool) -> None:
    async with aio.connect(backend.url) as connection, connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        await (await session.create_producer("q")).send("a")
        backend.refuse_commits(TransactionRolledBackError("no") if refused else None)
        task = asyncio.create_task(session.commit())
        await asyncio.sleep(0)
        await cancel(task)
        await session.rollback()  # runs after the cancelled commit
    assert (len(backend.waiting("q")), len(named(events, "cancelled_call_failed"))) == ((0, 1) if refused else (1, 0))


async def test_send_runs_done_callbacks_like_any_future(producer: aio.MessageProducer) -> None:
    name, called, errors = ContextVar[str]("name"), [], []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
    raising, twice, removed, cancelled = map(producer.send, "abcd")

    def record(_: object) -> None:
        called.append(name.get())

    raising.add_done_callback(lambda _: 1 / 0)
    for label, sending in {"first": twice, "second": twice, "removed": removed, "cancelled": cancelled}.items():
        name.set(label)
        sending.add_done_callback(record)
    assert removed.remove_done_callback(record) == 1
    cancelled.cancel()
    await async_wait_until(lambda: "second" in called)
    name.set("late")
    twice.add_done_callback(record)
    await asyncio.sleep(0)
    assert (called, errors) == (["cancelled", "first", "second", "late"], [ZeroDivisionError])


@pytest.mark.rule("IF-44")
@pytest.mark.parametrize("closed", ["connection", "session"])
async def test_close_in_progress_refuses_new_sends(
    connection: aio.Connection, session: aio.Session, producer: aio.MessageProducer, closed: str
) -> None:
    before = producer.send("before")
    shutdown = asyncio.create_task((session if closed == "session" else connection).close())
    await asyncio.sleep(0)
    with pytest.raises(IllegalStateError, match="closed"):
        producer.send("after")
    await shutdown
    assert before.fate is aio.SendFate.CONFIRMED


@pytest.mark.rule("IF-41")
async def test_frameworks_detect_async_methods_as_awaitable(connection: aio.Connection, queue: str) -> None:
    session = await connection.create_session(AcknowledgeMode.TRANSACTED)
    producer, tasks = await session.create_producer(queue), BackgroundTasks()
    tasks.add_task(producer.send, "undone")
    tasks.add_task(session.rollback)
    tasks.add_task(producer.send, "a")
    tasks.add_task(producer.send_many, ["b"])
    tasks.add_task(session.commit)
    await tasks()
    assert await remaining_messages(connection, queue) == [("a", 1), ("b", 1)]
    await create_autospec(aio.MessageConsumer, instance=True).receive()
