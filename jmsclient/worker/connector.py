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
from jmsclient.errors import ConnectionLostError, RequestTimeoutError
from jmsclient.events import emit
from jmsclient.transport.contract import Transport, TransportListener
from jmsclient.transport.failover import FailoverUrls
from jmsclient.transport.reconnect.failures import ConnectFailures
from jmsclient.transport.reconnect.transport import open_transport

CLOSE_TIMEOUT = 5.0
SLOW_CONNECT_THRESHOLD = 5.0
"""Seconds after which a provider that says nothing counts as away, while the try goes on."""


class StoppedEarly(Exception):  # noqa: N818  it is no error
    """A stop was asked for before all had begun."""


class Connector:
    """Connects for one start of the worker `name`, allowing `timeout` seconds per attempt.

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
        """Have `patiently` give up. Returns at once."""
        self._stopped = True
        self._wakeup.wake()

    def connect_once(self) -> Transport:
        """Each place once, on this thread. Raises what `open_transport` does."""
        deadline = self._clock.deadline(self._timeout)
        return open_transport(self._urls, self._listener, deadline=deadline, timeout=self._timeout)

    def connect_with_retries(self, on_unavailable: Callable[[], None]) -> Transport:
        """Try until the provider is there; `on_unavailable` is called whenever that turns out to take a while.

        Raises StoppedEarly; ConnectionLostError when its tries are used up; what waiting does not mend at once."""
        policy = self._urls.tries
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
        """Wait until `condition` holds, or the deadline; whoever makes it true rings the bell. Raises StoppedEarly."""
        while not self._stopped and not condition():
            left = self._clock.remaining(deadline)
            if left is not None and left <= 0:
                return
            self._wakeup.wait(left)
        if self._stopped:
            raise StoppedEarly


class _Attempt:
    """One try, on a thread that begins with it."""

    def __init__(self, connect: Callable[[], Transport], future: SignalSafeFuture[Transport], clock: Clock) -> None:
        self._future = future
        self._clock = clock
        self._abandoned = False
        call_on_daemon("jmsclient-reaching", connect, self._connected, future.fail)

    def abandon(self) -> None:
        """Nobody waits for it any more: what it comes to is closed, by this thread or by its own, or by both."""
        self._abandoned = True
        self._close_abandoned()

    def _connected(self, transport: Transport) -> None:
        self._future.set_result(transport)
        self._close_abandoned()

    def _close_abandoned(self) -> None:
        if self._abandoned and self._future.done:
            with suppress(Exception):
                self._future.wait(None).close(self._clock.deadline(CLOSE_TIMEOUT))
