"""Lists what the sweep varies, and decides at which step of a play the connection is cut."""

import threading
from collections import Counter
from dataclasses import dataclass
from typing import Literal

Side = Literal["before", "after"]
Listener = Literal["early", "late", "never"]
SIDES: tuple[Side, ...] = ("before", "after")
LISTENERS: tuple[Listener, ...] = ("early", "late", "never")


@dataclass(frozen=True)
class TriggerKind:
    concurrency: int
    is_transacted: bool


TRIGGERS = {
    "serial": TriggerKind(1, is_transacted=False),
    "concurrent": TriggerKind(3, is_transacted=False),
    "transacted": TriggerKind(3, is_transacted=True),
}


@dataclass(frozen=True)
class Cut:
    """A loss of the connection, on one side of a step's effect. `listener` says when the ExceptionListener reports it."""

    step: str
    side: Side
    listener: Listener

    def __str__(self) -> str:
        return f"{self.side} {self.step}, listener {self.listener}"


class Plan:
    """Follows the remote calls of one play. Thread-safe.

    A step such as "work/commit#2" is the second commit of the phase "work". Threads take their turns in any order, but that
    changes few such names.
    """

    def __init__(self, cut: Cut | None) -> None:
        self.cut = cut
        self.steps: list[str] = []
        self.has_met_step = False
        """Whether the step of the cut has begun."""
        self.is_cut = threading.Event()
        """The network sets it once the connection has gone."""
        self._lock = threading.Lock()  # guards `steps`, `has_met_step` and the attributes below
        self._phase: str | None = "work"
        self._counts: Counter[str] = Counter()

    def begin(self, phase: str | None) -> None:
        """Begin a phase. With None, calls do not count as steps."""
        with self._lock:
            self._phase = phase

    def side_of_cut(self, call: str) -> Side | None:
        """Count a call. Return the side on which it must be cut, or None."""
        with self._lock:
            if self._phase is None:
                return None
            kind = f"{self._phase}/{call}"
            self._counts[kind] += 1
            self.steps.append(step := f"{kind}#{self._counts[kind]}")
            if self.cut is None or step != self.cut.step:
                return None
            self.has_met_step = True
        return self.cut.side
