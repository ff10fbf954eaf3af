"""The thread that watches one outbox for all relays of a worker, so that idle relays use no database connection."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Container
from typing import Protocol

from jmsclient.clock import Clock
from jmsclient.concurrency.standstill import Standstill
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.events import emit
from jmsclient.history.outbox import OutboxBacklog, OutboxStore

COUNT_INTERVAL = 1.0


class WatchedRelay(Protocol):
    """The part of a relay that its monitor uses."""

    trigger: str | None
    backlog: list[OutboxBacklog]
    triggers: list[str]

    def wake(self) -> None: ...

    def fail(self, error: BaseException) -> None: ...


class OutboxMonitor:
    """Wakes the relays that have messages, and counts their backlogs even while a relay is stuck. Thread-safe.

    The monitor's thread runs from the first `add` to the last `remove`, and cannot be restarted.
    """

    def __init__(self, store: OutboxStore, clock: Clock, poll_interval: float, retry_interval: float) -> None:
        self.busy = False
        """Whether a query is in progress."""
        self.counted: tuple[WatchedRelay, ...] = ()
        """The relays whose backlogs are up to date."""
        self.next_due: dict[str, float] = {}
        """The Unix time at which each trigger's next delayed message is due, as of the last poll."""
        self.outages: dict[object, Standstill] = {}
        """The current store outages, keyed by the monitor or relay that observed them.

        The monitor only reads, so it sees no outage if the store refuses only writes.
        """
        self._store = store
        self._clock = clock
        self._poll_interval = poll_interval
        self._retry_interval = retry_interval
        self._lock = threading.Lock()  # guards changes to outages and _relays
        self._relays: tuple[WatchedRelay, ...] = ()
        self._prepared = False
        self._next_count_at = -math.inf
        self._stopped = clock.wakeup()
        self._ended = clock.wakeup()
        self._thread = threading.Thread(target=self._run, name="jmsclient-monitor-of-relay", daemon=True)

    def add(self, relay: WatchedRelay) -> None:
        """Watch a relay's messages. Raises ConfigurationError if the store is not set up."""
        is_first_relay = not self._relays
        if is_first_relay:
            try:
                self._prepare()
            except ConfigurationError:
                raise
            except HistoryUnavailableError:
                pass  # the monitor's thread reports the outage
        with self._lock:
            self._relays += (relay,)
        if is_first_relay:
            self._thread.start()

    def remove(self, relay: WatchedRelay, timeout: float) -> None:
        """Stop watching a relay. If it was the last relay, wait up to `timeout` seconds for the query in progress."""
        with self._lock:
            is_last_relay = self._relays == (relay,)
            self._relays = tuple(other for other in self._relays if other is not relay)
        if is_last_relay:
            self._stopped.wake()
            if self._ended.wait(timeout):
                self._thread.join()

    def failed(self, reporter: object, trigger: str | None, error: HistoryUnavailableError) -> None:
        """Record that the store failed for `reporter`, which is the monitor or a relay. Each outage is logged only once."""
        with self._lock:
            is_new_outage = not self.outages
            self.outages.setdefault(reporter, Standstill(self._clock, "")).cause = str(error)
        if is_new_outage:
            text = f"the outbox is unavailable, and the relay keeps trying: {error}"
            emit("outbox", "outbox_unavailable", text, level=logging.WARNING, trigger=trigger)

    def recovered(self, reporter: object) -> None:
        """Record that the store works again for `reporter`, which is the monitor or a relay."""
        with self._lock:
            self.outages.pop(reporter, None)

    def _run(self) -> None:
        try:
            while relays := self._relays:
                self.busy = True
                available = self._poll(relays)
                self.busy = False
                self._stopped.wait(self._poll_interval if available else self._retry_interval)
        except BaseException as error:  # noqa: BLE001  # pass the error to every relay
            self.busy, self.counted = False, ()
            for relay in self._relays:
                relay.fail(error)
        self._ended.wake()

    def _poll(self, relays: tuple[WatchedRelay, ...]) -> bool:
        """Wake the relays that have waiting or due messages, and count their backlogs. Return whether the store responded."""
        try:
            self._prepare()
            triggers = dict.fromkeys(trigger for relay in relays for trigger in relay.triggers)
            if len(triggers) > 1:  # most triggers of a large worker have no messages, and need no query of their own
                triggers = dict.fromkeys(self._store.in_use(triggers))
            self.next_due = self._store.next_due(triggers) if triggers else {}
            waiting = set(self._store.waiting(triggers) if triggers else ())
            waiting.update(trigger for trigger, due in self.next_due.items() if due <= self._clock.wall())
            for relay in relays if waiting else ():
                if not waiting.isdisjoint(relay.triggers):
                    relay.wake()
            self._count(relays, triggers)
        except HistoryUnavailableError as error:
            self.counted = ()
            if self._relays:
                self.failed(self, relays[0].trigger, error)
            return False
        self.recovered(self)
        return True

    def _prepare(self) -> None:
        if not self._prepared:
            self._store.prepare()
            self._prepared = True

    def _count(self, relays: tuple[WatchedRelay, ...], in_use: Container[str]) -> None:
        """Refresh the backlogs. Counting is slow with many destinations, so it is limited to 5 % of the elapsed time."""
        started = self._clock.monotonic()
        if started >= self._next_count_at or relays != self.counted:
            for relay in relays:
                triggers = [trigger for trigger in relay.triggers if trigger in in_use]
                relay.backlog = [backlog for trigger in triggers for backlog in self._store.backlog(trigger)]
            self.counted = relays
            self._next_count_at = started + max(COUNT_INTERVAL, 20 * (self._clock.monotonic() - started))
