"""A worker's simulated connection to the broker. As with TCP, data arrives in order, and each end detects a loss separately."""

from __future__ import annotations

import queue
from collections.abc import Callable
from typing import Any

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import ConnectionLostError, JmsClientError, RequestTimeoutError
from tests.scenarios.simulation.scheduler import Process, SimpleQueue
from tests.scenarios.simulation.world import World


class UnansweredError(ConnectionLostError):
    """The link was lost after the request was written, so the broker may have carried it out."""


class Pipe:
    """One direction of a link. It carries calls, which a thread at the receiving end executes."""

    def __init__(self, world: World, reader: Process, name: str) -> None:
        self.stalled_until = 0.0
        self._world = world
        self._calls = SimpleQueue(world.scheduler)
        self._end: tuple[float, Callable[[], object]] | None = None
        world.scheduler.spawn(reader, name, self._read)

    def write(self, call: Callable[[], object]) -> None:
        self._calls.put((self._world.scheduler.now + self._world.latency(), call))

    def cut(self, noticed_after: float, notice: Callable[[], object]) -> None:
        """Drop all further calls, including those in transit. The reader calls `notice` after `noticed_after` seconds."""
        if self._end is None:
            self._end = noticed_after, notice
            self.write(notice)  # only to wake the reader

    def _read(self) -> None:
        scheduler = self._world.scheduler
        while self._end is None:
            due, call = self._calls.get()
            while (remaining := max(due, self.stalled_until) - scheduler.now) > 0:
                scheduler.sleep(remaining)
            if self._end is None:
                call()
        seconds, notice = self._end
        scheduler.sleep(seconds)
        notice()


class Link:
    """A connection, created on a worker's thread. `at_worker` and `at_broker` are called when that end detects its loss."""

    def __init__(self, world: World, at_worker: Callable[[Exception], object], at_broker: Callable[[], object]) -> None:
        self.worker = world.scheduler.current.process
        self.up = Pipe(world, world.servers, f"broker for {self.worker.name}")
        self.down = Pipe(world, self.worker, "io")
        self.lost = False
        """Whether the worker has closed the link or detected its loss."""
        self._world = world
        self._at_worker = at_worker
        self._at_broker = at_broker
        self._pending: list[SimpleQueue] = []

    def post(self, operation: str, call: Callable[[], object], *details: object) -> None:
        """Send a call to the broker without waiting for its result."""

        def execute() -> None:
            call()
            self._world.fault_point(f"{operation} done", self.worker, *details)

        if not self.lost:
            self.up.write(execute)
            self._world.fault_point(operation, self.worker, *details)

    def request(self, operation: str, call: Callable[[], Any], deadline: float | None, *details: object) -> Any:
        """Run a call on the broker, and return its result or raise its error."""
        if self.lost:
            raise ConnectionLostError("the link is lost")
        response = SimpleQueue(self._world.scheduler)
        self._pending.append(response)
        self.post(operation, lambda: self._respond(call, response), *details)
        try:
            result = response.get(SYSTEM_CLOCK.remaining(deadline))
        except queue.Empty:
            result = RequestTimeoutError(f"no answer to {operation}")
        self._pending.remove(response)
        if isinstance(result, JmsClientError):
            self._world.log(operation, "raises", repr(result))
            raise result
        return result

    def push(self, operation: str, call: Callable[[], object], *details: object) -> None:
        """Send a call from the broker to the worker."""

        def arrive() -> None:
            call()
            self._world.fault_point(operation, self.worker, *details)

        self.down.write(arrive)

    def cut(self, worker_notices_after: float = 0.0, broker_notices_after: float = 0.0) -> None:
        self.up.cut(broker_notices_after, self._at_broker)
        self.down.cut(worker_notices_after, self._notice_loss)

    def close(self) -> None:
        self.lost = True
        self.cut()

    def _respond(self, call: Callable[[], Any], response: SimpleQueue) -> None:
        try:
            result = call()
        except JmsClientError as error:
            result = error
        self.down.write(lambda: response.put(result))

    def _notice_loss(self) -> None:
        closed, self.lost = self.lost, True
        for response in tuple(self._pending):
            response.put(UnansweredError("the link was lost"))
        if not closed:
            self._world.log("finds its link lost")
            self._at_worker(ConnectionLostError("the link was lost"))
