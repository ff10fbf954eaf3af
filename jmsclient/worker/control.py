"""The control socket's protocol, with which other processes list a worker's triggers and change their states (TR-59)."""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from jmsclient.clock import monotonic
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.exporters.totals import HasTriggers
from jmsclient.history.names import match_trigger
from jmsclient.options import check_seconds
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker.control_socket import SOCKET_TIMEOUT, call
from jmsclient.worker.status import apply_command

VERBS = {"suspend": "suspended", "resume": "enabled", "disable": "disabled", "enable": "enabled"}
"""Maps each command to the state that it normally leads to."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TriggerRequest:
    """A request on the control socket. The field names are JSON keys.

    Args:
        do: The command: "list" or a key of `VERBS`.
        triggers: The names of the triggers.
        by: The user who sent the request.
        grace: Seconds that "disable" allows for running handlers.
    """

    do: str
    triggers: list[str]
    by: str
    grace: float

    @classmethod
    def read(cls, message: Any, known: list[str]) -> TriggerRequest:
        """Parse a decoded JSON request. An empty list of triggers selects all `known` triggers.

        Raises ConfigurationError for an unknown trigger, and KeyError, TypeError or ValueError for a malformed request.
        """
        verb = str(message["do"])
        names = [match_trigger(str(name), known) for name in message["triggers"]]
        for name in names:
            if name not in known:
                available = ", ".join(repr(display_name(other)) for other in known) or "none"
                raise ConfigurationError(f"this worker has no trigger {name!r}; available triggers: {available}")
        if verb == "list":
            return cls(do=verb, triggers=names or known, by="", grace=0.0)
        if verb not in VERBS:
            raise ValueError(f"unknown command {verb!r}; expected one of list, {', '.join(VERBS)}")
        grace = float(message.get("grace", 3.0))
        check_seconds("grace", grace)
        return cls(do=verb, triggers=names or known, by=str(message["by"]), grace=grace)

    def send(self, path: str | Path, timeout: float) -> list[dict[str, Any]]:
        """Send the request, and return the triggers' summaries. Waits for the grace period plus `timeout` seconds."""
        summaries: list[dict[str, Any]] = call(path, asdict(self), self.grace + timeout)["triggers"]
        return summaries


def send_request(path: str | Path, verb: str, triggers: list[str], *, by: str, grace: float = 3.0) -> list[dict[str, Any]]:
    """Send a command to the worker at `path`, and return the resulting summary of each trigger.

    `verb` is "list" or a key of `VERBS`. An empty list of `triggers` selects all.

    Raises:
        StoreError: No worker responds at `path`.
        ConfigurationError: The worker rejected the request.
    """
    return TriggerRequest(do=verb, triggers=triggers, by=by, grace=grace).send(path, 2 * SOCKET_TIMEOUT)


def handle_request(worker: HasTriggers, message: Any) -> dict[str, Any]:
    """Execute one request, and return the response. Errors from `TriggerRequest.read` and the triggers propagate."""
    triggers = dict(worker.triggers)
    request = TriggerRequest.read(message, list(triggers))
    chosen = [triggers[name] for name in request.triggers]
    if request.do != "list":
        for trigger in chosen:
            apply_command(trigger, request.do, request.by, grace=request.grace)
        _wait_for_state(chosen, VERBS[request.do])
    return {"triggers": [_summary(trigger) for trigger in chosen]}


def _wait_for_state(triggers: list[RunningTrigger], state: str) -> None:
    """Wait up to one second for the triggers to reach `state`.

    A pipeline changes its state asynchronously. A trigger may also stay suspended for another reason, such as a history outage.
    """
    end = monotonic() + 1.0
    while any(trigger.state != state for trigger in triggers) and monotonic() < end:
        time.sleep(0.005)


def _summary(trigger: RunningTrigger) -> dict[str, Any]:
    return {
        "name": trigger.declaration.name,
        "destination": str(trigger.declaration.destination),
        "state": trigger.state,
        "running": trigger.running,
        "reason": trigger.reason,
        "role": trigger.role,
        "active_replica": trigger.active_replica,
        "counters": trigger.counters,
        "read_ahead": trigger.read_ahead_buffers,
        "discarded": trigger.buffer["discarded"],
    }
