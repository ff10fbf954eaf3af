"""Plays one cell on a running `Worker`, and reports what happened in the specification's terms.

The harness plants the entry, and ends an outage or another run's lease when the worker reports that it waits for that.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

from jmsclient import Delivery, ResolverRequest, Status, TriggerOptions, Worker
from jmsclient.events import Event, subscribe
from jmsclient.history import HistoryTransaction
from jmsclient.history.commands import Claim, Command, Complete, Park, Release, Renew, State
from jmsclient.history.document_history import DocumentHistory
from jmsclient.message import MessageKind, PlainContent, envelope
from jmsclient.message.dead_letter import FAILED_AT, FAILED_RUN, REASON
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.contract import Verb
from jmsclient.trigger.pipeline.history_outage import FIRST_PROBE_DELAY
from jmsclient.trigger.state.work_item import readable_body_hash
from jmsclient.worker.environment import WorkerEnvironment
from jmsclient.worker.worker import isolated
from tests.scenarios.classification.histories import outage
from tests.scenarios.classification.specification import AFTER_LEASE, Cell, Outcome
from tests.support.waiting import TIMEOUT, wait_until

QUEUE = "queue:///orders"
ERROR_QUEUE = "queue:///orders.failed"
KEY = "ID:17"
EARLIER_RUN = "earlier-run"
"""The token of the run that left the planted entry."""
LEASE = 3600.0
TICK = 0.01
"""Seconds that pass per poll while the worker waits for a timer. No time limit of the worker expires before the test's own."""
SOURCES = {"uuid": "uuid", "message_id": "JMSMessageID", "id_from": "key"}
FORM_SETTINGS: dict[str, dict[str, Any]] = {
    "concurrent": {"concurrency": 3},
    "batch": {"batch": 3},
    "micro_batch": {"micro_batch": 3},
    "order_by": {"order_by": "customer", "concurrency": 3},
    "transacted": {"transacted": True},
}


