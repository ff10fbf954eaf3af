"""Checks, throughout a liveness schedule, that a customer waits for others only while a line catches up or is at its bound."""

from __future__ import annotations

from tests.scenarios.simulation.liveness.site import Site

INTERVAL = 5.0
MAX_WAIT = 15.0
"""The seconds for which an order whose turn has come may wait without a reason."""
AFTERMATH = 120.0
"""The seconds for which a fault may hold up every customer after its end: a take-over, a lease, and a call of the monitor."""
BOUND_SHARE = 0.2
"""The share of the history from which the lines may be at their bound. They stop at a quarter, and resume a tenth below."""


def may_be_at_bound(site: Site, line_bytes: int) -> bool:
    """Return whether lines of this size may stop the trigger."""
    return site.history.max_bytes is not None and line_bytes >= BOUND_SHARE * site.history.max_bytes


def watch_waits(site: Site) -> None:
    """Report an order that waits too long for its first run. The book excuses the waits for orders that move. Never returns."""
    scheduler = site.world.scheduler
    excused_at = 0.0
    while True:
        scheduler.sleep(INTERVAL)
        if scheduler.now < site.disturbed_until + AFTERMATH or may_be_at_bound(site, site.history.used_bytes):
            excused_at = scheduler.now
        for order in site.book.next_orders():
            if not order.runs and scheduler.now - max(order.excused_at, excused_at) > MAX_WAIT:
                site.book.report("other_keys_go_on", f"{order} waits, although no line catches up or is at its bound")
