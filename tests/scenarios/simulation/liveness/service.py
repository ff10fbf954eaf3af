"""The application of a liveness schedule: the trigger of examples/parcels/shipments.py, with a step for each call."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from jmsclient import Delivery, Queue, Worker, resolved_by
from tests.scenarios.simulation.application import ORDERS, TRIGGER
from tests.scenarios.simulation.liveness.book import BookedOrder, OrderBook
from tests.scenarios.simulation.liveness.carrier import Answer, Carrier
from tests.scenarios.simulation.liveness.plan import Plan
from tests.scenarios.simulation.world import World

SHIPPED = Queue("shipped")
USUAL_STEPS, LONG_STEPS = 2, 40


class ShippingService:
    config = SimpleNamespace(enabled=True, delivery_delay=None, outbox=False)
    """The settings that a `Host` reads."""

    def __init__(self, world: World, plan: Plan, book: OrderBook, carrier: Carrier) -> None:
        self._world = world
        self._plan = plan
        self._book = book
        self._carrier = carrier

    def declare(self, worker: Worker) -> None:
        plan = self._plan
        if plan.concurrency == 1:
            order = {"ordered": True}
        else:
            order = {"order_by": "customer", "concurrency": plan.concurrency} | ({} if plan.asks_for_order else {"ordered": False})
        trigger = worker.trigger(
            ORDERS,
            name=TRIGGER,
            in_doubt="run",
            retry=5,
            on_retry_failure="suspend",
            monitor=self._carrier.is_up,
            timeout=300,  # well above the calls of a long order on a slow host
            **order,
        )
        trigger(self._async_handler() if plan.is_async else self._plain_handler())

    def _plain_handler(self) -> Callable[[Delivery], None]:
        orders, carrier = self._book.orders, self._carrier

        def wait_for(answer: Answer) -> Any:
            self._world.scheduler.sleep(answer[0])
            return _result_of(answer)

        def find(name: str, step: int) -> Any:
            return wait_for(carrier.look_up(orders[name], step))

        @resolved_by(find, after=self._plan.after)
        def post(name: str, step: int) -> None:
            wait_for(carrier.call(orders[name], step))

        def ship(delivery: Delivery) -> None:
            order = self._begin(delivery)
            for step in range(order.steps):
                delivery.once(f"parcel-{step}", post, order.name, step)
                self._book.note_step_passed(order, step)
            self._end(delivery, order)

        return ship

    def _async_handler(self) -> Callable[[Delivery], Any]:
        orders, carrier = self._book.orders, self._carrier

        async def wait_for(answer: Answer) -> Any:
            await asyncio.sleep(answer[0])
            return _result_of(answer)

        async def find(name: str, step: int) -> Any:
            return await wait_for(carrier.look_up(orders[name], step))

        @resolved_by(find, after=self._plan.after)
        async def post(name: str, step: int) -> None:
            await wait_for(carrier.call(orders[name], step))

        async def ship(delivery: Delivery) -> None:
            order = self._begin(delivery)
            for step in range(order.steps):
                await delivery.once(f"parcel-{step}", post, order.name, step)
                self._book.note_step_passed(order, step)
            self._end(delivery, order)

        return ship

    def _begin(self, delivery: Delivery) -> BookedOrder:
        order = self._book.orders[delivery.message.text]
        self._book.note_run(order)
        return order

    def _end(self, delivery: Delivery, order: BookedOrder) -> None:
        if self._plan.sends:
            delivery.send(SHIPPED, order.name, properties={"uuid": f"shipped-{order.name}"})
        self._book.note_finished(order)


def _result_of(answer: Answer) -> object:
    if isinstance(answer[1], Exception):
        raise answer[1]
    return answer[1]
