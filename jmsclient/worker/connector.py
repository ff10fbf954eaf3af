"""Connects a worker to its broker: tries each URL once, or retries with backoff until connected or stopped.

When retrying, each attempt has its own thread, so a stop never waits for an unresponsive broker.

Rules: RA-16.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable
from contextlib import suppress

from jmsclient.clock import Clock
from jmsclient.concurrency.daemon import call_on_daemon
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.errors import ConfigurationError, ConnectionLostError, RequestTimeoutError
from jmsclient.events import emit
from jmsclient.transport.contract import Transport, TransportListener
from jmsclient.transport.failover import FailoverUrls
from jmsclient.transport.reconnect.failures import ConnectFailures
from jmsclient.transport.reconnect.transport import open_transport

CLOSE_TIMEOUT = 5.0
SLOW_CONNECT_THRESHOLD = 5.0
"""Seconds after which an unresponsive broker is treated as unavailable. The connection attempt continues."""


class StoppedEarly(Exception):  # noqa: N818  # signals a normal stop, so the name has no Error suffix
    """A stop was requested before the worker had finished starting."""


class Connector:
    """Opens the broker connections for one start of a worker. `timeout` is the limit in seconds for each attempt.

    `stop` is safe from any thread or signal handler.
    """

    def __init__(self, urls: FailoverUrls, listener: TransportListener, *, clock: Clock, timeout: float, name: str) -> None:
        self.failures = ConnectFailures(clock)
        self._urls = urls
        self._listener = listener
        self._clock = clock
        self._timeout = timeout
        self._name = name
        self._wakeup = clock.wakeup()
        self._stopped = False

    def stop(self) -> None:
        """Make `connect_with_retries` raise StoppedEarly. Does not block."""
        self._stopped = True
        self._wakeup.wake()

    def connect_once(self) -> Transport:
        """Try each broker URL once, on the calling thread. Raises the last connection error."""
        deadline = self._clock.deadline(self._timeout)
        return open_transport(self._urls, self._listener, deadline=deadline, timeout=self._timeout)

    def connect_another(self) -> Transport:
        """Open an additional connection, as `connect_once` does. Raises ConfigurationError if the worker has a client id."""
        if (client_id := self._urls.client_id) is not None:
            raise ConfigurationError(
                f"only one can have client_id={client_id!r}; remove client_id, run fewer triggers in this worker, or raise the "
                "broker's limit (session_max_per_connection on RabbitMQ)"
            )
        return self.connect_once()

    def connect_with_retries(self, on_unavailable: Callable[[], None]) -> Transport:
        """Retry until the connection succeeds. Errors that a retry cannot fix, such as a wrong password, are raised at once.

        Args:
            on_unavailable: Called whenever an attempt is slow or will be retried.

        Raises:
            StoppedEarly: `stop` was called.
            ConnectionLostError: All attempts have failed.
        """
        policy = self._urls.policy
        delays = policy.delays(random.random) if policy is not None else iter(())
        attempts = 0
        while True:
            try:
                return self._attempt(on_unavailable)
            except (ConnectionLostError, RequestTimeoutError) as error:
                attempts += 1
                delay = next(delays, None)
                if delay is None:
                    raise (
                        error
                        if attempts == 1
                        else ConnectionLostError(f"{self._urls}: could not connect in {attempts} attempts: {error}")
                    ) from error
                if attempts == 1:
                    text = f"{self._urls} is not reachable yet: {error}; retrying"
                    emit("worker", "waiting", text, level=logging.WARNING, worker=self._name)
                self.failures.record(str(self._urls), error)
            on_unavailable()
            self._wait(lambda: False, self._clock.deadline(delay))

    def _attempt(self, on_unavailable: Callable[[], None]) -> Transport:
        future: SignalSafeFuture[Transport] = SignalSafeFuture(self._clock, self._wakeup)
        attempt = _Attempt(self.connect_once, future, self._clock)
        try:
            self._wait(lambda: future.done, self._clock.deadline(SLOW_CONNECT_THRESHOLD))
            if not future.done:
                on_unavailable()
                self._wait(lambda: future.done, None)
        except BaseException:
            attempt.abandon()
            raise
        return future.wait(None)

    def _wait(self, condition: Callable[[], bool], deadline: float | None) -> None:
        """Wait until `condition` is true or the deadline passes. Raises StoppedEarly after `stop`.

        The thread that makes the condition true must wake `_wakeup`.
        """
        while not self._stopped and not condition():
            remaining = self._clock.remaining(deadline)
            if remaining is not None and remaining <= 0:
                return
            self._wakeup.wait(remaining)
        if self._stopped:
            raise StoppedEarly


class _Attempt:
    """One connection attempt, which runs on its own thread."""

    def __init__(self, connect: Callable[[], Transport], future: SignalSafeFuture[Transport], clock: Clock) -> None:
        self._future = future
        self._clock = clock
        self._abandoned = False
        call_on_daemon("jmsclient-reaching", connect, self._connected, future.fail)

    def abandon(self) -> None:
        """Give up on the attempt, and close its connection if it succeeds.

        This call may race with `_connected` on the attempt's thread. Each sets its own state before it checks the other's, so at
        least one of them closes the connection. Closing twice is harmless.
        """
        self._abandoned = True
        self._close_abandoned()

    def _connected(self, transport: Transport) -> None:
        self._future.set_result(transport)
        self._close_abandoned()

    def _close_abandoned(self) -> None:
        if self._abandoned and self._future.done:
            with suppress(Exception):
                self._future.wait(None).close(self._clock.deadline(CLOSE_TIMEOUT))
