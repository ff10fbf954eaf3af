"""One short scene: a worker starts, books some orders at once, does so again, and stops. Each order yields an invoice.

The cut comes during the start, the first orders or the stop. The later orders show that the worker has its full concurrency.

Running handlers go on after the cut, so a send, a commit or a poll always meets the loss. That leaves out one known limit: if the
ExceptionListener never fires, and the only calls that fail are those that open further sessions, the worker can take the loss for a
session limit until another call fails.
"""

import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from unittest.mock import patch

from jmsclient import Connection, Delivery, TriggerOptions, Worker, events
from jmsclient.history import DocumentHistory
from jmsclient_jvm.exception_listener import ExceptionListener
from tests.jvm.cuts.networks import Network
from tests.jvm.cuts.plan import Cut, Plan, TriggerKind
from tests.support.waiting import TIMEOUT, wait_until

LISTENER_DELAY = 0.5
"""The seconds for which a late ExceptionListener keeps its news, unless the worker notices the loss by itself."""
HANDLER_DELAY = 0.1
"""The seconds after a cut at which the running handlers send, unless the worker notices the loss sooner."""
_QUICK_RECOVERY = "initial_reconnect_delay=0.01&max_reconnect_delay=0.1&poll_interval=0.05"
_LEASE = 1.0
_UNCONFIRMED = {"commit_in_doubt", "send_in_doubt"}


