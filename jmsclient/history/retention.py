"""Computes how long a history must keep an entry, and warns if `history_ttl` is shorter (TR-54).

An entry must outlive the last possible redelivery of its message. Otherwise the redelivered message counts as New again.
"""

from __future__ import annotations

import logging

from jmsclient.destination import display_name
from jmsclient.events import emit


def needed_history_ttl(
    *, lease: float, max_deliveries: int, redelivery_delay: float, retry_budget: float, max_outage: float
) -> float:
    """Return the minimum `history_ttl` in seconds.

    The minimum covers one lease, the redelivery delay and retry time of every delivery, and the longest broker outage.
    """
    return lease + max_deliveries * (redelivery_delay + retry_budget) + max_outage


def warn_of_short_history_ttl(
    trigger: str,
    history_ttl: float,
    *,
    lease: float,
    max_deliveries: int,
    redelivery_delay: float,
    retry_budget: float,
    max_outage: float,
) -> None:
    """Emit the event `history_ttl_short` if `history_ttl` is too short.

    All times are in seconds. `retry_budget` is the total time that the in-process retries of one delivery may take.
    """
    needed = needed_history_ttl(
        lease=lease,
        max_deliveries=max_deliveries,
        redelivery_delay=redelivery_delay,
        retry_budget=retry_budget,
        max_outage=max_outage,
    )
    if history_ttl >= needed:
        return
    emit(
        "history",
        "history_ttl_short",
        f"trigger {display_name(trigger)!r}: history_ttl={history_ttl:g} s is shorter than {needed:g} s = lease {lease:g} + "
        f"max_deliveries {max_deliveries} x (redelivery delay {redelivery_delay:g} + retries {retry_budget:g}) + "
        f"max_outage {max_outage:g}: a message redelivered after that is New",
        level=logging.WARNING,
        trigger=trigger,
        history_ttl=history_ttl,
        needed=needed,
    )
