"""Records how long and why some work has been blocked, for readiness checks and metrics."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.clock import Clock


class Standstill:
    """A period in which some work is blocked, for example by an unreachable broker. It starts when this object is created.

    `cause` describes the reason. The object's owner updates it, and any thread may read it.
    """

    __slots__ = ("_clock", "_since", "cause")

    def __init__(self, clock: Clock, cause: str) -> None:
        self._clock = clock
        self._since = clock.monotonic()
        self.cause = cause

    @property
    def seconds(self) -> float:
        """The number of seconds for which the work has been blocked."""
        return self._clock.monotonic() - self._since


def longest_standstill(standstills: Iterable[Standstill]) -> Standstill | None:
    """Return the standstill that began first, if there is any."""
    return min(standstills, key=lambda standstill: standstill._since, default=None)
