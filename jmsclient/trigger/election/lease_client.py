"""One replica's reads and writes of its lease, and what it has learnt from them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from jmsclient.clock import Clock
from jmsclient.concurrency.standstill import Standstill
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.owner import is_dead
from jmsclient.history.replica_leases import Lease, LeaseWrite, StoredLease
from jmsclient.history.tokens import new_token
from jmsclient.trigger.election.lease_calls import LeaseCalls
from jmsclient.trigger.election.rules import Watch, after_outage, after_read


class LeaseClient:
    """Reads and writes the lease `id` for the process `owner`. Its methods raise HistoryUnavailableError, and may be repeated."""

    def __init__(self, id: str, owner: str, calls: LeaseCalls, clock: Clock) -> None:  # noqa: A002
        self.id = id
        self.heeds_groups = False
        """Whether the broker keeps groups. Otherwise `has_groups` is ignored, because 0.18.0 also sets it on Classic."""
        self.outage: Standstill | None = None
        """The period for which calls have failed."""
        self._owner = owner
        self._token = new_token()
        self._calls = calls
        self._clock = clock
        self._watch = Watch()
        self._version: str | None = None

    @property
    def watch(self) -> Watch:
        """This replica's knowledge of the lease."""
        watch = self._watch
        if watch.lease is not None and watch.lease.has_groups and not self.heeds_groups:
            return replace(watch, lease=replace(watch.lease, has_groups=False))
        return watch

    @property
    def held(self) -> Lease | None:
        """The lease, if this replica held it at the last call."""
        lease = self.watch.lease
        return lease if lease is not None and lease.holder == self._token and lease.state != "released" else None

    @property
    def has_holder_exited(self) -> bool:
        """Whether the holder is a process on this machine that has died."""
        return self.watch.lease is not None and is_dead(self.watch.lease.owner)

    def read(self, *, is_periodic: bool = False) -> None:
        """Update `watch`."""
        read = self._calls.read
        self._call(partial(read.together if self._may_wait(is_periodic) else read.alone, self.id))

    def acquire(self, lease: Lease) -> bool:
        """Replace the lease that was last read with this replica's own. Return False if it has changed meanwhile."""
        self.write(replace(lease, owner=self._owner, holder=self._token))
        return self.held is not None

    def renew(self, lease: Lease, *, is_periodic: bool = False) -> bool:
        """Write a new version of the held lease. Return False if another replica has taken it over.

        The first attempt fails if the history has lost the lease or a reply, or if a standby has accepted an offer.
        """
        if not self.write(lease, is_periodic=is_periodic) and (stored := self.held) is not None:
            self.write(replace(lease, has_successor=stored.has_successor and lease.state == "offered"))
        return self.held is not None

    def write(self, lease: Lease, *, is_periodic: bool = False) -> bool:
        """Replace the lease that was last read or written. Return False if it has changed meanwhile."""
        write = self._calls.write
        call = write.together if self._may_wait(is_periodic) else write.alone
        stored = self._call(partial(call, LeaseWrite(self.id, lease, self._version)))
        return stored is not None and stored.lease is lease

    def _may_wait(self, is_periodic: bool) -> bool:
        return is_periodic and len(self._calls.elections) > 1

    def _call(self, call: Callable[[], StoredLease | None]) -> StoredLease | None:
        try:
            stored = call()
        except HistoryUnavailableError as error:
            self._watch = after_outage(self._watch)
            self.outage = self.outage or Standstill(self._clock, str(error))
            raise
        self.outage = None
        self._watch = after_read(self._watch, stored, self._clock.monotonic())
        self._version = None if stored is None else stored.version
        return stored
