"""Chooses the brokers that a reconnect tries, and their order."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.transport.contract import Endpoint


class EndpointOrder:
    """Orders the brokers to try: the URL's brokers, the announced backups, and last the broker that was lost. Not thread-safe."""

    def __init__(self, configured: Sequence[Endpoint]) -> None:
        self._configured = configured
        self._announced: Sequence[Endpoint] = ()
        self._latest: Endpoint | None = None

    def connected(self, endpoint: Endpoint, backups: Sequence[Endpoint]) -> None:
        """Record a successful connection and the backups that its broker announced.

        If the broker announced no backups, the earlier list is kept, because a broker announces none until its backup has
        restarted.
        """
        self._latest = endpoint
        self._announced = backups or self._announced

    def candidates(self) -> list[Endpoint]:
        latest = [] if self._latest is None else [self._latest]
        known = {endpoint.address for endpoint in (*self._configured, *latest)}
        backups = [endpoint for endpoint in self._announced if endpoint.address not in known]
        return [*(endpoint for endpoint in self._configured if endpoint is not self._latest), *backups, *latest]
