"""Reads the counters and gauges of a worker's triggers on demand, for all metrics exporters (TR-65)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import Protocol

from jmsclient.buffer.buffer import BufferCounters
from jmsclient.concurrency.standstill import Standstill
from jmsclient.outbox.relay import Relay
from jmsclient.trigger.running import RunningTrigger
from jmsclient.trigger.state.counters import NAMES

COUNTERS = (*NAMES, "sweeper_removed")
"""The names of the trigger counters. Names that end in `_time` are durations in seconds, and the others are counts."""


BUFFER_COUNTERS = tuple(counter.name for counter in fields(BufferCounters))
"""The names of the prefetch buffer's metrics.

The names in `jmsclient.buffer.buffer.GAUGE_NAMES` are gauges, which can decrease.
"""


DESCRIPTIONS = {
    "new": "Messages classified as New",
    "duplicate": "Messages classified as Duplicate",
    "in_doubt": "Messages classified as In Doubt",
    "in_progress": "Checks that found an id being processed; one delivery can have several",
    "abandoned": "Deliveries whose earlier run was abandoned",
    "retrying": "Handler failures that were retried in place",
    "lease_lost": "Runs that lost their lease",
    "id_reused": "Messages with a known id but a different body",
    "no_id": "Messages without an id",
    "parked": "Messages parked as In Doubt, and their dropped copies",
    "decided": "Decisions on parked messages that were applied",
    "completed": "Messages completed",
    "failed": "Deliveries that failed in the handler or could not be read",
    "dead_lettered": "Messages sent to the error destination",
    "resolver_calls": "Resolver calls",
    "resolver_errors": "Resolver calls that failed",
    "resolver_time": "Seconds spent in the resolver",
    "resolver_new": "Resolver calls that returned New",
    "resolver_duplicate": "Resolver calls that returned Duplicate",
    "resolver_in_doubt": "Resolver calls that returned In Doubt",
    "store_errors": "History operations that failed",
    "store_time": "Seconds spent in history operations",
    "sweeper_removed": "Expired history entries removed",
}

BUFFER_DESCRIPTIONS = {
    "fetched": "Messages fetched from the broker",
    "delivered": "Messages delivered from the prefetch buffer",
    "buffered": "Messages now in the prefetch buffer",
    "buffered_taken": "Read-ahead messages now in the prefetch buffer",
    "buffered_bytes": "Bytes now in the prefetch buffer",
    "held": "Messages now between the prefetch buffer and the handler, except those of a micro batch",
    "released": "Buffered messages returned to the broker",
    "purged": "Messages purged from the prefetch buffer",
    "expired": "Messages that expired in the prefetch buffer",
    "discarded": "Read-ahead messages discarded without delivery",
    "requests_sent": "Requests for more messages sent to the broker",
    "taken": "Messages acknowledged on arrival by read ahead",
    "granted": "Messages requested from the broker and not yet received",
}

OUTBOX_GAUGES = {
    "waiting": "Outbox messages that wait to be sent",
    "refused": "Outbox messages that the broker refused permanently",
    "held": "Outbox messages held behind a refused one",
    "age": "Seconds since the oldest waiting outbox message was stored",
}

STANDSTILL_DESCRIPTION = "Seconds for which work has made no progress, by what it waits for"


class HasTriggers(Protocol):
    """The part of a worker that exporters use."""

    @property
    def triggers(self) -> Mapping[str, RunningTrigger]:
        """The running triggers, by name."""

    @property
    def relays(self) -> Mapping[str, Relay]:
        """The running outbox relays, by trigger name."""

    @property
    def connected(self) -> bool:
        """Whether the worker is connected to its broker."""


def totals(worker: HasTriggers) -> dict[str, dict[str, float]]:
    """Return each running trigger's counters since it started, by trigger name. Thread-safe."""
    return {name: trigger.totals for name, trigger in list(worker.triggers.items())}


def outboxes(worker: HasTriggers) -> dict[str, dict[str, float]]:
    """Return the `OUTBOX_GAUGES` of the worker's relays by trigger, without querying a database.

    A relay that cannot count its messages is left out, because an old number or a zero would wrongly clear an alert.
    """
    gauges = {}
    for trigger, relay in list(worker.relays.items()):
        if not relay.counted:
            continue
        gauges[trigger] = {
            name: sum(getattr(backlog, name) for backlog in relay.backlog) for name in ("waiting", "refused", "held")
        }
        gauges[trigger]["age"] = max((backlog.age for backlog in relay.backlog), default=0.0)
    return gauges


def standstills(worker: HasTriggers) -> dict[tuple[str, str], Standstill | None]:
    """Return the longest current stall by trigger and cause, such as "history" or "send". Thread-safe, and does not block."""
    by_trigger_and_kind = {
        (name, kind): standstill
        for name, trigger in list(worker.triggers.items())
        for kind, standstill in trigger.standstills.items()
    }
    for name, relay in list(worker.relays.items()):
        by_trigger_and_kind[name, "outbox"] = relay.store_standstill
        by_trigger_and_kind[name, "relay"] = relay.send_standstill
    return by_trigger_and_kind


def buffers(worker: HasTriggers) -> dict[str, dict[str, int]]:
    """Return the prefetch buffer counters of each running trigger, by trigger name (RA-26). Thread-safe."""
    return {name: trigger.buffer for name, trigger in list(worker.triggers.items())}
