"""The scripted backend's transport and its delivery thread.

Deliveries, drains, closes and the loss of the connection are processed in order on that thread, so nothing is delivered after a
close. Requests and settlements only change the shared state and wake the thread.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from jmsclient.clock import Clock
from jmsclient.errors import (
    ConnectionLostError,
    RequestTimeoutError,
    UnsupportedFeatureError,
)
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient.testing.scripted.state import Confirmation, ScriptedState, ScriptedTransaction
from jmsclient.transport.contract import (
    Endpoint,
    Peer,
    Transport,
    TransportListener,
    TransportSession,
)

JOIN_TIMEOUT = 5.0
"""Seconds that a closing transport waits for its thread to exit."""


class ScriptedTransport(Transport):
    """A connection to the scripted backend. `wake` makes its thread check for messages to deliver."""

    peer = Peer(product="scripted", version="1")

    def __init__(self, state: ScriptedState, wake_all: Callable[[], None], endpoint: Endpoint, listener: TransportListener):
        self.capabilities = state.capabilities
        self.error_destination = None  # This backend has no default error destination, so each trigger must name its own.
        self.clock: Clock = endpoint.clock
        self.state = state
        self.wake_all = wake_all
        self.receivers: list[ScriptedReceiver] = []
        self.sessions: list[ScriptedSession] = []
        self.unconfirmed: list[Confirmation] = []
        self.failure: ConnectionLostError | None = None
        self._listener = listener
        self._jobs: deque[Callable[[], None]] = deque()
        self._stopping = False  # whether the thread exits after its remaining jobs; set under the state's lock
        self._ended = False  # whether the thread has stopped taking jobs; set under the state's lock
        self._wakeup = self.clock.wakeup()
        self._thread = threading.Thread(target=self._run, name="jmsclient-scripted", daemon=True)
        self._thread.start()

    # -- the thread -------------------------------------------------------------------------------------------------

    @property
    def counts_unseen(self) -> bool:
        """Whether the connection is lost, and that raises the count of a message that was only buffered."""
        return self.failure is not None and self.capabilities.count_after_loss == "raised"

    def wake(self) -> None:
        self._wakeup.wake()

    def post(self, job: Callable[[], None]) -> None:
        """Queue a job for the transport's thread."""
        with self.state.lock:
            self._jobs.append(job)
        self._wakeup.wake()

    def call(self, job: Callable[[], None], deadline: float | None) -> None:
        """Run a job on the transport's thread and wait for it. Run it directly if called on that thread or after it has exited."""
        if threading.current_thread() is self._thread:
            job()
            return
        done = self.clock.wakeup()

        def run_and_wake() -> None:
            job()
            done.wake()

        with self.state.lock:
            ended = self._ended
            if not ended:
                self._jobs.append(run_and_wake)
        if ended:
            job()
            return
        self._wakeup.wake()
        if not done.wait(self.clock.remaining(deadline)):
            raise RequestTimeoutError("the scripted backend did not answer before the deadline")

    def _run(self) -> None:
        while True:
            while self._jobs:
                self._jobs.popleft()()
            with self.state.lock:
                if self._stopping and not self._jobs:
                    self._ended = True
                    return
                due = self.state.queues.next_due(self.clock.monotonic())
            if not self._push():
                self._wakeup.wait(None if due is None else max(0.0, due - self.clock.monotonic()))

    def _push(self) -> bool:
        """Deliver the requested messages to each receiver. Return whether any message was delivered."""
        with self.state.lock:
            receivers = list(self.receivers)
        pushed = False
        for receiver in receivers:
            pushed = receiver.push() or pushed
        return pushed

    # -- the Transport interface ------------------------------------------------------------------------------------

    def check_alive(self) -> None:
        if self.failure is not None:
            raise ConnectionLostError(str(self.failure))

    def open_session(self, *, transacted: bool, deadline: float | None) -> TransportSession:
        if transacted and not self.capabilities.transactions:
            raise UnsupportedFeatureError("this scripted backend has no transactions")
        with self.state.lock:
            self.check_alive()
            session = ScriptedSession(self, ScriptedTransaction() if transacted else None)
            self.sessions.append(session)
        return session

    def close(self, deadline: float | None) -> None:
        self.call(self._close_sessions, deadline)
        with self.state.lock:
            self._stopping = True
            self.failure = self.failure or ConnectionLostError("this transport is closed")
            self._fail_unconfirmed(self.failure)
        self._wakeup.wake()
        self.wake_all()
        if threading.current_thread() is not self._thread:
            self._thread.join(JOIN_TIMEOUT)

    def _close_sessions(self) -> None:
        for session in list(self.sessions):
            session.end()
        with self.state.lock:
            for address in [address for address, owner in self.state.temporaries.items() if owner is self]:
                del self.state.temporaries[address]
                self.state.queues.drop(address)

    # -- fault injection --------------------------------------------------------------------------------------------

    def lose_connection(self, error: Exception) -> None:
        """Simulate the loss of the connection. The transport's thread notifies the listener once."""
        with self.state.lock:
            if self.failure is not None:
                return
            self.failure = ConnectionLostError(str(error))
            counted = self.capabilities.count_after_loss != "not_raised"
            for session in self.sessions:
                session.lose(counted)
            self._fail_unconfirmed(error)
            self._stopping = True
            self._jobs.append(lambda: self._listener.lost(error))
        self._wakeup.wake()

    def _fail_unconfirmed(self, error: Exception) -> None:
        for confirmation in self.unconfirmed:
            confirmation.error = error
            confirmation.wakeup.wake()
        self.unconfirmed.clear()

    def confirm(self) -> None:
        """Confirm all written messages, unless confirmations are being held. Runs on the transport's thread."""
        with self.state.lock:
            if self.state.holds_confirmations:
                return
            confirmed, self.unconfirmed = self.unconfirmed, []
        for confirmation in confirmed:
            confirmation.wakeup.wake()

    @property
    def on_thread(self) -> bool:
        return threading.current_thread() is self._thread
