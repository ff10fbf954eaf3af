"""The broker, clock and histories that a test gives a worker instead of its own. Rules: TR-33, TR-36."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, NotRequired, TypedDict

from jmsclient.clock import Clock
from jmsclient.destination import Destination
from jmsclient.history.document_history import DocumentHistory
from jmsclient.outbox import Outbox


class WorkerEnvironment(TypedDict):
    """The test services that replace a worker's own broker URL, histories, outbox, control socket and journal."""

    url: str
    clock: Clock
    error_destination: Destination | None
    """The error destination for triggers that have none. None selects the broker's default."""
    history_for: Callable[..., DocumentHistory]
    """A function that returns the replacement for a history.

    It takes the history or its URL, the namespace and optionally a test database. The worker does not close the replacement.
    """
    history: NotRequired[DocumentHistory | None]
    """The history for triggers that neither have one nor turn it off with `history=None`."""
    outbox: NotRequired[Outbox | None]
    """The outbox to relay instead of the worker's own, whose real messages must not move to the test's broker."""


class DeclaredTrigger(NamedTuple):
    """The destinations, selector and durable subscription of a trigger."""

    name: str
    destinations: tuple[Destination, ...]
    selector: str | None
    subscription: str | None = None