class CellPlayer:
    """A worker with one cell's settings, on a scripted broker and a manual clock."""

    def __init__(self, cell: Cell, history: DocumentHistory) -> None:
        self._cell = cell
        self._history = history
        self._clock = ManualClock()
        self._broker = ScriptedBackend(replace(DEFAULT_CAPABILITIES, delayed_release=True))
        self._runs: list[str] = []
        self._answers: list[str] = []
        self._worker = self._create_worker()
        self._outage = ExitStack()
        self._is_down = cell.history == "unavailable"
        self._is_leased = cell.entry in AFTER_LEASE
        self._events: list[str] = []
        self._was_asked = False

    def play(self) -> dict[str, Outcome]:
        """Return the outcome of each step that `expect_all` describes."""
        environment = WorkerEnvironment(
            url=self._broker.url, clock=self._clock, error_destination=None, history_for=lambda *_: self._history
        )
        self._plant_entry()
        with self._broker, isolated(self._worker, environment), ExitStack() as stack:
            stack.callback(subscribe(self._record_event))
            self._worker.start()
            stack.callback(self._worker.stop, 0)
            stack.push(self._outage)
            if self._is_down:
                self._outage.enter_context(outage(self._history))
            outcomes = self._play_steps()
        assert not self._broker.violations
        return outcomes

    def _play_steps(self) -> dict[str, Outcome]:
        cell = self._cell
        first = self._deliver(self._message(cell.body, is_requeued=cell.entry == "requeued"), cell.delivery_count)
        if first.end == "returned":
            return {"delivery": first}
        self._end_outage()
        self._end_other_run()
        if first.end == "dead_lettered":
            [letter] = self._broker.waiting(ERROR_QUEUE)
            return {"delivery": first, "requeue": self._deliver(letter), "second requeue": self._deliver(letter)}
        return {"delivery": first, "resend": self._deliver(self._message(cell.body))}

    # -- the application ------------------------------------------------------------------------------------------------

    def _create_worker(self) -> Worker:
        cell = self._cell
        worker = Worker(history=None if cell.history == "none" else self._history)
        worker.trigger(
            QUEUE,
            error_destination=ERROR_QUEUE,
            id_from="properties.order" if cell.key == "id_from" else None,
            resolver=self._resolver(),
            in_doubt=cell.in_doubt,
            in_progress=cell.in_progress,
            history_unavailable=cell.history_unavailable,
            non_persistent=cell.non_persistent,
            lease=LEASE,
            options=TriggerOptions(abandoned=cell.abandoned, body_check=cell.body_check, in_progress_delay=TICK),
            **({"on_duplicate": self._handler(self._answers)} if cell.on_duplicate else {}),
            **FORM_SETTINGS.get(cell.form, {}),
        )(self._handler(self._runs))
        return worker

    def _handler(self, statuses: list[str]) -> Callable[..., object]:
        def plain(order: str, delivery: Delivery) -> None:
            statuses.append(delivery.status.value)

        async def asynchronous(order: str, delivery: Delivery) -> None:
            plain(order, delivery)

        def batch(orders: list[str], deliveries: list[Delivery]) -> None:
            statuses.extend(delivery.status.value for delivery in deliveries)

        def in_transaction(order: str, delivery: Delivery, transaction: HistoryTransaction) -> None:
            plain(order, delivery)

        return {"async": asynchronous, "batch": batch, "shared_transaction": in_transaction}.get(self._cell.form, plain)

    def _resolver(self) -> Callable[..., object] | None:
        def plain(request: ResolverRequest) -> Status:
            self._was_asked = True
            if self._cell.resolver == "raises":
                raise LookupError("the ledger is closed")
            return Status(self._cell.resolver)

        async def asynchronous(request: ResolverRequest) -> Status:
            return plain(request)

        if self._cell.resolver == "none":
            return None
        return asynchronous if self._cell.form == "async" else plain

    def _message(self, body: str, *, is_requeued: bool = False) -> PlainContent:
        cell = self._cell
        properties: dict[str, Any] = {"customer": "Ada", "order": KEY}
        if cell.key == "uuid":
            properties["uuid"] = KEY
        if is_requeued:
            properties |= {FAILED_AT: self._clock.wall(), FAILED_RUN: EARLIER_RUN, REASON: "handler_failed"}
        message_id = KEY if cell.key == "message_id" else None
        return PlainContent(
            kind=MessageKind.TEXT, body=body, message_id=message_id, properties=properties, persistent=cell.persistent
        )

    # -- the history ----------------------------------------------------------------------------------------------------

    def _plant_entry(self) -> None:
        """Write the entry as an earlier worker with the same `body_check` would have left it."""
        cell = self._cell
        if cell.entry == "none":
            return
        original = self._message("same")
        body_hash = readable_body_hash(original) if cell.compares_bodies else None
        self._write(Claim, lease=LEASE if self._is_leased else 0.0, body_hash=body_hash)
        match cell.entry:
            case "completed":
                self._write(Complete)
            case "retrying":
                self._write(Release, to=State.RETRYING, reason="retrying")
            case "parked":
                self._write(Park, envelope=envelope.encode(original), reason="abandoned", body_hash=body_hash)
            case "dead_lettered" | "requeued":
                self._write(Complete, outcome="dead_lettered", body_hash=body_hash)

    def _write(self, command: type[Command], **fields: Any) -> None:
        self._history.exchange([command(trigger=QUEUE, id=KEY, source=SOURCES[self._cell.key], token=EARLIER_RUN, **fields)])

    def _end_other_run(self) -> None:
        if not self._is_leased:
            return
        self._is_leased = False
        if self._cell.entry == "running":
            self._write(Complete)
        else:
            self._write(Renew, lease=0.0)

    def _end_outage(self) -> None:
        if not self._is_down:
            return
        self._is_down = False
        self._outage.close()
        if self._has_seen("suspended", "history_outage"):
            self._clock.advance(FIRST_PROBE_DELAY)
            self._wait(lambda: self._has_seen("resumed", "history_back") or self._clock.advance(TICK))

    # -- observing ------------------------------------------------------------------------------------------------------

    def _deliver(self, message: PlainContent, delivery_count: int = 1) -> Outcome:
        """Deliver a message, and wait until the worker has acknowledged it or returned it to the broker."""
        trigger = self._worker.triggers[QUEUE]
        self._events.clear()
        self._runs.clear()
        self._answers.clear()
        self._was_asked = False
        was_leased = self._is_leased
        doubts = trigger.counters["in_doubt"]
        settled = len(self._verbs())
        dead_letters = len(self._broker.waiting(ERROR_QUEUE))
        copies = {parked.id: parked.copies for parked in self._history.in_doubt(QUEUE)}

        self._broker.deliver(QUEUE, message, delivery_count)
        self._wait(lambda: (len(self._verbs()) > settled and not trigger.active_messages) or self._unblock())

        doubted = trigger.counters["in_doubt"] > doubts
        assert doubted == self._has_seen("in_doubt"), "the counter and the event `in_doubt` disagree"
        waited = was_leased and self._has_seen("in_progress")
        outcome = Outcome(
            waited=waited, asked=self._was_asked, doubted=doubted, runs=tuple(self._runs), answers=tuple(self._answers)
        )
        if self._verbs()[settled] is not Verb.ACCEPT:
            return outcome._replace(end="returned")
        if letters := self._broker.waiting(ERROR_QUEUE)[dead_letters:]:
            return outcome._replace(end="dead_lettered", reason=str(letters[0].properties()[REASON]).removeprefix("in_doubt: "))
        for parked in self._history.in_doubt(QUEUE):
            if parked.id not in copies:
                return outcome._replace(end="parked", reason=parked.reason)
            if parked.copies > copies[parked.id]:
                return outcome._replace(end="counted_as_copy")
        return outcome

    def _unblock(self) -> None:
        """End the outage or the other run if the worker waits for it."""
        cell = self._cell
        parks = cell.in_doubt == "park" or (
            cell.resolver == "duplicate" and cell.in_doubt in ("run", "redeliver")
        )  # `maybe_unsent`
        waits_to_park = parks and self._has_seen("in_doubt") and self._has_seen("history_outage")
        if waits_to_park or self._has_seen("suspended"):
            self._end_outage()
        if self._has_seen("in_progress"):
            self._end_other_run()
        if self._has_seen("in_progress", "history_back"):  # the worker may have deferred the message
            self._clock.advance(TICK)

    def _verbs(self) -> list[Verb]:
        """Return the settlements so far, except the releases with which a suspended trigger empties its buffer."""
        return [settlement.verb for settlement in self._broker.settlements if settlement.verb is not Verb.RELEASE]

    def _record_event(self, event: Event) -> None:
        if event.fields.get("trigger") == QUEUE:
            self._events.append(event.name)

    def _has_seen(self, *names: str) -> bool:
        return any(name in self._events for name in names)

    def _wait(self, condition: Callable[[], object]) -> None:
        wait_until(condition, TIMEOUT, message=lambda: f"The last events were {self._events[-10:]}.")
