"""What a backend tells that measured its provider: what was seen, beside what the library takes for granted about it.

Source: the command `jmsclient probe`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from jmsclient.deprecated import forward_deprecated_members
from jmsclient.transport.contract import Peer

Value = bool | str | None
_CAREFUL: Mapping[str, Value] = {
    "drain": "may_miss",
    "count_after_loss": "unspecified",
    "order_of_mixed_persistence": False,
    "forgets_what_it_sent": True,
    "no_prefetch": False,
}
"""The answers that rely on nothing."""


@forward_deprecated_members
@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeRequest:
    """`queue`: an empty one to use, where clients can make none; None: one is made. `error_queue`: where the provider puts what was
    rejected, to be looked into for our own messages only. `tell` hears what is measured now."""

    queue: str | None = None
    error_queue: str | None = None
    on_progress: Callable[[str], None] = lambda _: None


@forward_deprecated_members
@dataclass(frozen=True, kw_only=True, slots=True)
class Finding:
    """One habit of a provider. `measured` is None where it could not be measured, and `seen` says why; `assumed` is what a
    connection goes by without a file."""

    name: str
    question: str
    measured: Value
    assumed: Value
    observation: str

    @property
    def is_conservative(self) -> bool:
        """The library relies on less than what was seen: some tries do not show that something never happens."""
        return self.measured != self.assumed and _CAREFUL.get(self.name) == self.assumed

    @property
    def differs(self) -> bool:
        """The library goes by something else than what was seen."""
        return self.measured is not None and self.measured != self.assumed and not self.is_conservative


@forward_deprecated_members
@dataclass(frozen=True, kw_only=True, slots=True)
class ProbeReport:
    """Everything that was found, and `left`: what had to be left at the provider. `document` is what the file says that makes a
    connection go by what was measured."""

    peer: Peer
    findings: tuple[Finding, ...]
    leftovers: tuple[str, ...] = ()
    document: Mapping[str, Any] = field(default_factory=dict)
