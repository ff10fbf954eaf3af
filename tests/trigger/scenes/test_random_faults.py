"""Runs a trigger with random settings under random faults and operator commands.

No message may be lost, run twice without a decision, or stay unsettled (TR-34, TR-37, TR-49, TR-59, TR-61, TR-62, TR-66, TR-67).
`JMSCLIENT_TEST_RANDOM_RUNS` sets the number of runs. The test id contains the random seed.
"""

from __future__ import annotations

import asyncio
import os
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import Delivery, Message, Retry, Status, TransientError, Worker
from jmsclient.errors import HistoryUnavailableError, IllegalStateError
from jmsclient.history import Reply, State
from jmsclient.history.commands import Command, Entry
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from tests.support.random_cases import tries
from tests.support.seeds import seeds

Q, OUT, ERRORS = "queue:///orders", "queue:///invoices", "queue:///errors"
T = "book"
RUNS = int(os.environ.get("JMSCLIENT_TEST_RANDOM_RUNS") or tries(8))
SECONDS = 1.0
WithManualClock = Callable[[Worker], Worker]
DECIDED_DUPLICATE = ("decided: duplicate", "resolver: duplicate")


class UnreliableHistory(MemoryHistory):
    """A history that is unavailable while `is_down` is true, and otherwise loses the fraction `losing` of its replies.

    It outlives the test's workers, so it counts as durable.
    """

    durable = True
    is_down = False
    losing = 0.0
    random = random.Random()

    def _check(self) -> None:
        if self.is_down:
            raise HistoryUnavailableError("switched off")

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        self._check()
        replies = super().exchange(commands)
        if self.random.random() < self.losing:
            raise HistoryUnavailableError("the reply was lost")
        return replies

    def lookup_many(self, trigger: str, ids: Any) -> list[Entry | None]:
        self._check()
        return super().lookup_many(trigger, ids)

    def list_decided(self, trigger: str | None = None, *, limit: int = 100) -> Any:
        self._check()
        return super().list_decided(trigger, limit=limit)


