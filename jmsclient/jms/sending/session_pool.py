"""The pool of sending sessions behind `Connection.send`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from threading import TIMEOUT_MAX
from typing import Generic, TypeVar

from jmsclient.destination import Destination, display_name
from jmsclient.errors import ResourceAllocationError

S = TypeVar("S")
T = TypeVar("T")


class SessionPool(Generic[S]):
    """Lends a thread a session for one send, and opens sessions on demand. The pool's owner closes them. Thread-safe.

    The pool does not store the function that opens a session, because a reference cycle would delay the owner's finalizer.
    """

    def __init__(self, max_sessions: int | None = None) -> None:
        self._max_sessions = max_sessions
        self._idle: deque[S] = deque()  # `append` and `pop` are atomic, so no lock is needed
        # A queue serves as the semaphore, because an exception from a signal handler can corrupt a `threading.Semaphore`.
        self._permits: SimpleQueue[None] = SimpleQueue()
        for _ in range(max_sessions or 0):
            self._permits.put(None)

    def send(
        self, open_session: Callable[[], S], destination: Destination, send: Callable[[S], T], timeout: float = TIMEOUT_MAX
    ) -> T:
        """Call `send` with the most recently used idle session, or with a new one.

        Raises:
            ResourceAllocationError: All `max_sessions` sessions stayed in use for `timeout` seconds.
        """
        if self._max_sessions is not None:
            try:
                self._permits.get(timeout=min(timeout, TIMEOUT_MAX))
            except Empty:
                raise ResourceAllocationError(
                    f"nothing was sent to {display_name(destination)}: {self._max_sessions} other sends were still waiting for the "
                    f"broker after {timeout:g} s; try again later"
                ) from None
        session = None
        try:
            try:
                session = self._idle.pop()
            except IndexError:
                pass
            if session is None:  # open outside the `except` block, so that an error is not chained to the IndexError
                session = open_session()
            return send(session)
        finally:
            if session is not None:
                self._idle.append(session)
            if self._max_sessions is not None:
                self._permits.put(None)

    def clear(self) -> None:
        """Drop the idle sessions without closing them."""
        self._idle.clear()
