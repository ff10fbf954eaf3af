"""Records what happens to each order of a liveness schedule, independently of the broker and the history.

It reports a call that takes effect twice or out of order, and knows for how long an order has waited without a reason.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from tests.scenarios.simulation.world import World

BUSY_CUSTOMER = "busy"


@dataclass(eq=False, kw_only=True, slots=True)
class BookedOrder:
    number: int
    customer: str
    steps: int
    excused_at: float
    """The last time at which the order had a reason to wait for its first run."""
    effects: set[int] = field(default_factory=set)
    runs: int = 0
    steps_passed: int = 0
    """The most steps that a run has got past."""
    runs_without_progress: int = 0
    failed_lookups: int = 0
    """The number of lookups in a row that have failed."""
    was_parked: bool = False
    is_finished: bool = False

    @property
    def name(self) -> str:
        return f"o{self.number}"

    def __str__(self) -> str:
        return f"{self.name} of {self.customer} ({self.steps_passed} of {self.steps} steps in {self.runs} runs)"


class OrderBook:
    """All orders of one schedule. `report` takes the name of a broken promise, and the details."""

    def __init__(self, world: World, report: Callable[[str, str], None]) -> None:
        self.orders: dict[str, BookedOrder] = {}
        self._unfinished: dict[str, deque[BookedOrder]] = {}
        self._world = world
        self.report = report

    def add(self, customer: str, steps: int) -> BookedOrder:
        order = BookedOrder(number=len(self.orders) + 1, customer=customer, steps=steps, excused_at=self._world.scheduler.now)
        self.orders[order.name] = order
        self._unfinished.setdefault(customer, deque()).append(order)
        return order

    def backlog(self, customer: str = BUSY_CUSTOMER) -> deque[BookedOrder]:
        """Return a customer's unfinished orders, oldest first."""
        return self._unfinished.get(customer, deque())

    def next_orders(self) -> Iterator[BookedOrder]:
        """Yield each customer's oldest unfinished order."""
        return (orders[0] for orders in self._unfinished.values())

    def count_unfinished(self) -> int:
        return sum(map(len, self._unfinished.values()))

    def note_run(self, order: BookedOrder) -> None:
        self._world.log("runs", order.name, "of", order.customer)
        order.runs += 1
        order.runs_without_progress += 1

    def note_effect(self, order: BookedOrder, step: int) -> None:
        if step in order.effects:
            self.report("once", f"step {step} of {order} took effect twice")
        elif (first := self.backlog(order.customer)[0]) is not order:
            self.report("in_order", f"{order} overtook {first}")
        order.effects.add(step)
        self._excuse_others(order)

    def note_step_passed(self, order: BookedOrder, step: int) -> None:
        if step not in order.effects:
            self.report("once", f"step {step} of {order} was skipped")
        if step >= order.steps_passed:
            order.steps_passed = step + 1
            order.runs_without_progress = 0

    def note_parked(self, order: BookedOrder) -> None:
        if not order.was_parked:
            self._excuse_others(order)
        order.was_parked = True

    def note_finished(self, order: BookedOrder) -> None:
        if order.is_finished:  # a kill has kept the worker from recording the first run
            return
        self._world.log("finishes", order.name)
        order.is_finished = True
        backlog = self._unfinished[order.customer]
        backlog.remove(order)
        if backlog:
            backlog[0].excused_at = self._world.scheduler.now
        else:
            del self._unfinished[order.customer]

    def _excuse_others(self, moving: BookedOrder) -> None:
        """Let all orders wait for a line that catches up, and each order for those that are ahead of it in the queue."""
        for order in self.next_orders():
            if moving.was_parked or moving.number < order.number:
                order.excused_at = self._world.scheduler.now
