"""The simulated `on_duplicate` function. It sends a receipt, and sometimes fails or is slow."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from jmsclient import Delivery, Queue, Status, TransientError
from tests.scenarios.simulation.world import World

RECEIPTS = Queue("receipts")


class Responder:
    """Its failures are not recorded on the orders, so the invariants report any dead letter or rerun that they cause."""

    def __init__(self, world: World, config: SimpleNamespace) -> None:
        self._world = world
        self._config = config
        self.statuses: set[Status] = set()

    def function(self) -> Callable[..., Any]:
        return self._answer if self._config.handler == "plain" else self._answer_async

    def _answer(self, order: str, delivery: Delivery) -> None:
        self._world.scheduler.sleep(self._begin(order, delivery))

    async def _answer_async(self, order: str, delivery: Delivery) -> None:
        await asyncio.sleep(self._begin(order, delivery))

    def _begin(self, order: str, delivery: Delivery) -> float:
        """Queue the receipt or fail, and return how long the call takes."""
        world = self._world
        self.statuses.add(delivery.status)
        delivery.send(RECEIPTS, order)
        world.fault_point("handler", world.scheduler.current.process, "answers a duplicate of", order)
        if world.chance(0.3):
            raise world.random.choice((TransientError, ValueError))("on_duplicate fails")
        return 0 if world.faults_stopped else world.random.choice((0, 0, 0.05, 1))
