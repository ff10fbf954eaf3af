"""An order service: a request sends the order, and the same process books it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from order_queue import OrderQueue
from pydantic import BaseModel

from jmsclient import JmsClientError, Worker, aio, health


class Order(BaseModel):
    id: int
    article: str


worker = Worker(name="shop")  # uses JMSCLIENT_URL and jmsclient.toml

# These two variables stand in for your database.
booked: list[int] = []
fates: dict[int, aio.SendFate] = {}


@worker.trigger("orders", concurrency=20)
async def book(order: Order) -> None:
    await asyncio.sleep(0.001)  # a query, on the same loop as the requests
    booked.append(order.id)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with OrderQueue() as app.state.orders, worker:
        yield


app = FastAPI(lifespan=lifespan)
app.mount("/health", health(worker))  # livez, readyz and metrics


@app.post("/orders", status_code=202)
async def place(order: Order) -> dict[str, str]:
    try:
        return {"message_id": await send(order)}
    except JmsClientError as error:
        raise HTTPException(503, "Please send this order again.") from error


async def send(order: Order) -> str:
    """Send the order. Its `uuid` prevents a duplicate from being booked."""
    producer: aio.MessageProducer = await app.state.orders.producer()
    sending = producer.send(order, properties={"uuid": f"order-{order.id}"})
    try:
        return await sending
    finally:  # also when the request is cancelled
        fates[order.id] = sending.fate


@app.get("/orders/{order_id}")
async def status(order_id: int) -> dict[str, str | bool]:
    fate = fates.get(order_id, aio.SendFate.UNSENT)
    return {"last_send": fate, "booked": order_id in booked}
