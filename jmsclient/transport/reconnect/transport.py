"""A transport that replaces a lost backend connection and reopens its sessions and receivers (IF-27, IF-28).

One thread runs for the length of an outage. The loss and the recovery are each logged once. `lock` guards the current transport,
sessions and receivers; nothing is called while it is held.
"""

from __future__ import annotations

import logging
import random
import threading
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any

from jmsclient.clock import Clock, Wakeup
from jmsclient.concurrency.waits import WaitForWakeup, WaitSteps, as_steps, waits
from jmsclient.destination import Destination
from jmsclient.errors import ConnectionLostError, IllegalStateError, JmsClientError
from jmsclient.events import emit
from jmsclient.message import Content
from jmsclient.transport.administration import Administration
from jmsclient.transport.contract import Endpoint, Transport, TransportListener, TransportSession
from jmsclient.transport.credentials import with_current_password
from jmsclient.transport.failover import Backoff, FailoverUrls, ReconnectPolicy
from jmsclient.transport.openings import OpeningGate, caused_disconnect
from jmsclient.transport.reconnect.endpoints import EndpointOrder
from jmsclient.transport.reconnect.failures import ConnectFailures
from jmsclient.transport.reconnect.receiver import ReconnectingReceiver
from jmsclient.transport.reconnect.session import (
    LOSS_REPORT_TIMEOUT,
    PERMANENT_ERRORS,
    ReconnectingSession,
    ReopenedSession,
    earlier,
)
from jmsclient.transport.registry import find_backend

STEP_TIMEOUT = 2.0
"""Seconds allowed for each step of a reconnect if there are other brokers to try, because a healthy cluster node also hangs on a
request that it forwarded to a frozen one. It grows by half after each attempt that timed out, so that slow brokers are reached."""
ABANDON_TIMEOUT = 0.2
JOIN_TIMEOUT = 1.0
"""The seconds that `close` waits for a running reconnect attempt. If the attempt succeeds later, it closes its own connection."""


def open_transport(
    places: FailoverUrls, listener: TransportListener, *, deadline: float | None, timeout: float | None
) -> Transport:
    """Connect to the first available broker, trying each URL once and in order.

    A configuration error in one URL does not prevent trying the others. If all fail, the last error of `Backend.connect` is raised.

    Args:
        urls: The brokers and the reconnect policy.
        listener: Notified if the connection is lost for good.
        deadline: The monotonic time by which this first connection must be open.
        timeout: The time limit in seconds of each later reconnect attempt.

    Returns:
        A reconnecting transport, or the backend's own transport if reconnecting is disabled.
    """
    if places.policy is None:
        endpoint = with_current_password(places.endpoints[0], deadline)
        return find_backend(endpoint.scheme).connect(endpoint, listener, deadline=deadline)
    link = ReconnectingTransport(places, places.policy, listener, timeout)
    link.open(deadline)
    return link


class _Listener:
    """The listener of one backend transport. It passes itself along with a loss, so that stale reports can be ignored."""

    def __init__(self, link: ReconnectingTransport) -> None:
        self._link = link
        self.error: Exception | None = None

    def lost(self, error: Exception) -> None:
        self.error = error
        self._link.lost(self, error)


class _Sleeper:
    """A thread or task that waits for the connection's state to change."""

    def __init__(self, wakeup: Wakeup) -> None:
        self.wakeup = wakeup


