"""What is said on a worker's control socket: other processes look at its triggers there and change their states (TR-59).

Must not know what a state is: it calls what `worker.triggers[name]` has.
"""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.exporters.totals import HasTriggers
from jmsclient.options import check_seconds
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker.control_socket import SOCKET_TIMEOUT, call
from jmsclient.worker.trigger_names import match_trigger

VERBS = {"suspend": "suspended", "resume": "enabled", "disable": "disabled", "enable": "enabled"}
"""What may be done, and which state that leads to, if nothing else is in the way."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TriggerRequest:
    """Somebody (`by`) has the worker `do` something, `list` or one of VERBS; `grace` seconds are for `disable`."""

    do: str
    triggers: list[str]
    by: str
    grace: float

    @classmethod
    def read(cls, message: Any, known: list[str]) -> TriggerRequest:
        """What a peer has said, where no name means all `known` triggers. Raises ConfigurationError, and for a request of another
        shape KeyError, TypeError or ValueError."""
        verb, names = str(message["do"]), [match_trigger(str(item), known) for item in message["triggers"]]
        for name in names:
            if name not in known:
                raise ConfigurationError(
                    f"this worker has no trigger {name!r}; available triggers: {', '.join(map(repr, known)) or 'none'}"
                )
        if verb == "list":
            return cls(do=verb, triggers=names or known, by="", grace=0.0)
        if verb not in VERBS:
            raise ValueError(f"unknown command {verb!r}; expected one of list, {', '.join(VERBS)}")
        grace = float(message.get("grace", 3.0))
        check_seconds("grace", grace)
        return cls(do=verb, triggers=names or known, by=str(message["by"]), grace=grace)

    def send(self, path: str | Path, timeout: float) -> list[dict[str, Any]]:
        """As `send_request`; the worker has `timeout` seconds beyond the grace."""
        summaries: list[dict[str, Any]] = call(path, asdict(self), self.grace + timeout)["triggers"]
        return summaries


def send_request(path: str | Path, verb: str, triggers: list[str], *, by: str, grace: float = 3.0) -> list[dict[str, Any]]:
    """Have the worker that listens at `path` `verb` something (`list`, or one of VERBS) to these triggers, [] for all. Returns each
    of them as it is then. Raises StoreError where no worker listens there, ConfigurationError with what the worker says is
    wrong."""
    return TriggerRequest(do=verb, triggers=triggers, by=by, grace=grace).send(path, 2 * SOCKET_TIMEOUT)


def handle_request(worker: HasTriggers, message: Any) -> dict[str, Any]:
    """Carry out one request. Raises what `TriggerRequest.read` and the triggers do."""
    triggers = dict(worker.triggers)
    request = TriggerRequest.read(message, list(triggers))
    chosen = [triggers[name] for name in request.triggers]
    if request.do != "list":
        for trigger in chosen:
            _change_state(trigger, request)
        _wait_for_state(chosen, VERBS[request.do])
    return {"triggers": [_summary(item) for item in chosen]}


def _change_state(trigger: RunningTrigger, request: TriggerRequest) -> None:
    if request.do == "disable":
        trigger.disable(request.grace, request.by)
    else:
        getattr(trigger, request.do)(request.by)


def _wait_for_state(triggers: list[RunningTrigger], state: str) -> None:
    """Wait for the triggers to reach `state`, a second at most: a suspension is the pipeline's to begin, and another reason may
    keep one from being over."""
    end = time.monotonic() + 1.0
    while any(item.state != state for item in triggers) and time.monotonic() < end:
        time.sleep(0.005)


def _summary(trigger: RunningTrigger) -> dict[str, Any]:
    return {
        "name": trigger.declaration.name,
        "destination": str(trigger.declaration.destination),
        "state": trigger.state,
        "running": trigger.running,
        "reason": trigger.reason,
        "counters": trigger.counters,
    }
