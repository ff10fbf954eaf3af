"""Reports why connection attempts keep failing."""

from __future__ import annotations

import logging
import re

from jmsclient.clock import Clock
from jmsclient.errors import MAX_TEXT_LENGTH, ConnectionLostError, RequestTimeoutError, printable
from jmsclient.events import emit

QUIET_PERIOD = 10.0
"""Seconds for which network errors are not reported, because every broker restart causes them."""
MAX_LOGGED_REASONS = 20


class ConnectFailures:
    """The failures of one outage. Each distinct reason is logged once. One thread records; any thread may read `reason`."""

    def __init__(self, clock: Clock) -> None:
        self.reason: str | None = None
        self._clock = clock
        self._started_at = clock.monotonic()
        self._reason_by_broker: dict[str, str] = {}
        self._logged: set[tuple[str, str]] = set()

    def record(self, broker: str, error: Exception) -> None:
        """Record a failed attempt to connect to `broker`."""
        if (
            isinstance(error, ConnectionLostError | RequestTimeoutError)
            and self._clock.monotonic() - self._started_at < QUIET_PERIOD
        ):
            return
        text = self._reason_by_broker[broker] = printable(str(error) or type(error).__name__, MAX_TEXT_LENGTH)
        self.reason = "; ".join(dict.fromkeys(self._reason_by_broker.values()))
        # Ignore numbers, because ports, durations and ids differ between attempts.
        key = broker, re.sub(r"[\da-f]*\d[\da-f]*", "", text)
        if key not in self._logged and len(self._logged) < MAX_LOGGED_REASONS:
            self._logged.add(key)
            text = f"cannot connect to {broker}: {text.removeprefix(f'{broker}: ')}; still trying"
            emit("connection", "reconnect_failed", text, level=logging.WARNING, error_type=type(error).__name__)
