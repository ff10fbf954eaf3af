"""The state that all parts of a schedule share: the scheduler, the random generator, the trace and the fault hook."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from random import Random
from typing import Any

from tests.scenarios.simulation.scheduler import Process, Scheduler


class World:
    """The shared state of one schedule. `fixed` maps names to values that replace random draws. `features` are always on."""

    def __init__(self, seed: int, fixed: Mapping[str, Any], features: Collection[str] = ()) -> None:
        self._features = features
        self._fixed = fixed
        self.random = Random(seed)
        self.scheduler = Scheduler(self.random, switching=self.draw("switching", 0.0, 0.02, 0.2))
        self.servers = Process("servers")
        """The process of the broker, the history, the sender and the operator, which is never killed."""
        self.faults_stopped = False
        """Whether fault injection has stopped, so that the workers must finish."""
        self.inject_fault: Callable[[str, Process], None] = lambda point, worker: None
        self._trace: list[tuple[object, ...]] = []

    def log(self, *details: object) -> None:
        self._trace.append((self.scheduler.now, self.scheduler.current, *details))

    def fault_point(self, point: str, worker: Process, *details: object) -> None:
        """Trace an action of this worker, or on its behalf, and possibly inject a fault at this point."""
        self.log(point, *details)
        if not self.faults_stopped:
            self.inject_fault(point, worker)

    def draw(self, name: str, *choices: Any) -> Any:
        return self._fixed.get(name, self.random.choice(choices))

    def feature(self, name: str, probability: float, default: Any, choices: Sequence[Any]) -> Any:
        """Return one of `choices` with this probability, or else `default`. If `fixed` has values, features not in it stay off."""
        if self._fixed:
            return self._fixed.get(name, default)
        return self.random.choice(choices) if self.chance(probability) or name in self._features else default

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def latency(self) -> float:
        """Return a random network delay in seconds."""
        return 0.002 * self.random.random()

    def after(self, seconds: float, action: Callable[[], object], process: Process | None = None) -> None:
        """Run `action` on a new thread after `seconds`."""

        def wait_and_act() -> None:
            self.scheduler.sleep(seconds)
            action()

        self.scheduler.spawn(process or self.servers, "timer", wait_and_act)

    def trace(self) -> Iterator[str]:
        """Return the trace so far, one line per step. Lines are formatted lazily."""
        return (f"{now:9.4f} {thread!r:28} {' '.join(map(str, details))}" for now, thread, *details in tuple(self._trace))
