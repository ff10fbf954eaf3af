"""Runs a worker with one configuration, lets a test script its handler, and reports what became of a message.

It reports only what it sees in the handler, the broker, the history and the events, and never asks `explain`.
"""

from __future__ import annotations

import asyncio
import inspect
import sqlite3
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

from jmsclient import Delivery, Done, Message, Queue, Retry, Status, Topic, TriggerOptions, Worker, resolved_by
from jmsclient.cli.explanation.sentences import Consequence, Mark
from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import Event, subscribe
from jmsclient.history import HistoryTransaction, entries, memory
from jmsclient.testing.fixture.crash_steps import Crash, CrashSteps
from jmsclient.testing.fixture.histories import CrashDatabaseHistory, CrashMemoryHistory
from jmsclient.testing.fixture.in_doubt import list_parked
from jmsclient.testing.fixture.jms import CrashScenario, failures_of
from jmsclient.testing.fixture.waiting import MAX_CLOCK_STEP
from jmsclient.trigger.pipeline.suspension import RETRY_FAILURE
from jmsclient.trigger.state.stage import PARKING
from jmsclient.trigger.state.stop import STOPPING
from jmsclient.worker.trigger_records import TriggerRecordKeeper
from tests.scenarios.explain.configurations import Configuration
from tests.support.waiting import TIMEOUT, wait_until

NAME = "orders"
LEASE = 600.0
BUFFER = 12
"""The size of the read ahead buffer."""
MAX_DELIVERIES = 6
MANY_DELIVERIES = 4
"""The delivery count at which a message counts as one that keeps returning."""
OK = "ok"
HOLD = "hold"
"""A step that waits for `Rig.release`."""
HOLD_ON_THREAD = "hold on a thread"
FORMS: dict[str, dict[str, Any]] = {
    "serial": {},
    "concurrent": {"concurrency": 2},
    "keyed": {"concurrency": 2, "order_by": "customer"},
    "unordered": {"ordered": False},
    "batch": {"batch": 3, "batch_wait": 5},
    "micro_batch": {"micro_batch": 3},
}
_numbers = count()


class OwnError(Exception):
    pass


@dataclass(frozen=True)
class InStep:
    """An item of a script that raises an error, or holds, inside `Delivery.once`. Its lookup always finds the effect."""

    action: type[BaseException] | str
    has_lookup: bool = False


@dataclass(frozen=True)
class Seen:
    """What a provocation saw, and the marks that this deserves."""

    outcome: Consequence
    marks: frozenset[Mark] = frozenset()


