"""A simulated machine with a supervisor. It runs one real Worker, and starts a new process after a kill or a restart."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from jmsclient import Worker
from jmsclient.errors import ConnectionLostError, RequestTimeoutError
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker import StopReport
from jmsclient.worker.worker import current_run
from tests.scenarios.simulation.application import TRIGGER, Application
from tests.scenarios.simulation.broker import SimulatedBroker
from tests.scenarios.simulation.history import SimulatedHistory
from tests.scenarios.simulation.network import Link
from tests.scenarios.simulation.scheduler import Process, SimpleQueue
from tests.scenarios.simulation.world import World

SCHEME = "simulated"


@dataclass(frozen=True)
class Halt:
    """A call of `stop` or `disable` that has returned."""

    call: str
    worker: Process
    grace: float
    started: float
    ended: float


class Host:
    def __init__(
        self, name: str, world: World, application: Application, broker: SimulatedBroker, history: SimulatedHistory
    ) -> None:
        self.name = name
        self.history = history
        self.halts: list[Halt] = []
        self.reports: list[StopReport] = []
        self._world = world
        self._application = application
        self._broker = broker
        self._starts = 0
        self._start(after=0.0)

    @property
    def link(self) -> Link | None:
        connection = self._broker.connections.get(self.process)
        return connection and connection.link

    @property
    def trigger(self) -> RunningTrigger | None:
        return self._worker and self._worker.triggers.get(TRIGGER)

    @property
    def has_given_up_reconnecting(self) -> bool:
        """Whether the worker has used up its reconnect attempts, which ends `Worker.run` and so its process."""
        return not self.pending_commands and current_run(self._worker).connection_error is not None

    @property
    def busy(self) -> bool:
        if self.pending_commands or self.trigger.active_messages or self.trigger.calls:
            return True
        # The last stop would run the taken messages, but no later worker would send what they leave in the outbox.
        return self._application.config.outbox and self.trigger.buffer["buffered_taken"] > 0

    def command(self, call: Callable[[], object]) -> None:
        """Queue a call for the worker's main thread."""
        self.pending_commands += 1
        self._commands.put(call)

    def kill(self) -> None:
        """Kill the process without running `finally` blocks, and start another. The broker may take some seconds to notice."""
        link, self.process.dead = self.link, True
        self._start(after=self._world.random.choice((0.0, 1.0)))
        if link is not None:
            self._world.after(self._world.random.choice((0.0, 0.01, 3.0)), link.cut)

    # -- commands ---------------------------------------------------------------------------------------------------

    def stop(self, grace: float) -> None:
        self._halt("stop", grace, lambda: self.reports.append(self._worker.stop(grace)))

    def restart(self, grace: float) -> None:
        """Stop the worker and replace its process. The old process may keep running for a while after the stop."""
        self.stop(grace)
        self._world.scheduler.sleep(self._world.random.choice((0.0, 15.0)))
        self.kill()

    def disable(self, grace: float, seconds: float) -> None:
        self._halt("disable", grace, lambda: self.trigger.disable(grace))
        self._world.scheduler.sleep(seconds)
        self._retry_until_connected("enable", self.trigger.enable)

    def suspend(self, seconds: float) -> None:
        self.trigger.suspend()
        self._world.scheduler.sleep(seconds)
        self.trigger.resume()

    def resume(self) -> None:
        self.trigger.resume()

    # -- the process ------------------------------------------------------------------------------------------------

    def _start(self, after: float) -> None:
        """Start a process with its own clocks. Its wall clock is off by up to twenty minutes (TR-43)."""
        world = self._world
        self._starts += 1
        self.process = Process(f"{self.name}:{self._starts}", monotonic_ahead=world.random.uniform(10, 1e5))
        if not self._application.config.delivery_delay:  # delays in an outbox need synchronized clocks
            self.process.wall_ahead += world.random.uniform(-1200, 1200)
        self.process.frozen_until = world.scheduler.now + after
        self.pending_commands = 1  # starting counts as a command
        self._commands = SimpleQueue(world.scheduler)
        self._worker: Worker | None = None
        world.scheduler.spawn(self.process, "main", self._main)

    def _main(self) -> None:
        process = self.process
        self._worker = Worker(f"{SCHEME}:?reconnect=yes", history=self.history)
        self._application.declare(self._worker)
        self._retry_until_connected("start", self._worker.start)
        if not self._application.config.enabled:
            self._world.scheduler.sleep(self._world.random.choice((0.0, 2.0)))
            assert (self.trigger.state, self.trigger.buffer["fetched"]) == ("disabled", 0)
            self._retry_until_connected("resume", self.trigger.resume)
        while not process.dead:
            self.pending_commands -= 1
            self._commands.get()()

    def _retry_until_connected(self, name: str, call: Callable[[], None]) -> None:
        while True:
            self._world.log(name)
            with suppress(ConnectionLostError, RequestTimeoutError):
                return call()
            self._world.scheduler.sleep(3.0)

    def _halt(self, name: str, grace: float, call: Callable[[], object]) -> None:
        started = self._world.scheduler.now
        self._world.log(name, "with a grace of", grace)
        call()
        self._world.log(name, "returns")
        self.halts.append(Halt(name, self.process, grace, started, self._world.scheduler.now))
