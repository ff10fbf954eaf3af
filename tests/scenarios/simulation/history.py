"""A simulated history server. Like Redis, it can be unreachable, respond late or lose its data (TR-39, TR-49, TR-53).

The real memory history stores the entries.
"""

from __future__ import annotations

import asyncio
import queue
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

from sqlalchemy.util import await_only

from jmsclient.errors import HistoryUnavailableError, LeaseLostError
from jmsclient.history.commands import KNOWN, Claim, Command, Complete, Entry, Park, Reply, State
from jmsclient.history.contract import NO_LIMIT, OPERATION_TIMEOUT, Completions, as_completions
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.results import HistoryTransaction, ParkedMessage
from jmsclient.history.sql.async_driver import current_loop, run_on_loop
from jmsclient.message.envelope import decode
from tests.scenarios.simulation.application import TRIGGER
from tests.scenarios.simulation.middleware import Call
from tests.scenarios.simulation.network import Pipe
from tests.scenarios.simulation.orders import order_in, parked_order
from tests.scenarios.simulation.scheduler import Process, SimpleQueue
from tests.scenarios.simulation.world import World

OUTBOX_CALLS = ("prepare", "destinations", "take", "settle", "backlog", "waiting", "next_due", "release_due")
OUTBOX_CALLS += ("triggers", "in_use", "backlog_with_delayed", "all_destinations")

LINE_REASONS = ("step", "behind")
"""The reasons of the parked messages that hold their key's order, and that the worker runs again by itself."""


class ConstraintError(Exception):
    """The database's own error, as Django raises it from a commit."""


class HistoryServer:
    """Executes requests in order. Requests that queue up during a stall take effect after their clients have timed out."""

    def __init__(self, world: World) -> None:
        self.requests = Pipe(world, world.servers, "history")
        self.store = MemoryHistory()
        self.losses = 0
        self.open_transactions: list[Process] = []
        """The process of each transaction that has begun, and whose commit or rollback has not run to its end."""
        self.ever_parked: set[str] = set()
        self.ever_parked_out_of_line: set[str] = set()
        self.forgotten: set[str] = set()
        """The orders that were parked, in a join's set or in the outbox when the store lost its entries."""

    @property
    def parked(self) -> set[str]:
        """The orders that wait for an operator."""
        return {parked_order(parked) for parked in self.store.in_doubt()}

    @property
    def decided(self) -> list[str]:
        """The ids of the stored copies that a worker still has to finish, excluding incomplete join sets."""
        undecided = {(record.source, record.id) for record in self.store.in_doubt()}
        copies = [record for record in self._parked_records() if record.stored.decision != "join"]
        return [record.copy.id for record in copies if (record.copy.source, record.copy.id) not in undecided]

    def _parked_records(self):
        return [record for record in self.store._records.values() if record.copy is not None]

    def forget(self) -> None:
        """Lose all entries, and mark all later claim replies as cautious."""
        records = [record for queue in self.store.outbox._queues.values() for record in queue.waiting.values()]
        records += self.store.outbox.delayed(TRIGGER, NO_LIMIT)
        self.forgotten |= {order_in(decode(record.envelope).body()) for record in records}
        self.forgotten |= {parked_order(stored.copy) for stored in self._parked_records()}
        positions = self.store.outbox._positions  # on Redis they follow the clock
        self.store = MemoryHistory()
        self.store.outbox._positions = positions
        self.losses += 1

    def apply(self, command: Command) -> Reply:
        if isinstance(command, Claim):
            return self._claim(command)
        (reply,) = self.store.exchange([command])
        # A dead letter that is retried through the history is parked with a decision. A duplicate only adds its copy to that entry.
        if reply.done and isinstance(command, Park) and not (reply.entry and reply.entry.decision == "new"):
            self.ever_parked.add(parked_order(command))
        if (
            reply.done and isinstance(command, Park) and command.reason not in (*LINE_REASONS, "parked")
        ):  # the last is a further copy
            self.ever_parked_out_of_line.add(parked_order(command))
        return reply

    def complete_all(self, completions: Sequence[Complete]) -> bool:
        """Apply all completions, or none if another owner holds an entry."""
        records = self.store._find([(each.trigger, each.source, each.id) for each in completions], self.store._clock.monotonic())
        if any(record and record.stored.token != each.token for record, each in zip(records, completions, strict=True)):
            return False
        return all(self.apply(completion).done for completion in completions)

    def _claim(self, command: Claim) -> Reply:
        """Execute a claim, adding the cautious and short replies that the Redis history has and the memory history lacks."""
        if self.losses and not command.undeterred and self.store.lookup(command.trigger, command.id, source=command.source) is None:
            return Reply(done=False, cautious=True)
        (reply,) = self.store.exchange([command])
        is_completed = not reply.done and reply.entry is not None and reply.entry.state is State.COMPLETED
        if command.brief and is_completed and reply.entry.body_hash in (None, command.body_hash):
            return KNOWN
        return replace(reply, cautious=True) if self.losses else reply


