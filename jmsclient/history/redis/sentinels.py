"""Tracks which server Redis Sentinel names as the master.

During a planned failover, the old master accepts writes for about 10 more seconds and then discards them, so waiting for an error
is not enough. Only the Sentinel that leads a failover reports that it has begun, so one thread watches each Sentinel.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import redis
from redis.sentinel import MasterNotFoundError

from jmsclient.history.redis.url import Address, Host

POLL_INTERVAL = 1.0
UNSUBSCRIBED_POLL_INTERVAL = 0.1
"""The seconds between polls of a Sentinel that is unreachable or does not let this user subscribe to its events."""
_EVENTS = ("+try-failover", "+elected-leader", "+promoted-slave", "+switch-master")


@dataclass(frozen=True, kw_only=True, slots=True)
class _Report:
    """The state that one Sentinel reports. `epoch` rises with each failover. `promoting` means that `master` is being replaced."""

    master: Host
    epoch: int
    promoting: bool


class SentinelWatcher:
    """Watches the Sentinels of `address` from the first call of `master` until `close`. Thread-safe."""

    def __init__(self, address: Address) -> None:
        self._address = address
        self._closed = threading.Event()
        self._changed = threading.Condition()  # guards the attributes below
        self._started = False
        self._reports: dict[Host, _Report | Exception] = {}
        self._current_report: _Report | None = None
        self._failed_at = -float("inf")

    def master(self) -> Host:
        """Return the master's address, waiting while a replica is being promoted.

        Raises:
            MasterNotFoundError: No Sentinel has named a master, or the promotion outlasts the operation timeout.
        """
        with self._changed:
            if not self._started:
                self._started = True
                for host in set(self._address.hosts):
                    threading.Thread(target=self._watch, args=(host,), name="jmsclient-sentinel", daemon=True).start()
            self._changed.wait_for(self._is_lookup_finished, self._address.settings["socket_timeout"])
            if self._current_report is None:
                reasons = "; ".join(map(str, self._reports.values())) or "no response"
                raise MasterNotFoundError(f"no Sentinel names a master for {self._address.service!r}: {reasons}")
            if self._is_promoting():
                raise MasterNotFoundError(f"Sentinel is promoting a new master for {self._address.service!r}")
            return self._current_report.master

    def master_failed(self) -> None:
        """Record that the master has failed, and accept reports with a lower epoch for a short time.

        Reinstalled Sentinels count their epochs from zero again.
        """
        with self._changed:
            self._failed_at = time.monotonic()

    def close(self) -> None:
        """Stop the threads without waiting for them."""
        self._closed.set()

    def _is_lookup_finished(self) -> bool:
        if self._current_report is None:
            return self._reports.keys() == set(self._address.hosts)
        return not self._is_promoting()

    def _is_promoting(self) -> bool:
        current = self._current_report
        return current is not None and any(report.promoting and report.epoch >= current.epoch for report in self._valid_reports())

    def _valid_reports(self) -> list[_Report]:
        return [report for report in self._reports.values() if isinstance(report, _Report)]

    def _record(self, host: Host, report: _Report | Exception) -> None:
        with self._changed:
            self._reports[host] = report
            newest = max(self._valid_reports(), key=lambda candidate: candidate.epoch, default=None)
            failed_recently = time.monotonic() - self._failed_at < 2 * POLL_INTERVAL
            if newest is not None and (
                self._current_report is None or newest.epoch >= self._current_report.epoch or failed_recently
            ):
                self._current_report = newest
            self._changed.notify_all()

    def _watch(self, host: Host) -> None:
        client: Any = redis.Redis(*host, **self._address.sentinel)
        with client:
            while not self._closed.is_set():
                try:
                    self._follow(host, client)
                except Exception as error:  # noqa: BLE001  # no error may stop the thread, not even an unexpected reply
                    self._record(host, error)
                    self._closed.wait(UNSUBSCRIBED_POLL_INTERVAL)

    def _follow(self, host: Host, client: Any) -> None:
        """Query the Sentinel after each of its events, and periodically in case an event was missed."""
        with suppress(redis.exceptions.NoPermissionError), client.pubsub() as events:
            events.subscribe(*_EVENTS)
            while not self._closed.is_set():
                self._record(host, self._query(client))
                events.get_message(timeout=POLL_INTERVAL)
        while not self._closed.wait(UNSUBSCRIBED_POLL_INTERVAL):
            self._record(host, self._query(client))

    def _query(self, client: Any) -> _Report:
        state = client.sentinel_masters().get(self._address.service)
        if state is None:
            raise MasterNotFoundError("the Sentinel does not monitor this service")
        master = listed_master = (state["ip"], int(state["port"]))
        failing_over = "failover_in_progress" in state["flags"]
        if failing_over:  # SENTINEL MASTERS lists the old master until all replicas are reconfigured
            with suppress(redis.exceptions.NoPermissionError):
                name, port = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", self._address.service)
                master = (name.decode(), int(port))
        awaits_leader_election = state["is_odown"] and state.get("failover-state") == "wait_start"
        return _Report(
            master=master,
            epoch=int(state["config-epoch"]),
            promoting=failing_over and master == listed_master and not awaits_leader_election,
        )