class ReconnectingTransport(Transport):
    """A transport that reconnects. `capabilities` and `peer` come from the current or most recent connection."""

    def __init__(self, places: FailoverUrls, tries: ReconnectPolicy, listener: TransportListener, timeout: float | None) -> None:
        self.clock: Clock = places.clock
        self.lock = threading.Lock()
        self.over: JmsClientError | None = None
        """The reason why no further connection will be made: the transport was closed, or reconnecting was given up."""
        self.present: Transport | None = None
        self.opening_gate = OpeningGate(self.wait, self.changed)
        self._pauses = self.pauses(tries)
        self._flapping = False
        """Whether the connection was lost again soon after a reconnect. This is logged only once."""
        self._places = places
        self._order = EndpointOrder(places.endpoints)
        self._failures = ConnectFailures(self.clock)
        self._tries = tries
        self._listener = listener
        self._timeout = timeout
        self._heard: _Listener | None = None  # the listener of `present`
        self._sessions: dict[ReconnectingSession, None] = {}
        # Ordered oldest first. Each change or copy is one atomic operation, so no lock is needed.
        self._waiting: dict[_Sleeper, None] = {}
        self._retry = self.clock.wakeup()
        self._thread: threading.Thread | None = None

    def pauses(self, tries: ReconnectPolicy | None = None) -> Backoff:
        """Return a new backoff for repeated attempts to open the connection or one receiver."""
        return Backoff(tries or self._tries, random.random)

    # -- the first connection ---------------------------------------------------------------------------------------

    def open(self, deadline: float | None) -> None:
        """Make the first connection, trying each broker once. Raises the same errors as `open_transport`."""
        endpoints = self._places.endpoints
        for left in range(len(endpoints), 0, -1):
            try:
                self._reach(endpoints[-left], self._share(deadline, left))
            except JmsClientError:
                if left == 1:
                    raise
            else:
                return

    def _share(self, deadline: float | None, places: int) -> float | None:
        """Return the deadline for the next of `count` brokers, which share the remaining time equally."""
        left = self.clock.remaining(deadline)
        return None if left is None else self.clock.deadline(left / places)

    # -- waiting ----------------------------------------------------------------------------------------------------

    @waits
    def wait(self, condition: Callable[[], object], deadline: float | None) -> WaitSteps[bool]:
        """Wait until `condition` holds. Return False if the deadline passes first."""
        if condition():
            return True
        sleeper = _Sleeper(self.clock.wakeup())
        self._waiting[sleeper] = None
        try:
            while not condition():
                left = self.clock.remaining(deadline)
                if left is not None and left <= 0:
                    return False
                yield WaitForWakeup(sleeper, left)
            return True
        finally:
            self._waiting.pop(sleeper, None)

    def changed(self) -> None:
        """Wake all waiters, so that they check their conditions again."""
        for sleeper in self._waiting.copy():
            sleeper.wakeup.wake()

    def over_error(self) -> JmsClientError:
        """Return a new copy of `final_error` to raise."""
        assert self.over is not None
        return type(self.over)(str(self.over))

    # -- losing the connection --------------------------------------------------------------------------------------

    def lost(self, heard: _Listener, error: Exception) -> None:
        """Notify the receivers that the current transport is lost, and start reconnecting. Called on a backend thread.

        The loss of any other transport is ignored. If that transport is still being opened, `_install` finds the error in its
        listener.
        """
        now, failures = self.clock.monotonic(), ConnectFailures(self.clock)
        with self.lock:
            if heard is not self._heard or self.over is not None:
                return
            another = self._pauses.lost(now)
            self._failures = failures
            dead, self.present, self._heard = self.present, None, None
            receivers = tuple(chain.from_iterable(map(ReconnectingSession.lose, self._sessions)))
            thread = self._thread = threading.Thread(
                target=self._reconnect, args=(dead, error), name=f"jmsclient-reconnect-{self._places.name}", daemon=True
            )
        self._tell_loss(error, another=another)
        for receiver in receivers:
            receiver.tell(error)
        self.changed()
        thread.start()

    def _tell_loss(self, error: Exception, *, another: bool) -> None:
        """Log a loss once per outage, and once more if the connection starts flapping."""
        if another:
            self._flapping = False
            emit("connection", "link_lost", f"lost {self._places}: {error}; reconnecting", level=logging.WARNING)
        elif not self._flapping:
            self._flapping = True
            text = (
                f"lost {self._places} again soon after reconnecting: {error}; "
                "the backoff delay grows until the connection is stable"
            )
            emit("connection", "link_flapping", text, level=logging.WARNING)

    def _reconnect(self, dead: Transport | None, error: Exception) -> None:
        if dead is not None:
            self._discard(dead.close)  # stops the lost transport's threads
        last = error
        tried = 0
        endpoints = self._order.candidates()
        step_timeout = STEP_TIMEOUT if len(endpoints) > 1 else None
        for _ in range(self._tries.attempts):
            self._retry.wait(self._pauses.next())
            started = self.clock.monotonic()
            for endpoint in endpoints:
                if self.over is not None:
                    return
                tried += 1
                # The last endpoint is the broker that was lost. It may still be frozen, so it gets half the time.
                limit = step_timeout / 2 if step_timeout and endpoint is endpoints[-1] else step_timeout
                try:
                    self._reach(endpoint, self.clock.deadline(self._timeout), limit)
                except Exception as failure:  # noqa: BLE001  # a bug in a backend must not stop the attempts
                    last = failure
                    if self.over is None:
                        self._failures.record(str(endpoint), failure)
                else:
                    self._see_whether_it_lasts()
                    return
            if step_timeout is not None and self.clock.monotonic() - started >= step_timeout / 2:
                step_timeout *= 1.5
        self._give_up(last, tried)

    def _see_whether_it_lasts(self) -> None:
        """If the connection was flapping, wait until it has stayed up long enough, and then log that it is stable."""
        made = self.present
        if made is None or not self._flapping:
            return
        if not self.wait(lambda: self.present is not made, self.clock.deadline(self._pauses.lasting)):
            emit("connection", "link_steady", f"the connection to {self._places} is stable again", level=logging.WARNING)

    # -- reopening one receiver -------------------------------------------------------------------------------------

    def repair(self, receiver: ReconnectingReceiver, error: Exception | None) -> None:
        """Start a thread that reopens a receiver which the broker closed on a live connection."""
        if receiver.pauses.lost(self.clock.monotonic()):
            what = receiver.spec.destination.address
            emit(
                "connection",
                "receiver_lost",
                f"{what}: {error or 'closed by the broker'}; reopening the consumer",
                level=logging.WARNING,
            )
        name = f"jmsclient-reopen-{self._places.name}"
        threading.Thread(target=self._repair, args=(receiver, error), name=name, daemon=True).start()

    def _repair(self, receiver: ReconnectingReceiver, error: Exception | None) -> None:
        last = error or ConnectionLostError("closed by the broker")
        for _ in range(self._tries.attempts):
            self.wait(lambda: not receiver.is_missing(), self.clock.deadline(receiver.pauses.next()))
            if not receiver.is_missing():
                return  # the receiver was closed, or the connection was lost and the reconnect reopens it
            try:
                receiver.reopen(self.clock.deadline(self._timeout))
            except Exception as failure:  # noqa: BLE001  # a bug in a backend must not stop the attempts
                last = failure
                if caused_disconnect(failure):
                    receiver.refused(failure)
                    return
                if isinstance(failure, PERMANENT_ERRORS):
                    break
            else:
                if not receiver.is_missing():
                    return
        if receiver.is_missing():
            receiver.refused(last)

    def distrust(self, session: ReconnectingSession, inner: TransportSession, error: Exception) -> None:
        """Treat the connection as lost, because `inner` cannot open anything although the backend has reported no loss."""
        with self.lock:
            heard = self._heard
        if heard is not None and session.inner is inner:
            self.lost(heard, error)

    def _give_up(self, error: Exception, tried: int) -> None:
        text = f"{self._places}: could not reconnect in {tried} attempts: {error}"
        with self.lock:
            if self.over is not None:
                return
            self.over = failure = ConnectionLostError(text)
        self.changed()
        self._listener.lost(failure)

    # -- connecting -------------------------------------------------------------------------------------------------

    def _reach(self, endpoint: Endpoint, deadline: float | None, step_timeout: float | None = None) -> None:
        """Connect to a broker and reopen all sessions and receivers. On failure, close the new connection and raise the error."""

        def step_deadline() -> float | None:
            return earlier(deadline, self.clock.deadline(step_timeout))

        heard = _Listener(self)
        transport = find_backend(endpoint.scheme).connect(
            with_current_password(endpoint, deadline), heard, deadline=step_deadline()
        )
        self._order.connected(endpoint, transport.backups)
        try:
            reopened = [session.reopen(transport, step_deadline) for session in self._sessions.copy()]
            gone = self._install(transport, heard, reopened)
        except BaseException:
            self._discard(transport.close, LOSS_REPORT_TIMEOUT if step_timeout is None else ABANDON_TIMEOUT)
            raise
        for one in reopened:
            for receiver in one.receivers:
                receiver.tell(None)
                receiver.entered()
            for receiver, error in one.refused.items():
                receiver.refused(error)
            for receiver, error in one.later.items():
                self.repair(receiver, error)
        for close in gone:
            self._discard(close)
        self.changed()

    def _install(
        self, transport: Transport, heard: _Listener, reopened: list[ReopenedSession]
    ) -> list[Callable[[float | None], Any]]:
        """Make `transport` current, and return the `close` methods of the objects that the application closed in the meantime."""
        now = self.clock.monotonic()
        with self.lock:
            if self.over is not None:
                raise self.over_error()
            if heard.error is not None:
                raise ConnectionLostError(f"lost again immediately: {heard.error}")
            self._pauses.opened(now)
            again = self._thread is not None
            self.present, self._heard, self._thread = transport, heard, None
            self.peer, self.capabilities, self.in_process = transport.peer, transport.capabilities, transport.in_process
            self.error_destination = transport.error_destination
            gone = list(chain.from_iterable(map(ReopenedSession.install, reopened)))
        if again and not self._flapping:
            product = f"{self.peer.product} {self.peer.version}"
            emit("connection", "link_back", f"reconnected to {self._places}: {product}", level=logging.WARNING)
        return gone

    def _discard(self, close: Callable[[float | None], Any], timeout: float = LOSS_REPORT_TIMEOUT) -> None:
        try:
            close(self.clock.deadline(timeout))
        except Exception as error:  # noqa: BLE001  # the object is being discarded anyway
            emit("connection", "close_failed", f"{self._places}: {error}", level=logging.DEBUG)

    # -- Transport interface ----------------------------------------------------------------------------------------

    def open_session(self, *, transacted: bool, deadline: float | None) -> TransportSession:
        session = ReconnectingSession(self, transacted=transacted)
        while True:
            transport = self._awaited(deadline)
            try:
                with self.opening_gate.enter(deadline):
                    inner = transport.open_session(transacted=transacted, deadline=deadline)
            except ConnectionLostError:
                if not self.wait(lambda held=transport: self.present is not held, self.noticed(deadline)):  # type: ignore[misc]
                    raise
                continue
            with self.lock:
                if self.present is transport:
                    session.inner = inner
                    self._sessions[session] = None
                    return session

    @waits
    def _awaited(self, deadline: float | None) -> WaitSteps[Transport]:
        yield from as_steps(self.wait, lambda: self.present is not None or self.over is not None, deadline)
        present = self.present
        if present is not None:
            return present
        if self.over is not None:
            raise self.over_error()
        raise ConnectionLostError(f"the connection to {self._places} was lost and not restored in time; still reconnecting")

    def noticed(self, deadline: float | None) -> float | None:
        """Return the time until which to wait for a backend to report a lost connection."""
        return earlier(deadline, self.clock.deadline(LOSS_REPORT_TIMEOUT))

    def session_closed(self, session: ReconnectingSession) -> None:
        """Remove a closed session. Call this with `lock` held."""
        self._sessions.pop(session, None)

    @waits
    def ready(self, deadline: float | None) -> WaitSteps[None]:
        yield from as_steps(self._awaited, deadline)

    def reconnect_failure(self) -> str | None:
        return self._failures.reason if self.present is None else None

    def missing_receivers(self) -> list[str]:
        with self.lock:
            return self._lacking()

    def _lacking(self) -> list[str]:
        receivers = [receiver for session in self._sessions for receiver in session.receivers]
        return [receiver.spec.destination.address for receiver in receivers if receiver.is_missing()]

    def check_queue(self, destination: Destination, messages: Sequence[Content], deadline: float | None) -> Destination:
        transport = self._awaited(deadline)
        with self.opening_gate.enter(deadline):
            return transport.check_queue(destination, messages, deadline)

    def unreceivable_messages(self) -> list[str]:
        present = self.present
        return [] if present is None else present.unreceivable_messages()

    def check_destination(self, destination: Destination, deadline: float | None) -> None:
        self._awaited(deadline).check_destination(destination, deadline)

    def delivery_limit(self, destination: Destination, deadline: float | None) -> int | None:
        return self._awaited(deadline).delivery_limit(destination, deadline)

    def administration(self) -> Administration:
        return self._awaited(self.clock.deadline(0.0)).administration()

    def closing(self) -> None:
        with self.lock:
            if self.present is None and self.over is None:
                self.over = IllegalStateError("this connection is closed")
                self._retry.wake()
        self.changed()

    def close(self, deadline: float | None) -> None:
        with self.lock:
            transport, self.present, self._heard = self.present, None, None
            thread = self._thread
            self.over = self.over or IllegalStateError("this transport is closed")
        self._retry.wake()
        self.changed()
        try:
            if transport is not None:
                transport.close(deadline)
        finally:
            if thread is not None and thread is not threading.current_thread() and thread.ident is not None:
                thread.join(JOIN_TIMEOUT)
