"""Decides whether a call may enter a session: the session must be open, and only one thread may use it at a time.

`active_thread` is a try-lock: a second thread gets IllegalStateError instead of waiting. CPython switches threads and runs signal
handlers only after calls and at backward jumps. The code makes no call between testing the lock, setting it and entering the `try`
that clears it. So two threads cannot both acquire it, and an exception from a signal handler cannot leave it held (IF-40). The hot
paths of consumers and producers repeat the steps of `SessionGuard.run` inline.

Without the GIL, two threads can both pass the test, which is why `jmsclient.system.gil` warns.
"""

from __future__ import annotations

import threading
from _thread import get_ident
from collections.abc import Callable
from typing import TypeVar

from jmsclient.errors import IllegalStateError
from jmsclient.jms.core.context import Context
from jmsclient.transport.contract import Receiver

T = TypeVar("T")


class SessionGuard:
    """Records whether a session is open and which threads are using it. Any thread may read the attributes."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.closed = False
        self.closing = False
        self.active_thread = 0
        """The id of the thread whose call is in progress, or 0."""
        self.owner = 0
        """The id of the only thread that may use the session, or 0 if any thread may.

        The dispatcher thread is the owner while the connection is started and the session has a listener.
        """
        self.dispatcher: threading.Thread | None = None
        """The thread that calls the listeners, once a listener has been set."""
        self.serving: Receiver | None = None
        """The receiver whose message the dispatcher is delivering, or None. It is set until the listener returns."""
        self.dispatcher_taking = False
        """Whether the dispatcher holds the `active_thread` lock to take a message. It releases the lock before calling the
        listener.
        """

    def run(self, call: Callable[[], T]) -> T:
        """Run `call` with the try-lock held.

        Raises the errors of `check_open`, and IllegalStateError if another thread owns the session or is using it.
        """
        thread_id = get_ident()
        self.check_open()
        self.check_owner(thread_id)
        if self.active_thread:
            raise self.busy_error()
        self.active_thread = thread_id
        try:
            return call()
        finally:
            self.active_thread = 0

    def check_alive(self) -> None:
        """Raise the connection's failure if it has one, or IllegalStateError if the session is closed."""
        if self._context.failure is not None:
            raise self._context.failure
        if self.closed:
            raise IllegalStateError("this session is closed")

    def check_open(self) -> None:
        """Raise an error if the connection has failed, or if the session is closed or closing."""
        self.check_alive()
        if self.closing:
            raise IllegalStateError("this session is closed")

    def check_owner(self, thread: int) -> None:
        """Raise IllegalStateError if the session belongs to another thread."""
        if self.owner not in (0, thread):
            raise self.owner_error()

    def is_dispatcher(self, thread: int) -> bool:
        """Return whether `thread` is the one that calls the listeners."""
        return self.dispatcher is not None and self.dispatcher.ident == thread

    @property
    def dispatching(self) -> bool:
        """Whether the dispatcher thread is running. After a lost connection, it runs until it has delivered the taken messages."""
        return self.dispatcher is not None and self.dispatcher.is_alive()

    @property
    def failed(self) -> bool:
        """Whether the connection has failed permanently."""
        return self._context.failure is not None

    def busy_error(self) -> IllegalStateError:
        """Return the error for a call that is made while another call is using the session."""
        if self.owner not in (0, get_ident()):
            return self.owner_error()
        return IllegalStateError(
            f"this session is in use by thread {self.active_thread}; sessions are not thread-safe, so create one session per thread"
        )

    def owner_error(self) -> IllegalStateError:
        """Return the error for a thread that is not the owner."""
        return IllegalStateError(
            "a listener is set on this session, so it belongs to its dispatcher thread; use another session here"
        )

    def fork_error(self) -> IllegalStateError | None:
        """Return the connection's failure if this process inherited the connection in a fork."""
        failure = self._context.failure
        return failure if isinstance(failure, IllegalStateError) else None
