"""The result of stopping a worker."""

from __future__ import annotations

from dataclasses import dataclass

from jmsclient.destination import display_name
from jmsclient.trigger.pipeline.shutdown import TriggerReport


@dataclass(frozen=True, slots=True)
class StopReport:
    """The result of stopping a worker. A repeated `stop()` can return an empty report, so keep the first."""

    triggers: tuple[TriggerReport, ...]
    """For each trigger, the numbers of `finished`, `released`, `discarded` and `unfinished` messages. A read ahead message
    that was neither handled nor stored is `unfinished` if either was under way, and otherwise `discarded`. If the stop
    cancelled its async call, it is `discarded`."""
    errors: tuple[BaseException, ...] = ()
    """The errors that ended a trigger or occurred during the stop."""

    @property
    def clean(self) -> bool:
        """Whether all handlers finished within the grace period and `errors` is empty. A handler that raised has finished."""
        return not self.errors and not any(report.unfinished or report.cut_short for report in self.triggers)

    def lines(self) -> list[str]:
        """Format the report for display.

        Returns:
            One line per trigger.
        """
        return [
            f"{report.trigger}: {report.finished} finished, {report.released} given back, {report.discarded} discarded, "
            f"{report.unfinished} unfinished during shutdown"
            for report in self.triggers
        ]


def summary(report: StopReport) -> list[str]:
    """Return a line for each trigger that still had messages when the stop began. Counts of zero are left out."""
    lines = []
    for trigger in report.triggers:
        counts = {
            "finished": trigger.finished,
            "returned to the broker": trigger.released,
            "discarded": trigger.discarded,
            "unfinished": trigger.unfinished,
        }
        if text := ", ".join(f"{count} {outcome}" for outcome, count in counts.items() if count):
            lines.append(f"while {display_name(trigger.trigger)} stopped: {text}")
    return lines
