"""What is to be opened where a provider ends the whole link, with an error, rather than open one thing that it does not want.

A backend tells by what the calls to open something raise. Where one was unanswered, it raises what the provider's error stands for,
from the ConnectionLostError: opened again, it would end the next link too. Where several were, each raises OpeningLostError, and on
the next links they are opened one by one, so that it shows which one it is. A link that merely broke is a ConnectionLostError to
all. It must not know what is opened, nor how links are made.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from jmsclient.deprecated import forward_deprecated_members, forward_deprecated_names
from jmsclient.errors import ConnectionLostError, RequestTimeoutError, ResourceAllocationError


class OpeningLostError(ConnectionLostError):
    """The provider ended the link with an error while it had several things to open; one of them may be why."""


class QueueUnavailableError(ResourceAllocationError):
    """The queue exists, but the cluster node that hosts it is down. A later attempt may succeed."""


def caused_disconnect(error: BaseException) -> bool:
    """Whether the provider ended the link because of the call that raised this."""
    return isinstance(error.__cause__, ConnectionLostError) and not isinstance(error, ConnectionLostError)


@forward_deprecated_members
class OpeningGate:
    """How links of one connection are opened: any number at once, until a provider has ended a link without showing which one it
    did not want; from then on one at a time. `wait(condition, deadline)` and `changed()` are the connection's way to wait.
    Thread-safe."""

    def __init__(self, wait: Callable[[Callable[[], object], float | None], bool], changed: Callable[[], None]) -> None:
        self._wait = wait
        self._changed = changed
        self._one_by_one = False
        self._free = [True]  # popped by whoever opens something: one atomic call, no lock

    @contextmanager
    def enter(self, deadline: float | None) -> Iterator[None]:
        """A context to be in while something is opened. Waits on the caller's thread. Raises RequestTimeoutError."""
        alone = self._one_by_one
        if alone and not self._wait(self._take, deadline):
            raise RequestTimeoutError(
                "timed out waiting to open a consumer or producer: "
                "they are opened one at a time since the broker closed a connection"
            )
        try:
            yield
        except OpeningLostError:
            self._one_by_one = True
            raise
        finally:
            if alone:
                self._free.append(True)
                self._changed()

    def _take(self) -> bool:
        try:
            return self._free.pop()
        except IndexError:
            return False


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
