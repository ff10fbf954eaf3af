"""Tests that the transaction of a handler with an `aio.Session` contains exactly that handler's sends and receives (TR-72)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from jmsclient import Delivery, Session, Worker, aio
from jmsclient.errors import ConfigurationError, DestinationPausedError, IllegalStateError
from jmsclient.testing import Jms, ScriptedBackend
from tests.support.waiting import wait_until


@pytest.fixture(params=["embedded", pytest.param("artemis_url", marks=pytest.mark.real)])
def jms(request: pytest.FixtureRequest) -> Iterator[Jms]:
    with Jms(None if request.param == "embedded" else request.getfixturevalue(request.param)) as jms:
        yield jms


def handle(jms: Jms, handler: Any, bodies: list[str], **settings: Any) -> tuple[list[Any], list[Any]]:
    """Handle the given orders on an application's event loop, and return the invoices and the dead letters."""
    worker = Worker(history="memory:")
    worker.trigger("orders", transacted=True, **settings)(handler)

    async def application() -> list[Any]:
        async with worker:
            for body in bodies:
                jms.send("orders", body)
            return await asyncio.to_thread(lambda: [letter.body for letter in jms.dead_letters])

    jms.isolate(worker)
    dead = asyncio.run(application())
    return sorted(message.body for message in jms.messages("invoices")), dead


@pytest.mark.rule("TR-72")
@pytest.mark.parametrize("concurrency", [1, 3])
def test_all_sends_of_a_handler_commit_or_roll_back_with_the_received_message(jms: Jms, concurrency: int) -> None:
    rolled_back: list[str] = []

    async def book(body: str, session: aio.Session, delivery: Delivery) -> None:
        producer = await session.create_producer("invoices")

        async def in_a_task() -> None:
            await producer.send_many([body])

        await producer.send(body)
        await asyncio.gather(in_a_task(), in_a_task())
        delivery.send("invoices", body)
        producer.send(body)  # this send is still in progress when the handler returns
        if body == "bad":
            raise ValueError(body)
        if body == "again" and not rolled_back:
            rolled_back.append(body)
            await session.rollback()

    assert handle(jms, book, ["bad", "again", "good"], concurrency=concurrency) == (["again"] * 5 + ["good"] * 5, ["bad"])


@pytest.mark.rule("TR-72")
def test_messages_received_by_failing_handler_are_redelivered(jms: Jms) -> None:
    async def book(body: str, session: aio.Session, delivery: Delivery) -> None:
        async with session.create_consumer("stock") as stock:
            delivery.send("invoices", await stock.receive_body(str, 20))
        if body == "bad":
            raise ValueError(body)

    jms.send("stock", "the last tea")
    assert handle(jms, book, ["bad", "good"]) == (["the last tea"], ["bad"])
    assert jms.messages("stock") == []


@pytest.mark.rule("TR-72")
def test_batch_handler_cannot_commit_or_close_session(jms: Jms) -> None:
    async def book(bodies: list[str], session: aio.Session) -> None:
        for call in (session.commit, session.close):
            with pytest.raises(IllegalStateError, match="the trigger does this"):
                await call()
        async with session.create_producer("invoices") as producer:
            await producer.send_many(bodies)

    assert handle(jms, book, ["a", "b", "c"], batch=3) == (["a", "b", "c"], [])


@pytest.mark.rule("TR-62")
def test_producers_left_open_by_handlers_are_reused(jms: Jms) -> None:
    left_open = set()

    def book(body: str, session: Session) -> None:
        for priority in (1, 1, 2):
            left_open.add(producer := session.create_producer("invoices", priority=priority))
            assert producer.priority == priority
        with session.create_producer("invoices", priority=2) as closed:
            closed.send(body)
        producer.send(body)

    assert handle(jms, book, ["tea"] * 4) == (["tea"] * 8, [])
    assert len(left_open) == 3


@pytest.mark.rule("TR-72")
def test_task_outliving_handler_cannot_use_session(jms: Jms) -> None:
    strays: list[asyncio.Task[None]] = []
    next_runs = asyncio.Event()

    async def stray(session: aio.Session, producer: aio.MessageProducer) -> None:
        for _ in ("before the commit", "beside the next handler"):
            for call in (lambda: producer.send("stray"), session.rollback, session.create_temporary_queue):
                with pytest.raises(IllegalStateError, match="valid only until the handler returns"):
                    await call()
            await next_runs.wait()

    async def book(session: aio.Session) -> None:
        if strays:
            next_runs.set()
            await strays[0]
        else:
            strays.append(asyncio.create_task(stray(session, await session.create_producer("invoices"))))

    assert handle(jms, book, ["first", "next"]) == ([], [])


@pytest.mark.rule("TR-72")
def test_unawaited_send_that_fails_after_handler_returns_fails_the_message(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.trigger("orders", transacted=True)
    async def book(session: aio.Session) -> None:
        (await session.create_producer("invoices")).send("tea").add_done_callback(asyncio.Future.exception)

    backend.refuse_sends(DestinationPausedError("paused"))
    with worker:
        backend.deliver("orders", "tea")
        wait_until(lambda: backend.settlements)
    assert backend.settlements[0].outcome.properties["JMS_jmsclient_error_type"] == "DestinationPausedError"


def test_invalid_async_session_parameter_is_rejected_at_declaration() -> None:
    def plain(session: aio.Session) -> None: ...

    async def both(async_session: aio.Session, other: Session) -> None: ...

    async def valid(session: aio.Session) -> None: ...

    for handler, transacted, expected_text in (
        (plain, True, "async def"),
        (both, True, "no other"),
        (valid, False, "transacted=True"),
    ):
        with pytest.raises(ConfigurationError, match=expected_text):
            Worker().trigger("orders", transacted=transacted)(handler)