class Scene:
    """One play. `direct` is a connection that is never cut."""

    def __init__(
        self, network: Network, direct: Connection, history: DocumentHistory, trigger: TriggerKind, cut: Cut | None
    ) -> None:
        self.plan = Plan(cut)
        self.events: list[events.Event] = []
        self._network = network
        self._direct = direct
        self._history = history
        self._is_transacted = trigger.is_transacted
        self._first_orders = [f"first-{number}" for number in range(trigger.concurrency)]
        self._later_orders = [f"later-{number}" for number in range(trigger.concurrency)]
        name = uuid.uuid4().hex[:8]
        self._orders, self._invoices, self._errors = (f"jms/{role}{name}" for role in ("Orders", "Invoices", "Errors"))
        self._runs: list[str] = []
        self._is_loss_noticed = threading.Event()
        self._is_over = False
        self._result: Future[object] = Future()
        self._worker = self._create_worker(trigger)
        self._previous_worker = self._create_worker(trigger)

    def _create_worker(self, trigger: TriggerKind) -> Worker:
        worker = Worker(f"{self._network.url}&{_QUICK_RECOVERY}", history=self._history)
        worker.trigger(
            self._orders,
            name=self._orders,
            concurrency=trigger.concurrency,
            transacted=trigger.is_transacted,
            error_destination=self._errors,
            lease=_LEASE,
            options=TriggerOptions(in_progress_delay=0.05),
        )(self._book)
        return worker

    def play(self) -> None:
        """Raise AssertionError if the worker does not recover, or if an order has a wrong outcome."""
        plan = self.plan
        self._record_trigger()
        self._network.follow(plan)
        with self._direct.create_session() as self._session, self._observed():
            self._send(self._first_orders)
            with self._running_worker():
                self._wait_until_settled(self._first_orders)
                plan.begin(None)
                self._complete_cut()
                self._send(self._later_orders)
                self._wait_for(lambda: self._have_begun(self._later_orders), "work did not resume at full concurrency")
                self._wait_until_settled(self._first_orders + self._later_orders)
                plan.begin("stop")
            self._check_outcomes()

    def _record_trigger(self) -> None:
        """Start the trigger once without a cut, because its first process doubts the redeliveries of older orders (TR-30)."""
        self._network.follow(Plan(None))
        self._previous_worker.start()
        self._previous_worker.stop()

    def _complete_cut(self) -> None:
        """Make sure that a cut of the phase "work" is over. If this play had no such step, such as a last poll, cut now."""
        plan = self.plan
        if plan.has_met_step:
            self._wait_for(plan.is_cut.is_set, "the network did not cut")
        elif plan.cut is not None and plan.cut.step.startswith("work/"):
            self._network.cut()

    def _book(self, order: str, delivery: Delivery) -> None:
        """Keep a session busy until all orders of this wave run, or until the cut. Then send the invoice."""
        self._runs.append(order)
        if order in self._later_orders:
            wait_until(lambda: self._have_begun(self._later_orders) or self._is_over)
        else:
            wait_until(lambda: self._have_begun(self._first_orders) or self.plan.is_cut.is_set() or self._is_over)
            if self.plan.is_cut.is_set():
                self._is_loss_noticed.wait(HANDLER_DELAY)
        if self._is_transacted:
            delivery.session.create_producer(self._invoices).send(order)
        else:
            delivery.send(self._invoices, order)

    def _have_begun(self, orders: list[str]) -> bool:
        return set(orders) <= set(self._runs)

    @contextmanager
    def _observed(self) -> Iterator[None]:
        """Record the events, and delay or drop the reports of the client's ExceptionListener."""
        timing, report = self.plan.cut and self.plan.cut.listener, ExceptionListener.report

        def record(event: events.Event) -> None:
            self.events.append(event)
            if event.name == "link_lost":
                self._is_loss_noticed.set()

        def report_as_planned(listener: ExceptionListener, error: Exception) -> None:
            if timing == "late":
                self._is_loss_noticed.wait(LISTENER_DELAY)
            if timing != "never":
                report(listener, error)

        unsubscribe = events.subscribe(record)
        try:
            with patch.object(ExceptionListener, "report", report_as_planned):
                yield
        finally:
            unsubscribe()

    @contextmanager
    def _running_worker(self) -> Iterator[None]:
        """Call `run`, because `start` raises if its first connection fails."""

        def run() -> None:
            try:
                self._result.set_result(self._worker.run())
            except BaseException as error:
                self._result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        try:
            yield
        finally:
            self._is_over = True
            self._worker.request_stop(TIMEOUT)
            wait_until(self._result.done, message="The worker did not stop.")
        self._result.result()

    def _send(self, orders: list[str]) -> None:
        for order in orders:
            self._direct.send(self._orders, order, properties={"uuid": order})

    def _bodies(self, queue: str) -> list[str]:
        with self._session.create_browser(queue) as browser:
            return [message.text for message in browser]

    def _parked(self) -> set[str]:
        return {message.id for message in self._history.scan_parked(self._orders)}

    def _named_by(self, *names: str) -> set[str]:
        """Return the orders that the events with these names concern."""
        return {event.fields["id"] for event in self.events.copy() if event.name in names}

    def _wait_for(self, condition: Callable[[], object], fault: str) -> None:
        def has_ended() -> object:
            assert not self._result.done(), f"the worker ended: {self._result.exception()!r}"
            assert not self._named_by("dead_lettered"), "a good order was dead-lettered"
            return condition()

        wait_until(has_ended, TIMEOUT, message=fault)

    def _wait_until_settled(self, orders: list[str]) -> None:
        """Wait until each order is invoiced or parked, and no copy of it is left that could run again."""

        def are_settled() -> bool:
            finished = self._named_by("acknowledged", "parked", *_UNCONFIRMED)  # spares the broker most of the browsing
            return (
                set(orders) <= finished
                and set(orders) <= {*self._bodies(self._invoices), *self._parked()}
                and not self._bodies(self._orders)
            )

        self._wait_for(are_settled, "an order is lost or stuck")

    def _check_outcomes(self) -> None:
        invoices, parked = Counter(self._bodies(self._invoices)), self._parked()
        assert not self._bodies(self._errors), "a good order was dead-lettered"
        assert max(invoices.values()) == 1, f"an invoice was sent twice: {invoices}"
        assert parked <= self._named_by(*_UNCONFIRMED), f"{parked} was parked, although no confirmation was missing"
        assert self._is_transacted or len(self._runs) == len(set(self._runs)), f"a plain handler ran twice: {self._runs}"
