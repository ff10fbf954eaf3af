"""Tracks the destinations that accept none of a trigger's messages, such as a quorum queue without a majority. Thread-safe."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from jmsclient.clock import Clock
from jmsclient.concurrency.standstill import Standstill, longest_standstill
from jmsclient.destination import display_name
from jmsclient.errors import ConnectionLostError, SendError
from jmsclient.events import emit
from jmsclient.jms.sending.send_errors import SendFailure, classify

STANDSTILL_TTL = 10.0
"""Seconds for which a destination counts as stalled after a failed send attempt.

If no further attempt follows within that time, the trigger has given up on the send.
"""


@dataclass(slots=True)
class _Wait:
    standstill: Standstill
    expires: float = math.inf
    logged: bool = False


class SendWatch:
    """Measures how long sends to each destination have gone unconfirmed, starting at the first attempt after a confirmation."""

    def __init__(self, trigger: str, clock: Clock) -> None:
        self._trigger = trigger
        self._clock = clock
        self._lock = threading.Lock()  # guards _waits
        self._waits: dict[str, _Wait] = {}

    @property
    def standstill(self) -> Standstill | None:
        """The longest current wait for the broker to confirm a send, or None."""
        with self._lock:
            self._expire()
            return longest_standstill(wait.standstill for wait in self._waits.values())

    @contextmanager
    def attempt(self, address: str) -> Iterator[None]:
        """Track one send attempt for the duration of the block."""
        with self._lock:
            self._expire()
            wait = self._waits.get(address) or _Wait(
                Standstill(self._clock, f"the broker has not confirmed a send to {display_name(address)}")
            )
            self._waits[address], wait.expires = wait, math.inf
        try:
            yield
        except BaseException as error:
            if classify(error) is SendFailure.PERMANENT or (isinstance(error, SendError) and error.confirmed):
                self._end(address)
            else:
                self._failed(address, wait, error)
            raise
        self._end(address)

    def expect_retry(self, address: str, delay: float) -> None:
        """Remember a destination's failed attempt for longer, because the next one follows only after `delay` seconds."""
        with self._lock:
            if wait := self._waits.get(address):
                wait.expires = max(wait.expires, self._clock.monotonic() + delay + STANDSTILL_TTL)

    def _failed(self, address: str, wait: _Wait, error: BaseException) -> None:
        wait.standstill.cause, wait.expires = (
            f"cannot send to {display_name(address)}: {error}",
            self._clock.monotonic() + STANDSTILL_TTL,
        )
        unconfirmed = isinstance(error, SendError) and error.in_doubt and not isinstance(error.__cause__, ConnectionLostError)
        # Log only unconfirmed sends here. The send queue logs refusals, and the transport logs a lost connection.
        if unconfirmed and not wait.logged:
            wait.logged = True
            text = (
                f"trigger {display_name(self._trigger)!r}: the broker does not confirm sends to {display_name(address)} ({error}); "
                "check that its storage works, and that a replicated queue has a majority of its nodes"
            )
            emit("trigger", "send_unconfirmed", text, level=logging.ERROR, trigger=self._trigger, destination=address)

    def _end(self, address: str) -> None:
        with self._lock:
            self._waits.pop(address, None)

    def _expire(self) -> None:
        if self._waits:
            now = self._clock.monotonic()
            self._waits = {address: wait for address, wait in self._waits.items() if wait.expires > now}
