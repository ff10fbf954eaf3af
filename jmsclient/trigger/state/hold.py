"""Tracks whether a trigger waits for an operator, because its history was emptied while a worker ran.

The store keeps the hold, so that it applies to all workers and outlasts their restarts. Thread-safe. Rules: TR-53.3.
"""

from __future__ import annotations

import threading

from jmsclient.clock import Clock
from jmsclient.history.holds import HoldStore
from jmsclient.trigger.declaration.spec import Declaration

POLL_INTERVAL = 2.0
"""Seconds between a held trigger's checks for a resume in another worker."""


class Hold:
    """One trigger's copy of its hold. It queries the store only while it is held, or after the store's generation has changed."""

    def __init__(self, store: HoldStore, declaration: Declaration, clock: Clock) -> None:
        self._store = store
        self._trigger = declaration.name
        self._history_ttl = declaration.history_ttl
        self._clock = clock
        self._lock = threading.Lock()  # lets one lane at a time query the store
        self._generation_at_start = store.generation(self._trigger)
        self._generation: bytes | None = None
        self._should_resume = False
        self.is_held = False
        self.poll_at = 0.0
        self.resumed_by: str | None = None
        """The actor who has ended the hold in this worker."""

    @property
    def may_have_begun(self) -> bool:
        """Whether the store has reported a change since the last `update`. Does not block."""
        return self._store.generation(self._trigger) != self._generation

    def update(self) -> bool:
        """Query the store if that is due, and return whether the trigger is held. Raises HistoryUnavailableError."""
        if not self.may_have_begun and not self.is_held:
            return False
        with self._lock:
            has_changed = self.may_have_begun
            if has_changed:  # the operator has not seen this loss
                self._should_resume = False
                self.resumed_by = None
            should_resume = self._should_resume
            if has_changed or should_resume or self._clock.monotonic() >= self.poll_at:
                known = self._generation or self._generation_at_start
                state = self._store.update(self._trigger, known, self._history_ttl, resume=should_resume)
                self.is_held = state.is_held  # before the generation, because other lanes read both without the lock
                self._generation = state.generation
                self.poll_at = self._clock.monotonic() + POLL_INTERVAL
            if not self.is_held:
                self._should_resume = False
            return self.is_held

    def resume(self, actor: str) -> None:
        """Make the next `update` end the hold, if the trigger is held. Does not block."""
        if self.is_held:
            self.resumed_by = actor
            self._should_resume = True


def hold_store_of(declaration: Declaration) -> HoldStore | None:
    """Return the store of the trigger's hold, or None if its history has none or the trigger would also run without its history."""
    return declaration.history.holds if declaration.history is not None and declaration.needs_history else None


def hold_of(declaration: Declaration, clock: Clock) -> Hold | None:
    """Return the trigger's hold, or None if it cannot be held."""
    store = hold_store_of(declaration)
    return None if store is None else Hold(store, declaration, clock)
