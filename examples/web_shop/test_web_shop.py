"""Tests the order service on the broker and history of the `jms` fixture."""

import asyncio
import random
from collections import Counter
from pathlib import Path

import pytest
from fastapi.testclient import TestClient
from httpx2 import ASGITransport, AsyncClient
from web_shop import app, booked, fates, lifespan, worker

from jmsclient.testing import Jms

ORDERS = range(1000)
TIMES_BOOKED = {"unsent": {0}, "confirmed": {1}, "in doubt": {0, 1}}


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Find jmsclient.toml, wherever pytest was started."""
    monkeypatch.chdir(Path(__file__).parent)


@pytest.fixture(autouse=True)
def empty_shop(settings: None, jms: Jms) -> None:
    booked.clear()
    fates.clear()
    jms.isolate(worker)


def test_duplicate_order_is_booked_once(jms: Jms) -> None:
    with TestClient(app) as client:
        for _ in range(2):
            client.post("/orders", json={"id": 17, "article": "tea"})
        jms.settled()
        status = client.get("/orders/17").json()
    assert status == {"last_send": "confirmed", "booked": True}
    assert booked == [17]


async def post(client: AsyncClient, order: int, *, cancel: bool = False) -> bool:
    """Place an order and return whether the request got a response."""
    body = {"id": order, "article": "tea"}
    request = asyncio.create_task(client.post("/orders", json=body))
    if cancel:
        for _ in range(random.randint(1, 3)):  # event loop iterations
            await asyncio.sleep(0)
        request.cancel()
    await asyncio.wait([request])
    if not request.cancelled():
        request.result().raise_for_status()
    return not request.cancelled()


async def place_all(client: AsyncClient) -> set[int]:
    """Place all orders, 100 at a time, and return the cancelled orders."""
    limit = asyncio.Semaphore(100)

    async def customer(order: int) -> bool:
        async with limit:
            return await post(client, order, cancel=order % 3 == 0)

    responded = await asyncio.gather(*map(customer, ORDERS))
    return {order for order in ORDERS if not responded[order]}


async def run_load_test(jms: Jms) -> None:
    client = AsyncClient(transport=ASGITransport(app), base_url="http://shop")
    async with lifespan(app), client:
        await app.state.orders.producer()
        cancelled = await place_all(client)
        await post(client, -1)  # this send follows all pending sends
        sent = await asyncio.to_thread(jms.sent, "orders")  # waits for the handlers
        assert len(sent) == len(booked), "the history had no duplicate to hide"
        times = Counter(booked)
        for order in ORDERS:
            allowed = TIMES_BOOKED[fates.get(order, "unsent")]
            assert times[order] in (allowed if order in cancelled else {1})
        print("cancelled:", Counter(str(fates.get(order)) for order in cancelled))
        assert len({fates.get(order) for order in cancelled}) > 1

        # The customers whose requests were cancelled order again.
        await asyncio.gather(*(post(client, order) for order in cancelled))
        await asyncio.to_thread(jms.settled)
        assert sorted(booked) == [-1, *ORDERS]


def test_each_order_is_booked_once_despite_cancelled_requests(jms: Jms) -> None:
    asyncio.run(run_load_test(jms))
