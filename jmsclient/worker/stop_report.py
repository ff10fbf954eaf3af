"""The result of stopping a worker."""

from __future__ import annotations

from dataclasses import dataclass

from jmsclient.trigger.pipeline.shutdown import TriggerReport


@dataclass(frozen=True, slots=True)
class StopReport:
    """The result of stopping a worker."""

    triggers: tuple[TriggerReport, ...]
    """For each trigger, the numbers of `finished`, `released`, `discarded` and `unfinished` messages."""
    errors: tuple[BaseException, ...] = ()
    """The errors that ended a trigger or occurred during the stop."""

    @property
    def clean(self) -> bool:
        """Whether all handlers finished within the grace period and nothing failed."""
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
