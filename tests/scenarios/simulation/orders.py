"""Records what really happened to each order and each handler run, independently of the broker and the history."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field

from jmsclient.history import Park, ParkedMessage
from jmsclient.message.envelope import decode
from tests.scenarios.simulation.scheduler import Process


@dataclass(eq=False)
class Run:
    """One order in one call of the handler. The messages that it sends have its `name` as their body."""

    name: str
    order: Order
    worker: Process
    started: float
    ended: float = math.inf
    outcome: str = "cut off"
    """The result: "cut off", "returned" or "failed".

    A run has failed if its handler, middleware, timeout or a refused send caused an error before any commit.
    """
    call: list[Run] = field(default_factory=list)
    """The runs of its call, in the order of the batch."""
    oversized: bool = False
    committed: bool = False
    """Whether the database has committed its `HistoryTransaction`."""
    committed_at: float = 0.0
    sent_before_error: int | None = None
    """How many messages its commit callback had sent when it raised."""


@dataclass(eq=False)
class Order:
    name: str
    customer: str
    persistent: bool
    sent: int = 0
    permits: int = 0
    """The number of times that a resolver or the operator allowed the order to run, although it may have run before."""
    has_failed: bool = False
    """Whether the application has raised an error for it, in a run or before one."""
    suppressed: bool = False
    """Whether middleware has suppressed an application error for the order."""
    runs: list[Run] = field(default_factory=list)


def order_in(text: str) -> str:
    """Return the name of the order in a history id or a run's name."""
    return re.search(r"\bo\d+", text)[0]


def parked_order(parked: ParkedMessage | Park) -> str:
    """Return the name of a parked order. A message id does not show it, because two orders may share one."""
    return decode(parked.envelope).body() if parked.id.startswith("ID:") else order_in(parked.id)
