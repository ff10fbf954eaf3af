"""A billing service: every order that a request commits gets exactly one invoice."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from jmsclient import Worker, health
from jmsclient.history import SqlHistory
from jmsclient.outbox import Outbox

CREDIT_LIMIT = 100_000


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    cents: Mapped[int]


class Invoice(Base):
    __tablename__ = "invoices"
    number: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int]
    cents: Mapped[int]


class NewOrder(BaseModel):
    id: int
    cents: int


engine = create_async_engine(os.environ["DATABASE_URL"], pool_pre_ping=True)
history = SqlHistory(engine, namespace="billing")
outbox = Outbox(history)
worker = Worker(name="billing", history=history, outbox=outbox)  # uses JMSCLIENT_URL


@worker.trigger("orders", concurrency=8, lease=5)
async def bill(order: NewOrder, session: AsyncSession) -> None:
    session.add(Invoice(order_id=order.id, cents=order.cents))


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as connection:  # in production, use migrations
        await connection.run_sync(Base.metadata.create_all)
    await asyncio.to_thread(outbox.create_tables)
    async with worker:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)
app.mount("/health", health(worker))  # livez, readyz and metrics


@app.post("/orders", status_code=202)
async def place(order: NewOrder) -> None:
    async with AsyncSession(engine) as session, session.begin():
        if await session.get(Order, order.id) is not None:
            return  # the client got no response and has repeated its request
        session.add(Order(id=order.id, cents=order.cents))
        await outbox.send_async("orders", order, connection=session)
        if order.cents > CREDIT_LIMIT:  # rolls back the order and its message
            raise HTTPException(402, "This order exceeds your credit limit.")


@app.get("/orders/{order_id}/invoices")
async def invoices(order_id: int) -> list[int]:
    async with AsyncSession(engine) as session:
        numbers = select(Invoice.number).where(Invoice.order_id == order_id)
        return list(await session.scalars(numbers))
