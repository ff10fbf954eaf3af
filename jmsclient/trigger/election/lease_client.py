"""One replica's reads and writes of its leases, and what it has learnt from them.

Usually a replica has one lease. After a change of its settings it also needs the earlier ones, which `LeaseSearch` finds. It then
treats them as one: it acquires and renews them all, and holds none while another replica holds any.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial

from jmsclient.clock import Clock
from jmsclient.concurrency.standstill import Standstill
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.owner import is_dead
from jmsclient.history.replica_leases import Lease, LeaseWrite, StoredLease
from jmsclient.history.tokens import new_token
from jmsclient.trigger.election.lease_calls import LeaseCalls
from jmsclient.trigger.election.lease_scope import is_remote
from jmsclient.trigger.election.lease_search import LeaseSearch
from jmsclient.trigger.election.rules import Watch, after_outage, after_read, deciding_lease


class LeaseClient:
    """Reads and writes the leases for the process `owner`. Its methods raise HistoryUnavailableError, and may be repeated."""

    def __init__(self, search: LeaseSearch, owner: str, calls: LeaseCalls, clock: Clock) -> None:
        self.search = search
        self.heeds_groups = False
        """Whether the broker keeps groups. Otherwise `has_groups` is ignored, because a lease that 0.18.0 stored may have it."""
        self.outage: Standstill | None = None
        """The period for which calls have failed."""
        self._owner = owner
        self._token = new_token()
        self._calls = calls
        self._clock = clock
        self._watch = Watch()
        self._servers = search.own.server_hashes
        self._other_servers: frozenset[str] = frozenset()
        self._servers_by_id = {search.own.id: self._servers}  # the needed leases
        self._stored: dict[str, StoredLease] = {}

    @property
    def watch(self) -> Watch:
        """This replica's knowledge of the lease that decides."""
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
        return self._watch.lease is not None and is_dead(self._watch.lease.owner)

    @property
    def is_holder_remote(self) -> bool:
        """Whether the holder's URL shares no server with this replica's, so that it may use another broker."""
        return self._watch.lease is not None and is_remote(self._watch.lease.servers, self._servers)

    def read(self, *, is_periodic: bool = False) -> None:
        """Update `watch`. Also raises ConnectionLostError."""
        self._read(is_periodic)
        if self._update_search():
            self._read(False)

    def acquire(self, lease: Lease) -> bool:
        """Replace the leases that were last read with this replica's own. Return False if one has changed meanwhile.

        All replicas take them one by one in the same order, so that two cannot each get a part.
        """
        lease = replace(lease, owner=self._owner, holder=self._token)
        for id in sorted(self._servers_by_id):  # noqa: A001
            if id in self._servers_by_id and not self._write([id], self._with_servers(lease)):
                break
        return self.held is not None

    def renew(self, lease: Lease, *, is_periodic: bool = False) -> bool:
        """Write a new version of the held lease. Return False if another replica has taken it over.

        The first attempt fails if the history has lost the lease or a reply, or if a standby has accepted an offer.
        """
        if not self._write(list(self._servers_by_id), self._with_servers(lease), is_periodic) and (stored := self.held) is not None:
            lease = replace(lease, has_successor=stored.has_successor and lease.state == "offered")
            self._write(list(self._servers_by_id), self._with_servers(lease))
        if is_periodic and self.held is not None:
            self._update_search()
        return self.held is not None

    def accept_offer(self) -> None:
        """Tell the holder that this replica is ready to take its queue over."""
        if (id := self._deciding_id()) is not None:  # noqa: A001
            self._write([id], replace(self._stored[id].lease, has_successor=True))

    def leave_holder(self) -> None:
        """Stop waiting for the holder and its replicas, because they use another broker. They learn that from the lease."""
        assert self._watch.lease is not None
        self._add_other_servers(self._watch.lease.servers)
        self._read(False)

    def _with_servers(self, lease: Lease) -> Lease:
        return replace(lease, servers=sorted(self._servers), other_servers=sorted(self._other_servers))

    def _update_search(self) -> bool:
        """Return whether the replica needs further leases."""
        found = self.search.update(is_holder=self.held is not None)
        needed = {scope.id: scope.server_hashes for scope in found if not self._is_on_other_broker(scope.server_hashes)}
        self._servers_by_id |= needed
        return bool(needed)

    def _read(self, is_periodic: bool) -> None:
        ids = list(self._servers_by_id)
        read = self._calls.read
        self._call(ids, partial(read.together if self._may_wait(is_periodic) else read.alone, ids))

    def _write(self, ids: Sequence[str], lease: Lease, is_periodic: bool = False) -> bool:
        """Replace the leases that were last read or written. Return False if one has changed meanwhile."""
        write = self._calls.write
        writes = [LeaseWrite(each, lease, self._stored[each].version if each in self._stored else None) for each in ids]
        results = self._call(ids, partial(write.together if self._may_wait(is_periodic) else write.alone, writes))
        return all(stored is not None and stored.lease is lease for stored in results)

    def _may_wait(self, is_periodic: bool) -> bool:
        return is_periodic and len(self._calls.elections) > 1

    def _call(self, ids: Sequence[str], call: Callable[[], list[StoredLease | None]]) -> list[StoredLease | None]:
        try:
            results = call()
        except HistoryUnavailableError as error:
            self._watch = after_outage(self._watch)
            self.outage = self.outage or Standstill(self._clock, str(error))
            self.search.repeat()
            raise
        self.outage = None
        for each, stored in zip(ids, results, strict=True):
            self._store(each, stored)
        for stored in list(self._stored.values()):
            self._learn_other_servers(stored.lease)
        deciding_id = self._deciding_id()
        self._watch = after_read(self._watch, None if deciding_id is None else self._stored[deciding_id], self._clock.monotonic())
        return results

    def _store(self, id: str, stored: StoredLease | None) -> None:  # noqa: A002
        if stored is None:
            self._stored.pop(id, None)
        else:
            self._stored[id] = stored

    def _deciding_id(self) -> str | None:
        local = {
            each: stored
            for each, stored in self._stored.items()
            if each in self._servers_by_id and not self._is_on_other_broker(stored.lease.servers)
        }
        return deciding_lease(local, self._token)

    # -- leases on another broker -------------------------------------------------------------------------------------

    def _is_on_other_broker(self, servers: Collection[str]) -> bool:
        return is_remote(servers, self._servers) and not self._other_servers.isdisjoint(servers)

    def _learn_other_servers(self, lease: Lease) -> None:
        """Take over what a replica on either broker has found out."""
        if not is_remote(lease.servers, self._servers):
            self._add_other_servers(lease.other_servers)
        elif not self._servers.isdisjoint(lease.other_servers):
            self._add_other_servers(lease.servers)

    def _add_other_servers(self, servers: Collection[str]) -> None:
        self._other_servers |= frozenset(servers) - self._servers
        self._servers_by_id = {each: own for each, own in self._servers_by_id.items() if not self._is_on_other_broker(own)}
        if self._watch.lease is not None and self._is_on_other_broker(self._watch.lease.servers):
            self._watch = Watch()
