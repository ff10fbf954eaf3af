"""Scrapes the workers' gauges throughout a liveness schedule, and compares the alert with what happens to the orders."""

from __future__ import annotations

import math
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

from jmsclient.exporters import gauges
from tests.scenarios.simulation.application import TRIGGER
from tests.scenarios.simulation.host import Host
from tests.scenarios.simulation.liveness.site import Site

SCRAPE_INTERVAL = 30.0
GAUGE_DELAY = 120.0
"""The seconds by which a gauge may be out of date."""
EARLIEST_ALERT, LATEST_ALERT = 20, 32
"""The runs without progress between which the alert must begin. The worker's count of 30 includes claims that a fault cut off."""
ALERT = "in_doubt.needing_person"
COUNTS = (ALERT, "in_doubt.messages", "in_doubt.followers")


class AlertCheck:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._scraped: list[dict[str, float]] = []
        self._allowed_at = -math.inf
        gauges._lock = nullcontext()  # a real lock would block all simulated threads, and each worker has only one scraper
        gauges._queries.clear()

    def run(self) -> None:
        """Scrape and check at regular intervals. Never returns."""
        site, scheduler = self._site, self._site.world.scheduler
        while True:
            self._scraped = []
            for host in site.hosts:
                if host.trigger and not host.pending_commands:
                    scheduler.spawn(host.process, "scrape", partial(self._scrape, host))
            scheduler.sleep(gauges.QUERY_TIMEOUT + 1)
            self._check([values[ALERT] for values in self._scraped if ALERT in values], scheduler.now)
            scheduler.sleep(SCRAPE_INTERVAL)

    def check_end(self) -> None:
        """Check the latest scrape, `GAUGE_DELAY` after the last order has finished."""
        if counts := [f"{name} is {values[name]}" for values in self._scraped for name in COUNTS if values.get(name)]:
            self._site.book.report("alert_is_true", f"{', '.join(counts)} after the last order")

    def _scrape(self, host: Host) -> None:
        if host.trigger:
            self._scraped.append(gauges.gauges(SimpleNamespace(triggers={TRIGGER: host.trigger}))[TRIGGER])

    def _check(self, alerts: list[float], now: float) -> None:
        site = self._site
        orders = list(site.book.next_orders())
        if any(order.runs_without_progress >= EARLIEST_ALERT for order in orders):
            self._allowed_at = now
        if any(alerts) and now > max(self._allowed_at, *(host.history.unavailable_until for host in site.hosts)) + GAUGE_DELAY:
            site.book.report("alert_is_true", f"the gauges ask for a person for {max(alerts)} messages, but no order is overdue")
        overdue = [order for order in orders if order.failed_lookups >= LATEST_ALERT]
        if overdue and alerts and not any(alerts):
            site.book.report("alert_is_raised", f"no gauge asks for a person, although the lookup keeps failing for {overdue[0]}")
