"""The ExceptionListener of one Java connection, which passes errors on only while that connection is in use."""

from __future__ import annotations

import threading
from collections.abc import Callable


class ExceptionListener:
    """Passes a Java client's errors to `handle`, from `activate` until `close`. Thread-safe."""

    def __init__(self, handle: Callable[[Exception], None], *, is_active: bool) -> None:
        self._lock = threading.Lock()  # guards the attributes below
        self._handle: Callable[[Exception], None] | None = handle
        self._is_active = is_active
        self._early_error: Exception | None = None

    def report(self, error: Exception) -> None:
        """Pass an error on, or keep it for `activate`. The client calls this method on a thread of its own."""
        with self._lock:
            handle = self._handle
            if handle is None:
                return
            if not self._is_active:
                self._early_error = error
                return
        handle(error)

    def activate(self) -> None:
        """Start passing errors on. If the client has already reported one, raise it instead."""
        with self._lock:
            if self._early_error is not None:
                raise self._early_error
            self._is_active = True

    def close(self) -> None:
        """Ignore later errors, and drop all references that lead back to the connection.

        A failed OpenWire connection keeps its listener, and neither garbage collector can free a cycle through Java and Python.
        """
        with self._lock:
            self._handle = None
            self._early_error = None
