"""A worker runs in the lifespan of real web frameworks, where a request can await a handler's result (TR-72)."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.testing import Jms

Lifespan = Callable[[Any], AsyncIterator[None]]
Responder = Callable[[], Awaitable[str]]


def request_via_asgi(module: str, name: str, lifespan: Lifespan, respond: Responder) -> str:
    from starlette.responses import PlainTextResponse
    from starlette.routing import Route
    from starlette.testclient import TestClient

    async def page(request: Any) -> PlainTextResponse:
        return PlainTextResponse(await respond())

    app = getattr(importlib.import_module(module), name)(lifespan=asynccontextmanager(lifespan), routes=[Route("/", page)])
    with TestClient(app) as client:
        return client.get("/").text


def request_via_aiohttp(lifespan: Lifespan, respond: Responder) -> str:
    from aiohttp import test_utils, web

    async def page(request: Any) -> web.Response:
        return web.Response(text=await respond())

    async def fetch() -> str:
        app = web.Application()
        app.cleanup_ctx.append(lifespan)
        app.router.add_get("/", page)
        async with test_utils.TestClient(test_utils.TestServer(app)) as client:
            return await (await client.get("/")).text()

    return asyncio.run(fetch())


FRAMEWORKS = {  # Each test imports its own framework, which keeps test collection fast.
    "Starlette": partial(request_via_asgi, "starlette.applications", "Starlette"),
    "FastAPI": partial(request_via_asgi, "fastapi", "FastAPI"),
    "aiohttp": request_via_aiohttp,
}


@pytest.mark.rule("TR-72")
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_requests_and_handlers_share_one_loop(jms: Jms, framework: str) -> None:
    worker = Worker("amqp://broker.invalid", history="redis://history.invalid")
    booked: asyncio.Queue[tuple[str, asyncio.AbstractEventLoop]] = asyncio.Queue()

    @worker.trigger("orders")
    async def book(body: str) -> None:
        await booked.put((body, asyncio.get_running_loop()))

    async def lifespan(app: Any) -> AsyncIterator[None]:
        async with worker:
            yield

    async def respond() -> str:
        jms.send("orders", "tea")
        body, loop = await asyncio.wait_for(booked.get(), 30)
        assert loop is asyncio.get_running_loop()
        return body

    jms.isolate(worker)
    assert FRAMEWORKS[framework](lifespan, respond) == "tea"
    assert (worker.running, jms.messages("orders")) == (False, [])


def test_settled_reports_a_lifespan_that_was_never_entered(jms: Jms, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.testing.fixture.waiting.MAX_SKIPPED_TIME", 0.0)
    monkeypatch.setattr("jmsclient.testing.fixture.waiting.IDLE_TIMEOUT", 0.0)
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    jms.isolate(worker)
    jms.send("orders", "tea")
    with pytest.raises(AssertionError, match=r"(?s)all workers are idle.*enter the lifespan"):
        jms.settled()
