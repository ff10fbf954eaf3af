"""Starts and stops the outbox relays of a worker."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from jmsclient.clock import Clock
from jmsclient.history.document_history import DocumentHistory
from jmsclient.jms.sending.send_resources import SendResources
from jmsclient.outbox.relay import Relay


class Relays(dict[str, Relay]):
    """The running outbox relays by trigger name. Relays that use the same store share one `monitor`."""

    def start(
        self,
        database: DocumentHistory,
        trigger: str,
        resources: SendResources,
        clock: Clock,
        on_failed: Callable[[], None],
        brokers: Sequence[str],
    ) -> Relay:
        """Start a trigger's relay. Raises ConfigurationError if the store is not set up."""
        store = database.outbox
        assert store is not None
        monitor = next((other.monitor for other in self.values() if other.store is store), None)
        relay = self[trigger] = Relay(
            store,
            resources.connections,
            trigger,
            clock=clock,
            on_failed=on_failed,
            monitor=monitor,
            database=database,
            resources=resources,
            brokers=brokers,
        )
        relay.start()
        return relay

    def stop(self, timeout: float, clock: Clock) -> tuple[BaseException, ...]:
        """Let the relays send for `timeout` seconds in total, and return the errors of those that have failed."""
        deadline = clock.monotonic() + timeout
        relays = list(self.values())
        for relay in relays:
            relay.stop(max(0.0, deadline - clock.monotonic()))
        self.clear()
        return tuple(relay.error for relay in relays if relay.error is not None)
