"""Provides `jmsclient.concurrency.waits` under the import path and names that earlier releases used."""

from typing import TYPE_CHECKING, Any, Protocol

from jmsclient.clock import Wakeup
from jmsclient.concurrency.waits import F, P, T, WaitForWakeup, WaitSteps, steps_of, waits
from jmsclient.deprecated import forward_deprecated_names

__all__ = ["BellHolder", "F", "P", "Rung", "T", "WaitSteps", "steps_of", "waits"]


class BellHolder(Protocol):
    """The `WakeupHolder` of earlier releases, kept for compatibility. It stores its wakeup in the attribute `bell`."""

    bell: Wakeup


class Rung(WaitForWakeup):
    """The `WaitForWakeup` of earlier releases, kept for compatibility.

    It reads the wakeup from the attribute `bell` of its holder.
    """

    __slots__ = ()
    holder: Any

    @property
    def wakeup(self) -> Wakeup:
        holder: BellHolder = self.holder
        return holder.bell

    @wakeup.setter
    def wakeup(self, wakeup: Wakeup) -> None:
        self.holder.bell = wakeup


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
    __all__ += ["apart", "later", "on_a_loop", "wait_here"]  # noqa: F822
