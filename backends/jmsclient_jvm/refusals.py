"""Remembers the sends that a broker has refused only at the commit, so that the next refusal fails only its own message."""

from __future__ import annotations

import math

from jmsclient.clock import Clock
from jmsclient.errors import JmsClientError
from jmsclient_jvm.errors import AddressMissingError, refused_address

SYNCHRONOUS_SEND_SECONDS = 60.0
"""Seconds after a refusal for which each send waits for the broker."""
REFUSAL_SECONDS = 10.0
"""Seconds for which an address that failed a commit counts as refusing. By default, Artemis caches a permission for as long."""


class SendRefusals:
    """The recent refusals on one connection. Any thread may use it."""

    def __init__(self, clock: Clock) -> None:
        self.missing_addresses = 0
        """The number of commits that have failed because an address was missing."""
        self.pauses = 0
        """The number of sends that the client has reported to the ExceptionListener because publishing was paused."""
        self._clock = clock
        self._expected_until = -math.inf
        self._by_address: dict[str, tuple[float, JmsClientError]] = {}
        """The expiry and error of each address that failed a commit. The dictionary is replaced, so readers need no lock."""

    @property
    def are_expected(self) -> bool:
        """Whether each send should wait for the broker."""
        return self._clock.monotonic() < self._expected_until

    def expect(self) -> None:
        """Make the connection's sends synchronous for a while."""
        self._expected_until = self._clock.monotonic() + SYNCHRONOUS_SEND_SECONDS

    def record(self, error: JmsClientError) -> None:
        """Record the error of a failed commit, under the address that it names."""
        self.missing_addresses += isinstance(error, AddressMissingError)
        if (address := refused_address(error)) is not None:
            now = self._clock.monotonic()
            current = {name: refusal for name, refusal in self._by_address.items() if refusal[0] > now}
            self._by_address = current | {address: (now + REFUSAL_SECONDS, error)}

    def check(self, address: str) -> None:
        """Raise the broker's error if this address has recently failed a commit."""
        expiry, error = self._by_address.get(address, (0.0, None))
        if error is not None and self._clock.monotonic() < expiry:
            raise type(error)(str(error))
