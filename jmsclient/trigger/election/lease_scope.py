"""The settings from which a replica derives the id of its own lease, and how two replicas compare them."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import NamedTuple

from jmsclient.errors import InvalidSelectorError
from jmsclient.history.replica_leases import lease_id
from jmsclient.selector.printing import canonical_selector

_LOOPBACK = re.compile(r"^(127\.0\.0\.1|\[::1\])(?=:)")


class LeaseScope(NamedTuple):
    """The values that the replicas with one lease share. `process` is set if no other process can reach the broker."""

    trigger: str
    servers: list[str]
    broker_name: str | None
    address: str
    subscription: str | None
    selector: str | None
    process: str | None = None
    instance: str | None = None
    """The broker's `Peer.instance`. It is no part of the lease's id."""

    @property
    def id(self) -> str:
        servers = self.servers if self.process is None else [self.process, *self.servers]
        return lease_id(self.trigger, servers, self.broker_name, self.address, self.subscription, self.selector)

    @property
    def server_hashes(self) -> frozenset[str]:
        """A short hash of each server, which is the same for all names of the loopback interface."""
        return frozenset(lease_id(self.process, _LOOPBACK.sub("localhost", server))[:12] for server in self.servers)

    def has_source_of(self, other: LeaseScope) -> bool:
        """Return whether both consume a queue or subscription of the same name, on brokers of the same name that both can reach."""
        has_same_names = (self.broker_name, self.address, self.subscription) == (
            other.broker_name,
            other.address,
            other.subscription,
        )
        return has_same_names and self.process == other.process

    def is_on_other_broker_than(self, other: LeaseScope) -> bool:
        """Return whether the brokers have given both an id of one kind, and those ids or the virtual hosts differ."""
        if not (self.instance and other.instance) or self.instance.partition(":")[0] != other.instance.partition(":")[0]:
            return False
        return self.instance != other.instance or _virtual_hosts(self.servers) != _virtual_hosts(other.servers)


def _virtual_hosts(servers: list[str]) -> set[str]:
    return {server.partition("/")[2] for server in servers if "://" not in server}


def is_remote(servers: Collection[str], own: frozenset[str]) -> bool:
    """Return whether a URL shares no server with this replica's, so that it may lead to another broker."""
    return bool(servers and own) and own.isdisjoint(servers)


def is_same_selector(first: str | None, second: str | None) -> bool:
    """Return whether two selectors have the same parsed tree. Those in a vendor's own syntax must have the same text."""
    try:
        return first == second or canonical_selector(first) == canonical_selector(second)
    except InvalidSelectorError:
        return False
