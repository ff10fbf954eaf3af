"""The startup parameters that the parent of `--workers` passes to a child in its environment. They contain no secrets."""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path

from jmsclient.trigger.running import TriggerState

_VARIABLE = "_JMSCLIENT_ASSIGNMENT"


@dataclass(frozen=True, kw_only=True, slots=True)
class Assignment:
    """The triggers that one child process runs, and the URLs and socket paths that it uses."""

    triggers: dict[str, TriggerState]
    """The child's triggers with their initial states."""
    spares: list[str] = field(default_factory=list)
    """The child's triggers that the first child runs too."""
    urls: dict[str, str]
    """Maps each URL of the embedded broker to the URL that attaches to the parent process.

    Connections that handlers open then also use the parent's store.
    """
    socket_prefix: str
    """Empty if no folder is writable. The child then has no sockets and no liveness file."""

    def socket(self, purpose: str) -> str:
        """Return the path of the child's socket for `purpose`. Separate sockets keep a slow request from blocking other kinds of
        request.
        """
        return f"{self.socket_prefix}.{purpose}"

    @property
    def control_socket(self) -> str | None:
        """The path of the child's control socket."""
        return self.socket("control") if self.socket_prefix else None

    @property
    def liveness_file(self) -> Path | None:
        """The file that the child touches while it is healthy."""
        return Path(f"{self.socket_prefix}.alive") if self.socket_prefix else None

    @property
    def parent_socket(self) -> str:
        """The path of the socket on which the parent accepts requests from its children."""
        return os.path.join(os.path.dirname(self.socket_prefix), "parent")

    def as_variables(self) -> dict[str, str]:
        """Return the environment variables that pass this assignment to a child."""
        return {_VARIABLE: json.dumps(asdict(self))}


def take_assignment() -> Assignment | None:
    """Return this process's assignment, or None if it is not a child of `--workers`.

    The variable is removed from the environment, so that subprocesses do not inherit it.
    """
    text = os.environ.pop(_VARIABLE, None)
    return None if text is None else Assignment(**json.loads(text))
