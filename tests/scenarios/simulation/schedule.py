"""Runs one schedule from a seed. Orders arrive while faults are injected, then the faults stop and the workers must finish."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

from jmsclient.events import subscribe
from tests.scenarios.simulation import substitutes
from tests.scenarios.simulation.deployment import Deployment
from tests.scenarios.simulation.faults import Nemesis
from tests.scenarios.simulation.invariants import breaches
from tests.scenarios.simulation.scheduler import StuckError
from tests.scenarios.simulation.world import World

PATIENCE = 1000.0
"""Simulated seconds within which all faults must end and the workers must finish the remaining work."""


class Schedule:
    """One simulation run, executed by the constructor. `breaches` lists the violated invariants, and `trace` the steps."""

    def __init__(self, seed: int, fixed: Mapping[str, Any]) -> None:
        self.breaches: list[str] = []
        self._world = world = World(seed, fixed)
        substitutes.use(world.scheduler, seed)
        with ExitStack() as self._at_end:
            self._at_end.callback(world.scheduler.close)
            try:
                world.scheduler.run(world.servers, self._play)
            except StuckError as error:
                self.breaches = [f"nothing_is_stuck: {error}"]
            except Exception as error:
                world.note(traceback.format_exc())
                self.breaches = [f"no_thread_raises: {error!r} in {world.scheduler.current}"]
            self.trace = world.trace()

    def _play(self) -> None:
        world = self._world
        self._deployment = deployment = Deployment(world)
        world.strike = Nemesis(deployment)
        if world.draw("listening", False, False, True):  # The pipeline uses fast paths if there are no event listeners.
            self._at_end.callback(subscribe(deployment.hear))
        while deployment.application.drawn.source == "topic" and any(host.commands_left for host in deployment.hosts):
            world.scheduler.sleep(0.1)  # a topic keeps nothing for a worker that has not subscribed
        for _ in range(world.random.randint(1, 3)):
            deployment.send([deployment.application.new_order() for _ in range(world.random.choice((1, 2, 3, 6)))])
            world.scheduler.sleep(world.random.choice((0.02, 1.0, 8.0)))
            self._operate()
        world.scheduler.sleep(world.random.choice((1.0, 8.0)))
        world.calm = True
        world.note("all is calm")
        self._wait_for(self._work_left)
        for host in deployment.hosts:
            host.command(lambda host=host: host.stop(30.0))
        self._wait_for(self._threads_left)
        self.breaches = breaches(deployment)

    def _operate(self) -> None:
        if self._world.chance(0.5):
            self._deployment.decide_parked()
        if self._world.chance(0.3):
            self._deployment.put_back_dead_letters()

    def _work_left(self) -> list[str]:
        for host in self._deployment.hosts:
            if host.trigger and host.trigger.pipeline.error:
                raise host.trigger.pipeline.error
            if host.trigger and host.trigger.reason == "retry_failure":
                host.command(host.resume)
        return self._deployment.unfinished()

    def _threads_left(self) -> list[str]:
        threads = [one for one in self._world.scheduler.threads if one.is_alive() and one.name.startswith("jmsclient")]
        left = [f"{one} lives on" for one in threads if not one.process.dead and one.process is not self._world.servers]
        return left + [f"{host.process.name} does not stop" for host in self._deployment.hosts if host.commands_left]

    def _wait_for(self, what_is_left: Callable[[], list[str]]) -> None:
        scheduler = self._world.scheduler
        began = scheduler.now
        while left := what_is_left():
            if scheduler.now > began + PATIENCE:
                raise StuckError(", ".join(left))
            scheduler.sleep(0.5 + (scheduler.now - began) / 4)