class Rig:
    """A broker, a history and a worker that can be killed and restarted. Each message has a label, which names it in a test."""

    def __init__(self, configuration: Configuration, folder: Path, *, persistent: bool = True) -> None:
        self.configuration = dict(configuration)
        self.persistent = persistent
        self.scripts: dict[str, list[Any]] = {}
        """For each label, what its calls do. A step is OK, a hold, an error class, a function, or a tuple of those."""
        self.calls: dict[str, list[float]] = defaultdict(list)
        """For each label, the times of its calls."""
        self.succeeded: list[str] = []
        self._kills = 0
        self.answered: list[str] = []
        self.asked: list[str] = []
        self.answer: Any = Status[configuration["resolver"] or "NEW"]
        self.looks_past_resolver = False
        self.is_healthy = False
        self.is_history_down = False
        self.retry_delay = 20
        self.database = folder / f"{next(_numbers)}.db"
        self.jms = CrashScenario()
        self.clock = self.jms.clock
        self.workers: list[Worker] = []
        self.is_holding = threading.Event()
        self.transaction: Any = None
        """The history transaction of the latest call."""
        self._released = threading.Event()
        self.all_events: list[Event] = []
        self._ids: dict[str, str] = {}
        self._keys: dict[str, str] = {}
        self._histories: list[Any] = []
        self._steps = CrashSteps()
        self._cleanup = ExitStack()

    @contextmanager
    def opened(self) -> Iterator[Rig]:
        with self.jms, self._cleanup:
            failures_of(self.jms).is_enabled = False
            self._cleanup.callback(subscribe(self._on_event))
            try:
                yield self
            finally:
                self.is_history_down = False
                self._released.set()
                for worker in list(self.workers):
                    self.stop(worker, 0)

    def fresh_copy(self) -> AbstractContextManager[Rig]:
        return Rig(self.configuration, self.database.parent, persistent=self.persistent).opened()

    def _on_event(self, event: Event) -> None:
        self.all_events.append(event)
        self._steps(event)

    # -- the application ------------------------------------------------------------------------------------------------

    def create_worker(self) -> Worker:
        settings = self.configuration
        flags = {
            None: {},
            "NO": {"read_ahead_allowed": False},
        }.get(settings["read_ahead"], {"read_ahead_allowed": True, "read_ahead_close_policy": settings["read_ahead"]})
        errors = {"default": {}, "own_error": {"on": (OwnError,)}, "every_error": {"on": (Exception,)}}.get(settings["retry"])
        worker = Worker(history=self._history_of_new_process(), grace=settings["grace"])
        worker.trigger(
            type(self.source)(NAME, **flags),
            name=NAME,
            subscription="billing" if settings["source"] == "subscription" else None,
            transacted=settings["sends"] == "transacted",
            outbox=settings["sends"] == "outbox",
            resolver=settings["resolver"] and self._resolve,
            on_duplicate=self._handler(self._on_duplicate) if settings["on_duplicate"] else None,
            retry=None if errors is None else Retry(2, first=self.retry_delay, **errors),
            on_retry_failure="throw" if settings["on_retry_failure"] == "throw" else "suspend",
            monitor=(lambda: self.is_healthy) if settings["on_retry_failure"] == "monitor" else None,
            lease=LEASE,
            options=TriggerOptions(
                abandoned=settings["abandoned"],
                body_check=settings["body_check"],
                on_max_deliveries=settings["limit"] or "dead_letter",
                read_ahead_messages=BUFFER,
            ),
            **({"max_deliveries": MAX_DELIVERIES} if settings["limit"] else {}),
            **FORMS[settings["form"]],
            **{name: settings[name] for name in ("id_from", "in_doubt", "in_progress", "history_unavailable", "non_persistent")},
            **{name: settings[name] for name in ("on_error", "error_destination", "timeout", "suspend_after")},
        )(self._handler(partial(self._handle, self._kills)))
        return worker

    @property
    def source(self) -> Queue | Topic:
        return Queue(NAME) if self.configuration["source"] == "queue" else Topic(NAME)

    def _handler(self, work: Callable[[list[Delivery]], Iterator[str | InStep]]) -> Callable[..., Any]:
        """Return a handler of the configuration's kind, which waits whenever `work` yields."""
        is_batch = self.configuration["form"] == "batch"

        def hold():
            self.is_holding.set()
            self._released.wait(4 * TIMEOUT)

        def call(action):
            if action == HOLD:
                hold()
            raise KeyError if action == HOLD else action

        async def call_async(action):
            while action == HOLD and not self._released.is_set():
                self.is_holding.set()
                await asyncio.sleep(0.002)
            call(action)

        def find():
            return Done(None)

        async def find_async():
            return find()

        def function_of(step, function, lookup):
            bound = partial(function, step.action)
            return resolved_by(lookup, after=LEASE)(bound) if step.has_lookup else bound

        def plain(_body, deliveries, *_transaction):
            for step in work(deliveries if is_batch else [deliveries]):
                if isinstance(step, InStep):
                    (deliveries[0] if is_batch else deliveries).once("call", function_of(step, call, find))
                else:
                    hold()

        async def asynchronous(_body, deliveries):
            for step in work(deliveries if is_batch else [deliveries]):
                if isinstance(step, InStep):
                    await (deliveries[0] if is_batch else deliveries).once("call", function_of(step, call_async, find_async))
                    continue
                if step == HOLD_ON_THREAD:
                    await asyncio.to_thread(hold)
                while not self._released.is_set():
                    await asyncio.sleep(0.002)

        hints = [list[dict], list[Delivery]] if is_batch else [dict, Delivery]
        hints += [HistoryTransaction] if self.configuration["history"] == "transaction" else []
        handler: Any = asynchronous if self.configuration["is_async"] else plain
        kind = inspect.Parameter.POSITIONAL_ONLY
        handler.__annotations__ = {f"p{number}": hint for number, hint in enumerate(hints)}
        handler.__signature__ = inspect.Signature(
            [inspect.Parameter(name, kind, annotation=hint) for name, hint in handler.__annotations__.items()]
        )
        return handler

    def _handle(self, earlier_kills: int, deliveries: list[Delivery]) -> Iterator[str | InStep]:
        labels = [_label(delivery.message) for delivery in deliveries]
        for label in labels:
            self.calls[label].append(self.clock.monotonic())
        self.transaction = deliveries[0].transaction
        script = self.scripts.get(labels[0], [OK])
        steps = script[min(len(self.calls[labels[0]]), len(script)) - 1]
        for step in steps if isinstance(steps, tuple) else [steps]:
            if step in (HOLD, HOLD_ON_THREAD) or isinstance(step, InStep):
                yield step
            elif isinstance(step, type):
                raise step("the test's error")
            elif step != OK:
                step()
        if self._kills > earlier_kills:  # unlike a real kill, a `Crash` leaves the worker's threads running
            raise Crash
        for delivery in deliveries:
            delivery.send("invoices", "invoice")
        self.succeeded += labels

    def _on_duplicate(self, deliveries: list[Delivery]) -> Iterator[str]:
        self.answered.append(_label(deliveries[0].message))
        yield from ()

    def _resolve(self, message: Message) -> Status:
        self.asked.append(_label(message))
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    # -- the history ----------------------------------------------------------------------------------------------------

    @property
    def history(self) -> Any:
        return self._histories[-1] if self._histories else None

    def _history_of_new_process(self) -> Any:
        kind = self.configuration["history"]
        if kind == "memory" or (kind is not None and not self._histories):
            self._add_history()
        return self.history

    def _add_history(self) -> None:
        history: Any
        if self.configuration["history"] == "transaction":
            history = CrashDatabaseHistory(self._refuse_in_outage, self._connect, f"run{len(self._histories)}", self.clock)
        else:
            history = CrashMemoryHistory(self._refuse_in_outage, self.clock)
            history.durable = self.configuration["history"] == "durable"
        self._histories.append(self._cleanup.enter_context(history))

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self.database, timeout=TIMEOUT)
        connection.execute("PRAGMA synchronous = OFF")
        return connection

    def _refuse_in_outage(self, _commands: object) -> None:
        if self.is_history_down:
            raise HistoryUnavailableError("the test has stopped the history")

    def lose_history(self, *, noticed: bool = True) -> None:
        """Give the next worker an empty history."""
        self._add_history()
        if noticed and self.configuration["history"] == "transaction":
            self._cleanup.enter_context(patch.object(self.history._failover, "since_loss", lambda *_: 0.0))
        elif noticed:
            self._cleanup.enter_context(patch.object(memory, "apply", partial(entries.apply, cautious=True)))

    # -- the worker -----------------------------------------------------------------------------------------------------

    @property
    def trigger(self) -> Any:
        return self.workers[-1].triggers[NAME]

    def start(self, **changes: Any) -> None:
        """Start a worker. `changes` replace settings on which the sentence under test does not depend."""
        self.configuration |= changes
        worker = self.create_worker()
        self.jms.run(worker, history=self.history)
        self.workers.append(worker)

    def stop(self, worker: Worker | None = None, grace: float | None = TIMEOUT) -> None:
        worker = worker or self.workers[-1]
        worker.stop(grace)
        self.workers.remove(worker)
        self.jms._workers.remove(worker)

    def request_stop(self) -> None:
        pipelines = self.trigger.pipelines
        self.workers[-1].request_stop()
        wait_until(lambda: all(pipeline._stop.phase >= STOPPING for pipeline in pipelines))

    def kill_at(self, step: str) -> None:
        self._steps = self.jms._backend.steps = CrashSteps(0, plan=[step])
        self._steps.control_thread = threading.get_ident()

    def await_kill(self) -> None:
        """Wait until a `Crash` has ended the trigger or its relay, and remove the worker."""
        relays = self.workers[-1].relays.values()
        self.until(lambda: self.trigger.error or (any(relay.error for relay in relays) and not self.trigger.active_messages))
        self.stop(grace=0)
        self._kills += 1
        self.jms._backend.steps = None
        self._steps = CrashSteps()

    def restart(self, *, after: float = LEASE + 1, scripts: dict[str, list[Any]] | None = None) -> None:
        """Start another worker, whose calls succeed unless scripted, and wait for its work. Earlier results no longer count."""
        self.scripts = scripts or {}
        self.succeeded.clear()
        self.all_events.clear()
        self.clock.advance(after)
        self.jms._sync_with_broker()
        with self._doubting_a_new_history() if self.configuration["history"] == "memory" else nullcontext():
            self.start()
        if after < LEASE:
            self.until(lambda: self.is_held_up or self.is_idle or any(each.name == "in_progress" for each in self.all_events))
            self.clock.advance(0 if self.is_held_up else LEASE + 1 - after)
        self.settle()

    def _doubting_a_new_history(self) -> Any:
        """Treat the new process's history as a real worker does. The fixture would let it stand for one with a past."""
        create = TriggerRecordKeeper.__init__
        return patch.object(
            TriggerRecordKeeper, "__init__", lambda *values, **named: create(*values, **named | {"is_isolated": False})
        )

    def release(self) -> None:
        self._released.set()

    # -- messages -------------------------------------------------------------------------------------------------------

    def send(self, label: str, *script: Any, repeats: str | None = None, body: object = None, **properties: Any) -> None:
        """Send a message whose calls follow the script. A property with the value None is left out."""
        key = self._keys[label] = repeats or label
        if script:
            self.scripts[label] = list(script)
        properties = {"label": label, "uuid": key, "order": key, "customer": label} | properties
        properties = {name: value for name, value in properties.items() if value is not None}
        self._ids[label] = self.jms.send(self.source, body or {"id": key}, properties=properties, persistent=self.persistent)

    def until(self, condition: Callable[[], object]) -> None:
        """Wait for the condition, and skip the time in which the workers are idle."""
        is_first_poll = True

        def is_met() -> bool:
            nonlocal is_first_poll
            if not is_first_poll and not self.jms._workers.busy():
                self.clock._resumed_at.pop(threading.current_thread(), None)  # the test's own waits must not stop the clock
                self.clock.skip_to_next_deadline(MAX_CLOCK_STEP, MAX_CLOCK_STEP / 2)
            is_first_poll = False
            return bool(condition())

        wait_until(is_met, TIMEOUT, message=self.log)

    def settle(self) -> None:
        """Wait until the workers have nothing left to do, or are held up."""
        self.until(lambda: self.is_held_up or self.is_idle)

    @property
    def is_idle(self) -> bool:
        buffer = self.trigger.read_ahead
        fetched = buffer.fetched
        has_work = buffer.buffered_messages or buffer.held or self.jms._waiter._has_work(self.clock.wall())
        return not has_work and buffer.fetched == fetched

    @property
    def is_paused(self) -> bool:
        return bool(self.workers) and self.trigger.reason == RETRY_FAILURE

    @property
    def is_parking(self) -> bool:
        running = [item for pipeline in self.trigger.pipelines for item in list(pipeline._parts.in_flight.running.values())]
        return any(item.stage is PARKING for item in running)

    @property
    def is_held_up(self) -> bool:
        return (self.is_paused and not self.trigger.active_messages) or any(map(self.keeps_returning, self._ids))

    def keeps_returning(self, label: str) -> bool:
        return self.deliveries(label) >= MANY_DELIVERIES

    def deliveries(self, label: str) -> int:
        return max((event.fields.get("delivery_count", 0) for event in self.events(label)), default=0)

    def events(self, label: str, *names: str) -> list[Event]:
        """Return the trigger's events about a message, or only those with these names."""
        return [
            event
            for event in list(self.all_events)
            if event.area == "trigger" and event.fields.get("message_id") == self._ids[label] and (not names or event.name in names)
        ]

    def seen(self, label: str) -> Seen:
        """Return what has become of a message."""
        place = self.place(label)
        calls = sum(len(self.calls[each]) for each, key in self._keys.items() if key == self._keys[label])
        marks = {
            Mark.TWICE: calls > 1,
            Mark.LOST: place in (Consequence.DROPPED, Consequence.LOST),
            Mark.BLOCKS: self.is_paused or place is Consequence.KEEPS_RETURNING,
        }
        outcome = Consequence.RESOLVED if label in self.asked and not self.looks_past_resolver else place
        return Seen(outcome, frozenset(mark for mark, applies in marks.items() if applies))

    def place(self, label: str) -> Consequence:
        """Return where the message has ended. A dropped message was last seen by this worker, and a lost one was not."""
        parked = [] if self.history is None else [_label(each.message) for each in list_parked(self.history).values()]
        findings = {
            Consequence.KEEPS_RETURNING: self.keeps_returning(label),
            Consequence.PARKED: label in parked,
            Consequence.DEAD_LETTERED: label in self.dead_letters(),
            Consequence.RUNS_AGAIN: label in self.succeeded,
            Consequence.SKIPPED: self.events(label, "duplicate") or (label in self.asked and self.answer is Status.DUPLICATE),
            Consequence.PAUSES: self.is_paused and not self.events(label, "acknowledged"),
            Consequence.DROPPED: self.events(label),
        }
        return next((outcome for outcome, is_found in findings.items() if is_found), Consequence.LOST)

    def dead_letters(self) -> Counter[str]:
        queue = self.configuration["error_destination"] or self.jms._broker.transport.error_destination
        return Counter(map(_label, self.jms.messages(queue)))

    def log(self) -> str:
        return "\n".join(f"{event.name}: {event.text}" for event in self.all_events[-25:])


def _label(message: Message) -> str:
    return str(message.properties["label"])
