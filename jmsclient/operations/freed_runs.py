"""Finds the handler calls that an operator has freed, and that are still running without a lease (OP-11)."""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.errors import IllegalStateError
from jmsclient.history.results import ParkedMessage
from jmsclient.operations.console.process_snapshot import ProcessSnapshot


def freed_run_warning(processes: Iterable[ProcessSnapshot], parked: ParkedMessage) -> str | None:
    """Return where a freed handler is still running this message, or None."""
    warnings = (
        f"its freed handler is still running in {run['where']} on {process.name}"
        for process in processes
        for trigger in process.status["triggers"]
        for run in trigger["freed_runs"]
        if process.state != "dead" and (trigger["name"], run["id"]) == (parked.trigger, parked.id)
    )
    return next(warnings, None)


def check_no_freed_run(processes: Iterable[ProcessSnapshot], parked: ParkedMessage) -> None:
    """Raise IllegalStateError while the message's step can still happen, so that nobody can know that it did not."""
    if warning := freed_run_warning(processes, parked):
        raise IllegalStateError(f"{warning}, so the step can still happen; wait for that call, or restart the worker")
