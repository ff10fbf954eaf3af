"""Stops receiving while too many messages wait in lines, because each further one may fill the history.

Requires the pipeline lock. Rules: TR-88.
"""

from __future__ import annotations

import logging

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.trigger.pipeline import parked
from jmsclient.trigger.reruns.watch import RerunWatch
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.demand import Pause

MAX_FOLLOWERS = 100_000
RESUME_FRACTION = 0.9


class LineLimit:
    """Pauses a lane's fetching. Its buffered and decided messages still run."""

    def __init__(self, context: TriggerContext, watch: RerunWatch) -> None:
        self._context = context
        self._watch = watch
        self._is_reached = False

    def tick(self, now: float) -> None:
        followers, demand = self._watch.followers, self._context.demand
        if not self._is_reached and followers >= MAX_FOLLOWERS:
            self._is_reached = True
            demand.pause(Pause.LINES)
            demand.drain()
            self._warn(followers)
        elif self._is_reached and followers < RESUME_FRACTION * MAX_FOLLOWERS:
            self._is_reached = False
            demand.resume(Pause.LINES)

    def deadlines(self) -> list[float]:
        """Return the time of the next check, because another replica may shorten the lines."""
        return [self._context.clock.monotonic() + parked.POLL_INTERVAL] if self._is_reached else []

    def _warn(self, followers: int) -> None:
        name = self._context.declaration.name
        text = (
            f"trigger {display_name(name)!r} stops receiving until fewer messages wait behind parked ones, of which there are "
            f"{followers:,}; `jmsclient in-doubt list` shows which messages need a person"
        )
        emit("trigger", "lines_full", text, level=logging.WARNING, trigger=name, count=followers)