class RandomRun:
    """A trigger with random settings, its handler and resolver, and the outcome of each message."""

    def __init__(self, seed: int, clock: ManualClock, with_manual_clock: WithManualClock) -> None:
        self.random = rng = random.Random(seed)
        self._handler_random = random.Random(seed + 1)
        self._lock = threading.Lock()
        self._with_manual_clock = with_manual_clock
        self.history = UnreliableHistory(clock=clock)
        self.history.random = random.Random(seed + 2)
        self.capabilities = replace(
            DEFAULT_CAPABILITIES, delayed_release=rng.random() < 0.3, hold_limit=rng.choice((None, None, 20.0))
        )
        batch = rng.choice((1, 1, 1, 3))
        self.transacted = rng.random() < 0.3
        self.settings: dict[str, Any] = {
            "concurrency": rng.choice((1, 1, 2, 4)),
            "batch": batch,
            "micro_batch": 1 if self.transacted or batch > 1 else rng.choice((1, 1, 3)),
            "transacted": self.transacted,
            "on_error": rng.choice(("dead_letter", "redeliver", "acknowledge")),
            "retry": Retry(rng.choice((0, 1, 2)), factor=1),
            "on_retry_failure": rng.choice(("throw", "throw", "suspend")),
            "lease": 30.0,
            "prefetch": rng.choice((None, 1, 3, 20)),
            "history_unavailable": rng.choice(("suspend", "suspend", "in_doubt")),
            "error_destination": ERRORS,
            "resolver": self.resolve if rng.random() < 0.5 else None,
            "order_by": "customer" if rng.random() < 0.3 and not self.transacted else None,
        }
        self.is_async = rng.random() < 0.3
        self.failover = rng.random() < 0.5
        self.url = ""
        self.faults_stopped = False
        self.ids: list[str] = []
        self.done: Counter[str] = Counter()
        self.decided_new: Counter[str] = Counter()

    # -- the application -------------------------------------------------------------------------------------------------

    def _next_random(self) -> float:
        with self._lock:
            return self._handler_random.random()

    def handle(self, deliveries: list[Delivery]) -> None:
        if not self.faults_stopped:
            if self._next_random() < 0.15:
                time.sleep(0.005)
            outcome = self._next_random()
            if outcome < 0.12:
                raise TransientError("later", retry_after=0.5 if outcome < 0.05 else None)
            if outcome < 0.2:
                raise ValueError("never")
        for delivery in deliveries:
            id_ = str(delivery.message.properties["uuid"])
            if self.transacted:
                delivery.send(OUT, "invoice", properties={"uuid": id_})
            else:
                self.done[id_] += 1

    def resolve(self, request: Any) -> Any:
        answer = self._next_random()
        if answer < 0.2:
            raise TransientError("later") if answer < 0.1 else ValueError("never")
        if answer < 0.5:
            self.decided_new[request.id] += 1
            return Status.NEW
        return Status.DUPLICATE if answer < 0.75 else Status.IN_DOUBT

    def worker(self) -> Worker:
        def single(delivery: Delivery) -> None:
            self.handle([delivery])

        def many(deliveries: list[Delivery]) -> None:
            self.handle(deliveries)

        async def single_async(delivery: Delivery) -> None:
            await asyncio.sleep(0)
            self.handle([delivery])

        async def many_async(deliveries: list[Delivery]) -> None:
            await asyncio.sleep(0)
            self.handle(deliveries)

        batch = self.settings["batch"] > 1
        handler: Any = (many_async if batch else single_async) if self.is_async else (many if batch else single)
        worker = self._with_manual_clock(Worker(self.url, history=self.history))
        worker.trigger(Q, name=T, **self.settings)(handler)
        worker.start()
        return worker

    # -- faults and operator commands ------------------------------------------------------------------------------------

    def deliver_new(self, backend: ScriptedBackend) -> None:
        new = [str(len(self.ids) + number) for number in range(self.random.randint(1, 5))]
        self.ids += new
        backend.deliver(Q, [message(id_) for id_ in new])

    def deliver_copies(self, backend: ScriptedBackend) -> None:
        copies = [message(self.random.choice(self.ids[-8:])) for _ in range(self.random.randint(1, 3))]
        backend.deliver(Q, copies, delivery_count=self.random.choice((1, 1, 2, -1)))

    def decide(self) -> None:
        for parked in self.history.in_doubt(T)[:2]:
            status = self.random.choice((Status.NEW, Status.DUPLICATE))
            self.decided_new[parked.id] += status is Status.NEW
            self.history.decide(T, parked.id, status, "ada", source=parked.source)

    def disturb(self, backend: ScriptedBackend, worker: Worker, clock: ManualClock) -> Worker:
        """Apply one random action and return the current worker, which is new after a restart."""
        rng, roll = self.random, self.random.random()
        trigger = worker.triggers[T]
        if roll < 0.4 or not self.ids:
            self.deliver_new(backend)
        elif roll < 0.6:
            self.deliver_copies(backend)
        elif roll < 0.65:
            self.history.is_down = not self.history.is_down
        elif roll < 0.68:
            self.history.losing = rng.choice((0.0, 0.0, 0.3))
        elif roll < 0.73:
            rng.choice((trigger.suspend, trigger.resume, trigger.resume))()
        elif roll < 0.77:
            trigger.disable(grace=rng.choice((0.0, 0.01, 1.0)))
        elif roll < 0.83:
            trigger.enable()
        elif roll < 0.86 and self.failover:
            rng.choice((backend.lose_link, backend.close_receivers))()
        elif roll < 0.90:
            worker.stop(rng.choice((0.0, 0.05, 5.0)))
            return self.worker()
        elif roll < 0.93:
            self.decide()
        else:
            clock.advance(rng.choice((0.5, 2.0, 6.0)))
        return worker

    # -- final checks ----------------------------------------------------------------------------------------------------

    def find_violations(self, backend: ScriptedBackend) -> list[str]:
        """Return a description of each violated guarantee. All messages must be settled first."""
        done = Counter(str(content.properties()["uuid"]) for content in backend.waiting(OUT)) if self.transacted else self.done
        dead = {letter.properties()["uuid"] for letter in backend.waiting(ERRORS)}
        parked = {parked_message.id for parked_message in self.history.in_doubt(T)}
        violations = []
        for id_ in self.ids:
            entry = self.history.lookup(T, id_, source="uuid")
            if done[id_] > 1 + self.decided_new[id_]:
                violations.append(f"{id_} was done {done[id_]} times, though New was said {self.decided_new[id_]} times: {entry}")
            if entry is None:
                violations.append(f"{id_} is not known: done {done[id_]} times")
            elif entry.state is State.COMPLETED:
                settled = (
                    done[id_] or id_ in dead or entry.outcome in DECIDED_DUPLICATE or self.settings["on_error"] == "acknowledge"
                )
                violations += [] if settled else [f"{id_} is completed, and nothing was done: {entry}"]
            elif entry.state is State.PROCESSING and self.transacted and done[id_] == 1:
                pass  # committed but not recorded as completed, so a later copy would be In Doubt
            # A run of a message decided as New may have been interrupted, and becomes In Doubt again.
            elif id_ not in parked and entry.decision != "new":
                violations.append(f"{id_} is lost: {entry}")
        return violations


def message(uuid: str) -> Message:
    return Message("order", properties={"uuid": uuid, "customer": uuid[-1]})


@contextmanager
def running_clock(clock: ManualClock) -> Iterator[None]:
    """Advance the manual clock in the background at about twenty times real speed."""
    stopped = threading.Event()

    def tick() -> None:
        while not stopped.wait(0.001):
            clock.advance(0.02)

    thread = threading.Thread(target=tick)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@pytest.mark.parametrize("seed", seeds(RUNS))
@pytest.mark.slow
def test_message_runs_once_or_is_in_doubt_despite_random_faults(
    clock: ManualClock, with_manual_clock: WithManualClock, seed: int
) -> None:
    run = RandomRun(seed, clock, with_manual_clock)
    with ScriptedBackend(run.capabilities) as backend, running_clock(clock):
        settings = "initial_reconnect_delay=0.001&max_reconnect_delay=0.01"
        run.url = f"failover:({backend.url})?{settings}" if run.failover else backend.url
        worker = run.worker()
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            try:
                worker = run.disturb(backend, worker, clock)
            # A decision during an outage, or `enable` while the trigger is stopping.
            except (HistoryUnavailableError, IllegalStateError):
                pass
            time.sleep(run.random.random() * 0.01)
        run.faults_stopped, run.history.is_down, run.history.losing = True, False, 0.0
        worker.triggers[T].enable()
        end = time.monotonic() + 60.0  # the current worker must finish all remaining messages
        while backend.waiting(Q) or backend.unsettled(Q) or run.history.decided(T):
            assert time.monotonic() < end, (backend.waiting(Q), backend.unsettled(Q), worker.triggers[T].reason, run.settings)
            worker.triggers[T].resume()
            clock.advance(1.0)
            time.sleep(0.003)
        assert worker.triggers[T].error is None
        assert worker.stop(200.0).clean
        assert run.find_violations(backend) == [], run.settings
        assert backend.violations == []
