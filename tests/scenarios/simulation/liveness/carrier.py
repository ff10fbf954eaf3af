"""The outside service of a liveness schedule, with its calls, its lookup and its status page."""

from __future__ import annotations

from jmsclient import Done, NotDone, TransientNoEffectError
from tests.scenarios.simulation.liveness.book import BUSY_CUSTOMER, BookedOrder, OrderBook
from tests.scenarios.simulation.world import World

CLIENT_TIMEOUT = 5.0
FLAKY_SHARE = 0.4
DOWN = ("errors", "hangs", "refusals")
"""The outages that fail every call and lookup, and that the status page shows."""

Answer = tuple[float, object]
"""The seconds that a request takes, and its result or exception."""


class Carrier:
    """Answers according to `outage`.

    With "errors" and "hangs", the outcome of each call is unknown. With "refusals", no call has an effect. With "flaky", some
    calls have an unknown outcome. With "one_error", one call of the busy customer has, and the lookup fails for that order.
    """

    def __init__(self, world: World, book: OrderBook, call_seconds: float) -> None:
        self._outage: str | None = None
        self._unlucky: BookedOrder | None = None
        self._world = world
        self._book = book
        self._call_seconds = call_seconds

    def begin_outage(self, outage: str) -> None:
        self._outage = outage

    def end_outage(self) -> None:
        self._outage = self._unlucky = None

    def is_up(self) -> bool:
        return self._outage not in DOWN

    def call(self, order: BookedOrder, step: int) -> Answer:
        error = self._error_of_call(order)
        if error is None or (isinstance(error, OSError) and self._world.chance(0.5)):
            self._book.note_effect(order, step)
        self._world.log("calls step", step, "of", order.name, error or "")
        return self._seconds(), error

    def look_up(self, order: BookedOrder, step: int) -> Answer:
        fails = self._outage in DOWN or order is self._unlucky
        order.failed_lookups = order.failed_lookups + 1 if fails else 0
        result = OSError("503") if fails else Done() if step in order.effects else NotDone()
        self._world.log("looks up step", step, "of", order.name, result)
        return self._seconds(), result

    def _error_of_call(self, order: BookedOrder) -> Exception | None:
        if self._outage == "refusals":
            return TransientNoEffectError("429")
        if self._outage == "one_error" and self._unlucky is None and order.customer == BUSY_CUSTOMER:
            self._unlucky = order
            return OSError("503")
        if self._outage in DOWN or (self._outage == "flaky" and self._world.chance(FLAKY_SHARE)):
            return OSError("503")
        return None

    def _seconds(self) -> float:
        return CLIENT_TIMEOUT if self._outage == "hangs" else self._call_seconds