class LoopResponse:
    """A response that code in `run_on_loop` waits for. As with an async driver, the loop keeps running and may cancel the wait."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._future = loop.create_future()

    def put(self, result: Any) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._future.get_loop().call_soon_threadsafe(self._future.set_result, result)

    def get(self, timeout: float) -> Any:
        await_only(asyncio.wait([self._future], timeout=timeout))
        if not self._future.done():
            raise queue.Empty
        return self._future.result()


class SimulatedHistory(DocumentHistory):
    """One host's connection to the history server. Requests and replies are lost until `unavailable_until`."""

    durable = True
    transactional = True
    transaction_styles = ("plain", "async")
    batch_transactions = True
    supports_records = True

    def __init__(self, world: World, server: HistoryServer, *, on_loop: bool) -> None:
        self.run_on_loop = run_on_loop if on_loop else None
        self.unavailable_until = 0.0
        self.next_request_delay = 0.0
        """The delay of the next request in seconds. Its client times out, and requests on a new connection overtake it."""
        self._world = world
        self._server = server
        self._losses = 0
        self.outbox = SimpleNamespace(supports_delays=True, **{name: partial(self._request_outbox, name) for name in OUTBOX_CALLS})

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        world, worker = self._world, self._world.scheduler.current.process
        point = type(commands[0]).__name__.lower()

        def execute() -> list[Reply]:
            replies = [self._server.apply(command) for command in commands]
            world.fault_point(f"{point} done", worker, *map(_describe, commands, replies))
            return replies

        world.fault_point(point, worker, *(command.id for command in commands))
        return self._request(execute)

    @contextmanager
    def transaction(self, completion: Completions) -> Iterator[HistoryTransaction]:
        """Simulate a database transaction. A deferred constraint may fail the commit.

        The connection is a list, to which the handler appends its call.
        """
        worker, calls = self._world.scheduler.current.process, []
        self._request(lambda: None)
        self._server.open_transactions.append(worker)
        try:
            yield HistoryTransaction(calls)
        except (Exception, asyncio.CancelledError):
            with self._ending(worker), suppress(HistoryUnavailableError):
                self._world.fault_point("rollback", worker, "in the database")
                self._request(lambda: None)
            raise
        with self._ending(worker):
            self._commit(completion, calls, worker)

    @contextmanager
    def _ending(self, worker: Process) -> Iterator[None]:
        """End a transaction with the block, unless a cancellation interrupts it."""
        try:
            yield
        except Exception:
            self._server.open_transactions.remove(worker)
            raise
        self._server.open_transactions.remove(worker)

    def _commit(self, completion: Completions, calls: list[Call], worker: Process) -> None:
        world = self._world

        def commit() -> bool:
            done = self._server.complete_all(as_completions(completion))
            for run in (run for call in calls for run in call.runs):
                run.committed, run.committed_at = done, world.scheduler.now
            world.fault_point("commit done", worker, "in the database:", "yes" if done else "no")
            return done

        world.fault_point("commit", worker, "in the database")
        if not world.faults_stopped and world.chance(0.15):
            world.log("a deferred constraint fails")
            for call in calls:
                Call(call.orders).fail()
            raise ConstraintError
        if not self._request(commit, locks_entry=True):
            raise LeaseLostError("another owner holds the entry")
        for call in calls:
            call.on_commit()

    def lookup_many(self, trigger: str, ids: Iterable[tuple[str, str]]) -> list[Entry | None]:
        return self._request(lambda: self._server.store.lookup_many(trigger, ids))

    def in_doubt(self, trigger: str | None = None) -> list[ParkedMessage]:
        return self._request(lambda: self._server.store.in_doubt(trigger))

    def decided(self, trigger: str | None = None, *, limit: int = 100) -> list[ParkedMessage]:
        return self._request(lambda: self._server.store.decided(trigger, limit=limit))

    def purge_expired(self) -> int:
        return self._request(self._server.store.purge_expired)

    def statistics(self) -> dict[str, int]:
        return self._request(self._server.store.statistics)

    def lost_at(self, trigger: str) -> int:
        return self._losses

    def close(self) -> None:
        """Do nothing, because there is no real connection."""

    def _request_outbox(self, name: str, *arguments: Any) -> Any:
        if name in ("take", "settle", "release_due"):
            self._world.fault_point("send", self._world.scheduler.current.process, "outbox", name)
        return self._request(lambda: getattr(self._server.store.outbox, name)(*arguments))

    def _request(self, call: Callable[[], Any], *, locks_entry: bool = False) -> Any:
        """Run `call` on the server and wait for its result.

        A commit sets `locks_entry`. It holds the lock on its entry, so no later request can overtake it.
        """
        scheduler = self._world.scheduler
        response = SimpleQueue(scheduler) if (loop := current_loop()) is None else LoopResponse(loop)

        def serve() -> None:
            result = call()
            if scheduler.now >= self.unavailable_until:
                response.put((result, self._server.losses))

        if self.next_request_delay and not locks_entry:
            detour, self.next_request_delay = self.next_request_delay, 0.0
            self._world.after(detour, lambda: self._world.faults_stopped or self._server.requests.write(serve))
        elif scheduler.now >= self.unavailable_until:
            self._server.requests.write(serve)
        try:
            result, self._losses = response.get(OPERATION_TIMEOUT)
        except queue.Empty:
            self._world.log("has no answer from the history")
            raise HistoryUnavailableError("no answer in time") from None
        return result


def _describe(command: Command, reply: Reply) -> str:
    over = "" if reply.entry is None else f" over {reply.entry.state.value}"
    return f"[{type(command).__name__} {command.id} by {command.token[-6:]}{over}: {'yes' if reply.done else 'no'}]"
