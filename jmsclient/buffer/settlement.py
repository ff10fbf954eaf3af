"""Settles messages on the receivers that delivered them. After a reconnect, one batch can hold messages of several receivers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from jmsclient.transport.contract import Arrival, Outcome, Receiver


def group_by_receiver(arrivals: Iterable[Arrival]) -> list[tuple[Receiver, list[Arrival]]]:
    """Group messages by their receiver, keeping their order."""
    groups: dict[int, tuple[Receiver, list[Arrival]]] = {}
    for arrival in arrivals:
        groups.setdefault(id(arrival.receiver), (arrival.receiver, []))[1].append(arrival)
    return list(groups.values())


def settle_all(arrivals: Sequence[Arrival], outcome: Outcome) -> None:
    """Settle messages with one call per receiver."""
    if arrivals:
        first = arrivals[0].receiver
        if len(arrivals) == 1 or not [arrival for arrival in arrivals if arrival.receiver is not first]:
            first.settle(arrivals, outcome)
            return
    for receiver, group in group_by_receiver(arrivals):
        receiver.settle(group, outcome)
