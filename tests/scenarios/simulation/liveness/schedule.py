"""Runs one liveness schedule from a seed. The faults stop, the traffic goes on, and the workers must catch up without help.

A busy customer sends at a share of its measured capacity, and other customers send now and then. Hours at that rate would take
too long to simulate. So the traffic thins out during an incident and until the busy customer is served again. It then returns to
its full rate.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping
from typing import Any

from tests.scenarios.simulation import substitutes
from tests.scenarios.simulation.application import DEAD_LETTERS
from tests.scenarios.simulation.liveness.alerts import GAUGE_DELAY, AlertCheck
from tests.scenarios.simulation.liveness.book import BUSY_CUSTOMER, OrderBook
from tests.scenarios.simulation.liveness.idle_time import restore_intervals
from tests.scenarios.simulation.liveness.incidents import play_incident, slow_down, stall_once, supervise
from tests.scenarios.simulation.liveness.plan import Plan
from tests.scenarios.simulation.liveness.service import SHIPPED
from tests.scenarios.simulation.liveness.site import Site
from tests.scenarios.simulation.liveness.waits import may_be_at_bound, watch_waits
from tests.scenarios.simulation.scheduler import StuckError
from tests.scenarios.simulation.world import World

MAX_STEPS = 30_000_000
START_SECONDS = 20.0
MEASURED_ORDERS = 40
OTHERS_PER_BUSY_ORDER = 0.2
RECOVERY_TIMEOUT = 1500.0
"""The seconds from the last fault until each customer is served again: two reruns 600 s apart, a take-over and the monitor."""
CATCH_UP_FACTOR = 6
"""How much longer a line may take to catch up than a backlog in the broker. Twice the runs at twice the cost make 4."""
CATCH_UP_MARGIN = 30.0
STEADY_ORDERS = 30


class OverdueError(Exception):
    """A bound has passed, so the rest of the schedule would show nothing new."""


class QuietWorld(World):
    """A world that keeps no trace, because that would have millions of lines. With `prints`, it prints each line at once."""

    def __init__(self, seed: int, plan: Plan, *, prints: bool) -> None:
        super().__init__(seed, {"switching": plan.switching})
        self.scheduler.max_steps = MAX_STEPS
        self._latency = plan.latency
        self.prints = prints

    def log(self, *details: object) -> None:
        if self.prints:
            print(f"{self.scheduler.now:10.4f} {self.scheduler.current!r:28}", *details)

    def latency(self) -> float:
        return self._latency * self.random.random()


class LivenessSchedule:
    """One simulation run. After `play`, `violations` has the first breach of each promise."""

    def __init__(self, seed: int, fixed: Mapping[str, Any], *, prints: bool = False) -> None:
        self.violations: dict[str, str] = {}
        self.plan = Plan(seed, fixed)
        self.world = QuietWorld(seed, self.plan, prints=prints)
        self._seed = seed
        self._clock = self.world.scheduler
        self._book = OrderBook(self.world, self._report)
        self._catch_up_text = "did not catch up"

    def __str__(self) -> str:
        return f"{len(self._book.orders)} orders in {self._clock.now:.0f} s, {self._catch_up_text} | {self.plan}"

    def play(self) -> None:
        substitutes.use(self._clock, self._seed)
        restore_intervals()
        try:
            self._clock.run(self.world.servers, self._run)
        except StuckError as error:
            self._report("nothing_is_stuck", str(error))
        except Exception as error:
            self.world.log(traceback.format_exc())
            self._report("no_thread_raises", f"{error!r} in {self._clock.current}")
        finally:
            self.world.prints = False  # the unwinding threads log errors
            self._clock.close()

    def _report(self, promise: str, details: str) -> None:
        if promise not in self.violations:
            self.world.log("VIOLATION", promise, details)
            self.violations[promise] = f"{details}, at {self._clock.now:.0f} s"

    def _run(self) -> None:
        self._site = site = Site(self.world, self.plan, self._book)
        self._alerts = AlertCheck(site)
        self.world.after(0, self._alerts.run)
        self.world.after(0, lambda: watch_waits(site))
        self.world.after(0, lambda: supervise(site))
        try:
            self._start()
            self._cost = self._measure_cost()
            self._play_incidents()
            self.world.log("all is calm")
            recovered_by = self._clock.now + RECOVERY_TIMEOUT
            self._await_recovery(RECOVERY_TIMEOUT)
            while not self._catch_up():
                self._await_recovery(recovered_by - self._clock.now)
            self._finish(max(recovered_by, self._clock.now))
            self._check_remains()
        except OverdueError as error:
            self._report("finishes_in_time", f"{error}; {self._describe_backlog()}")
        if letters := site.broker.waiting(DEAD_LETTERS):
            first = letters[0].body()
            self._report(
                "nothing_is_given_up",
                f"{len(letters)} dead letters, first {first} after {site.broker.deliveries[first]} deliveries",
            )

    # -- the phases -------------------------------------------------------------------------------------------------

    def _start(self) -> None:
        for name in self.plan.hosts:
            host = self._site.add_host(name)
            if self.plan.start_stall and len(self._site.hosts) == 1:
                stall_once(self._site, host, self.plan.start_stall)
            if name in self.plan.slow_starters:
                slow_down(self._site, host, START_SECONDS / 2)
            self._clock.sleep(self.plan.start_gap)
        self._clock.sleep(START_SECONDS)
        self._site.disturbed_until = -RECOVERY_TIMEOUT

    def _measure_cost(self) -> float:
        """Return the seconds per order of the busy customer, while it always has one waiting and the other customers send too."""
        began = self._clock.now
        for number in range(MEASURED_ORDERS):
            self._site.send_busy_order()
            if number * OTHERS_PER_BUSY_ORDER % 1 < OTHERS_PER_BUSY_ORDER:
                self._site.send_other_order(may_be_long=False)
            self._wait_until(lambda: len(self._book.backlog()) < 3, "the first orders do not finish", self.plan.call_seconds / 2)
        self._wait_until(lambda: not self._book.backlog(), "the first orders do not finish", self.plan.call_seconds / 2)
        return (self._clock.now - began) / MEASURED_ORDERS

    def _play_incidents(self) -> None:
        for incident in self.plan.incidents:
            if incident.awaits_recovery:
                self._await_recovery(RECOVERY_TIMEOUT)
            for _ in range(incident.orders_before):
                self._send_at_full_rate()
            thread = self._clock.spawn(
                self.world.servers, "incident", lambda incident=incident: play_incident(self._site, incident)
            )
            self._send_thinly(
                lambda thread=thread: not thread.is_alive(), incident.seconds + RECOVERY_TIMEOUT, "a worker does not restart"
            )

    def _await_recovery(self, timeout: float) -> None:
        """Wait until the busy customer's oldest order has finished, and neither a suspension nor other lines can stop the next."""
        site = self._site
        site.send_busy_order()
        oldest = self._book.backlog()[0]

        def has_recovered() -> bool:
            if not oldest.is_finished or any(host.trigger.reason for host in site.hosts if host.trigger.role != "standby"):
                return False
            return not may_be_at_bound(site, 2 * self._bytes_of_other_lines())

        self._send_thinly(has_recovered, timeout, "the busy customer is not served again")

    def _bytes_of_other_lines(self) -> int:
        return sum(size for order, size in self._site.history.copies.items() if order.customer != BUSY_CUSTOMER)

    def _catch_up(self) -> bool:
        """Send at the full rate until the busy customer has neither a backlog nor a line, and a while longer.

        Return False if the lines of other customers reach their bound first, because their first orders still await a rerun.
        """
        book, began = self._book, self._clock.now
        backlog = len(book.backlog())
        bound = CATCH_UP_MARGIN + CATCH_UP_FACTOR * backlog * self._cost / (1 - self.plan.load)
        self.world.log("the busy customer is", backlog, "orders behind, and may take", round(bound), "s")
        while len(book.backlog()) > 2 or any(order.was_parked for order in book.backlog()):
            if self._clock.now > began + bound:
                raise OverdueError(f"the busy customer was {backlog} orders behind, and {bound:.0f} s later {len(book.backlog())}")
            if self.plan.history_bytes and may_be_at_bound(self._site, self._bytes_of_other_lines()) and self._has_standing_line():
                return False
            self._send_at_full_rate()
        self._catch_up_text = f"caught up with {backlog} in {self._clock.now - began:.0f} of {bound:.0f} s"
        for _ in range(STEADY_ORDERS):
            self._send_at_full_rate()
        return True

    def _has_standing_line(self) -> bool:
        """Return whether another customer's oldest order is parked after a run."""
        return any(order.runs and order.was_parked for order in self._book.next_orders() if order.customer != BUSY_CUSTOMER)

    def _finish(self, recovered_by: float) -> None:
        """Keep sending until the orders so far have finished, and then wait for the last ones."""
        book = self._book
        last = len(book.orders)
        steps = sum(order.steps for order in book.orders.values() if not order.is_finished)
        seconds = recovered_by - self._clock.now + CATCH_UP_MARGIN + steps * self._cost
        self._send_thinly(lambda: all(order.number > last for order in book.next_orders()), seconds, "orders are left behind")
        self._wait_until(lambda: not book.count_unfinished(), "the last orders do not finish")

    def _check_remains(self) -> None:
        site = self._site
        self._clock.sleep(GAUGE_DELAY)
        remains = site.broker.unconsumed(ignored=(SHIPPED, DEAD_LETTERS)) + [f"{order} is parked" for order in site.history.copies]
        if remains:
            self._report("nothing_remains", ", ".join(remains[:3]))
        if self.plan.sends and (unsent := self._book.orders.keys() - {content.body() for content in site.broker.waiting(SHIPPED)}):
            self._report("nothing_remains", f"the outgoing message of {min(unsent)} is missing")
        if not remains:
            self._alerts.check_end()

    # -- the traffic ------------------------------------------------------------------------------------------------

    def _send_at_full_rate(self) -> None:
        self._site.send_busy_order()
        if self.world.chance(OTHERS_PER_BUSY_ORDER):
            self._site.send_other_order()
        self._clock.sleep(self._interval())

    def _send_thinly(self, has_ended: Callable[[], bool], timeout: float, failure: str) -> None:
        """Begin at the full rate, and let the interval grow with the time that has passed. Raise OverdueError after `timeout`."""
        began = due = self._clock.now
        while not has_ended():
            now = self._clock.now
            if now > began + timeout:
                raise OverdueError(f"{failure} within {timeout:.0f} s")
            if now >= due:
                if len(self._book.backlog()) < self.plan.max_backlog:
                    self._site.send_busy_order()
                if self.world.chance(2 * OTHERS_PER_BUSY_ORDER):
                    self._site.send_other_order()
                due = now + max(self._interval(), (now - began) / self.plan.patience)
            self._clock.sleep(min(due - now, max(self._cost, 0.25, min(now - began, 300) / 100)))

    def _interval(self) -> float:
        return self._cost / self.plan.load * self.world.random.uniform(0.5, 1.5)

    def _wait_until(self, condition: Callable[[], bool], failure: str, interval: float = 1.0) -> None:
        deadline = self._clock.now + RECOVERY_TIMEOUT
        while not condition():
            if self._clock.now > deadline:
                raise OverdueError(failure)
            self._clock.sleep(interval)

    def _describe_backlog(self) -> str:
        site = self._site
        oldest = min(self._book.next_orders(), key=lambda order: order.number, default=None)
        states = ", ".join(
            f"{host.process.name} is {host.trigger.reason or host.trigger.state}" for host in site.hosts if host.trigger
        )
        parked = f"{len(site.history.copies)} parked in {site.history.used_bytes:,} bytes"
        return f"{self._book.count_unfinished()} unfinished, {parked}, the oldest is {oldest}; {states}"
