"""The factory settings with which a broker answers each send of a transaction, if its commit would not report every refusal."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any

import jpype

# With a larger window, the broker keeps a killed worker's messages for a minute.
_SMALLEST_WINDOW, _NO_WINDOW = 0, -1


class AnswerSettings:
    """One connection's settings, for a client whose commit reports every refusal by itself."""

    milliseconds: int | None = None
    """The time for which `SendAnswers` waits for an answer, or None if the connection gets no answers."""
    advice: str | None = None
    """The remedy if the client's settings hide the refusal of a persistent send."""
    required_upgrade: str | None = None
    """The remedy if the client's version hides it."""

    def request(self) -> None:
        """Ask for answers. Call this before the user's properties are set, which may override it."""

    def prevent_replays(self) -> bool:
        """Turn the client's own reconnection off if it could repeat requests that took effect, and return whether it could."""
        return False

    def on_connected(self, *, is_transacted: bool) -> None:
        """Set `milliseconds` and the remedies. From now on, only the sessions that are created under `turned_on` get answers."""

    @contextmanager
    def turned_on(self) -> Iterator[None]:
        """Give answers to the session that the block creates. Other sessions do without, because answers slow receiving down."""
        yield


class ArtemisAnswerSettings(AnswerSettings):
    """Artemis answers each send if its core client has a confirmation window."""

    def __init__(self, factory: Any) -> None:
        self._factory = factory
        self._lock = threading.Lock()  # keeps the window on while a session that needs it is created

    @cached_property
    def _reports_each_answer(self) -> bool:
        """Whether the client is of version 2.28 or later. Earlier ones call a session's handler for only one send."""
        return hasattr(jpype.JClass("org.apache.activemq.artemis.api.core.ICoreMessage"), "isConfirmed")

    def request(self) -> None:
        if self._reports_each_answer:
            self._factory.setConfirmationWindowSize(_SMALLEST_WINDOW)

    @property
    def _is_requested(self) -> bool:
        return self._reports_each_answer and self._factory.getConfirmationWindowSize() >= 0

    def prevent_replays(self) -> bool:
        """With a confirmation window, the client resumes a session, and repeats one of its last requests for each failed one."""
        if not self._is_requested:
            return False
        self._factory.setReconnectAttempts(0)
        if hasattr(locator := self._factory.getServerLocator(), "setFailoverAttempts"):
            locator.setFailoverAttempts(0)
        return True

    def on_connected(self, *, is_transacted: bool) -> None:
        if is_transacted and self._is_requested:
            self.milliseconds = int(self._factory.getCallTimeout())
            self._set_window(_NO_WINDOW)
        elif is_transacted and self._reports_each_answer:
            self.advice = "remove set.confirmationWindowSize"
        elif is_transacted:
            self.required_upgrade = "use Artemis's client 2.28 or later"
        elif not self._factory.isBlockOnDurableSend():
            self.advice = "turn blockOnDurableSend on"

    @contextmanager
    def turned_on(self) -> Iterator[None]:
        with self._lock:
            self._set_window(_SMALLEST_WINDOW)
            try:
                yield
            finally:
                self._set_window(_NO_WINDOW)

    def _set_window(self, size: int) -> None:
        """Change the window of later sessions, although a connected factory refuses its setters."""
        self._factory.getServerLocator().getLocatorConfig().confirmationWindowSize = size
