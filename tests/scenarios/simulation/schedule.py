"""Runs one schedule from a seed. Orders arrive while faults are injected, then the faults stop and the workers must finish."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from typing import Any

from jmsclient.events import subscribe
from tests.scenarios.simulation import substitutes
from tests.scenarios.simulation.deployment import Deployment
from tests.scenarios.simulation.faults import FaultInjector
from tests.scenarios.simulation.invariants import violations
from tests.scenarios.simulation.scheduler import StuckError
from tests.scenarios.simulation.world import World

FINISH_TIMEOUT = 1000.0
"""Simulated seconds within which all faults must end and the workers must finish the remaining work."""


class Schedule:
    """One simulation run, executed by the constructor. `violations` lists the violated invariants, and `trace` the steps."""

    def __init__(self, seed: int, fixed: Mapping[str, Any], features: Collection[str] = ()) -> None:
        self.violations: list[str] = []
        self._world = world = World(seed, fixed, features)
        substitutes.use(world.scheduler, seed)
        with ExitStack() as self._cleanup:
            self._cleanup.callback(world.scheduler.close)
            try:
                world.scheduler.run(world.servers, self._run)
            except StuckError as error:
                self.violations = [f"nothing_is_stuck: {error}"]
            except Exception as error:
                world.log(traceback.format_exc())
                self.violations = [f"no_thread_raises: {error!r} in {world.scheduler.current}"]
            self.trace = world.trace()

    def _run(self) -> None:
        world = self._world
        self._deployment = deployment = Deployment(world)
        world.inject_fault = FaultInjector(deployment)
        config = deployment.application.config
        invariants_need_events = config.on_duplicate or (config.resolver and config.in_doubt == "run")
        # The pipeline uses fast paths if there are no event listeners.
        if world.draw("listening", False, False, True) or invariants_need_events:
            self._cleanup.callback(subscribe(deployment.record_event))
        while deployment.application.config.source == "topic" and any(host.pending_commands for host in deployment.hosts):
            world.scheduler.sleep(0.1)  # a topic keeps nothing for a worker that has not subscribed
        for _ in range(world.draw("bursts", 1, 2, 3)):
            deployment.send([deployment.application.new_order() for _ in range(world.draw("burst_size", 1, 2, 3, 6))])
            world.scheduler.sleep(world.draw("burst_interval", 0.02, 1.0, 8.0))
            self._operate()
        world.scheduler.sleep(world.random.choice((1.0, 8.0)))
        world.faults_stopped = True
        world.log("all is calm")
        self._wait_for(self._remaining_work)
        for host in deployment.hosts:
            host.command(lambda host=host: host.stop(30.0))
        self._wait_for(self._remaining_threads)
        self.violations = violations(deployment)

    def _operate(self) -> None:
        if self._world.chance(0.5):
            self._deployment.decide_parked()
        if self._world.chance(0.3):
            self._deployment.requeue_dead_letters()

    def _remaining_work(self) -> list[str]:
        for host in self._deployment.hosts:
            if host.trigger and host.trigger.error and host.trigger.pipeline.error:
                raise host.trigger.pipeline.error
            if host.trigger and host.trigger.reason == "retry_failure":
                host.command(host.resume)
        if self._deployment.application.config.steps:  # a message that was parked for another reason can hold a line
            self._deployment.decide_parked()
        return self._deployment.unfinished()

    def _remaining_threads(self) -> list[str]:
        threads = [thread for thread in self._world.scheduler.threads if thread.is_alive() and thread.name.startswith("jmsclient")]
        remaining = [
            f"{thread} lives on" for thread in threads if not thread.process.dead and thread.process is not self._world.servers
        ]
        return remaining + [f"{host.process.name} does not stop" for host in self._deployment.hosts if host.pending_commands]

    def _wait_for(self, describe_remaining: Callable[[], list[str]]) -> None:
        scheduler = self._world.scheduler
        started = scheduler.now
        while remaining := describe_remaining():
            if scheduler.now > started + FINISH_TIMEOUT:
                raise StuckError(", ".join(remaining))
            scheduler.sleep(0.5 + (scheduler.now - started) / 4)
