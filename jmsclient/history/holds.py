"""The interface for holds: a store that was emptied under a running worker keeps its triggers waiting for an operator (TR-53.3)."""

from __future__ import annotations

from typing import NamedTuple, Protocol


class HoldState(NamedTuple):
    """Whether a trigger is held, as of this generation of the store."""

    generation: bytes
    is_held: bool


class HoldStore(Protocol):
    """The holds of one namespace. Thread-safe."""

    def generation(self, trigger: str) -> bytes | None:
        """Return a value that changes whenever a hold may begin, as of the last response, or None before that. Does not block."""

    def triggers(self) -> dict[str, bool]:
        """Return each trigger that was held since the last emptying, and whether it still is. Raises HistoryUnavailableError."""

    def update(self, trigger: str, known: bytes | None, history_ttl: float, *, resume: bool) -> HoldState:
        """Hold the trigger if the store was emptied since the generation `known`, or if another trigger has found it emptied.

        With `resume`, end the hold instead, for all workers. Raises HistoryUnavailableError.
        """
