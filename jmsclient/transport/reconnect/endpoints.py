"""Chooses the brokers that a reconnect tries, and their order."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.transport.contract import Endpoint


class EndpointOrder:
    """Orders the brokers to try: the URL's brokers, the announced backups, and last the broker that was lost. Not thread-safe."""

    def __init__(self, configured: Sequence[Endpoint]) -> None:
        self._configured = configured
        self._announced_backups: Sequence[Endpoint] = ()
        self._last_connected: Endpoint | None = None

    def connected(self, endpoint: Endpoint, backups: Sequence[Endpoint]) -> None:
        """Record a successful connection and the backups that its broker announced.

        If the broker announced no backups, the earlier list is kept, because a broker announces none until its backup has
        restarted.
        """
        self._last_connected = endpoint
        self._announced_backups = backups or self._announced_backups

    def candidates(self) -> list[Endpoint]:
        last_connected = [] if self._last_connected is None else [self._last_connected]
        known_addresses = {endpoint.address for endpoint in (*self._configured, *last_connected)}
        backups = [endpoint for endpoint in self._announced_backups if endpoint.address not in known_addresses]
        return [*(endpoint for endpoint in self._configured if endpoint is not self._last_connected), *backups, *last_connected]
