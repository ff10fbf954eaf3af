"""What all parts of one schedule share: its scheduler, its chance, the trace of what happened, and where faults may strike."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Any

from tests.scenarios.simulation.scheduler import Process, Scheduler


class World:
    """`fixed` has values, by name, that are not left to chance."""

    def __init__(self, seed: int, fixed: Mapping[str, Any]) -> None:
        self._fixed = fixed
        self.random = Random(seed)
        self.scheduler = Scheduler(self.random, switching=self.random.choice((0.0, 0.02, 0.2)))
        self.servers = Process("servers")
        """The process of the broker, the history, the sender and the operator, which is never killed."""
        self.calm = False
        """Nothing goes wrong any more, so that the workers have to finish."""
        self.strike: Callable[[str, Process], None] = lambda point, worker: None
        self._trace: list[tuple[object, ...]] = []

    def note(self, *words: object) -> None:
        self._trace.append((self.scheduler.now, self.scheduler.current, *words))

    def reach(self, point: str, worker: Process, *words: object) -> None:
        """Something happens in this worker or on its behalf, and a fault may strike just now."""
        self.note(point, *words)
        if not self.calm:
            self.strike(point, worker)

    def draw(self, name: str, *choices: Any) -> Any:
        return self._fixed.get(name, self.random.choice(choices))

    def feature(self, name: str, probability: float, usual: Any, choices: Sequence[Any]) -> Any:
        """Draw one of `choices` with this probability. In fixed circumstances, a feature that they do not name stays off."""
        if self._fixed:
            return self._fixed.get(name, usual)
        return self.random.choice(choices) if self.chance(probability) else usual

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def latency(self) -> float:
        """Seconds that a packet takes."""
        return 0.002 * self.random.random()

    def after(self, seconds: float, action: Callable[[], object], process: Process | None = None) -> None:
        """Have something done later, on a thread of its own."""

        def wait_and_act() -> None:
            self.scheduler.sleep(seconds)
            action()

        self.scheduler.spawn(process or self.servers, "timer", wait_and_act)

    def trace(self) -> Iterator[str]:
        """A line for each thing that has happened so far; they are put into words only when they are read."""
        return (f"{now:9.4f} {thread!r:28} {' '.join(map(str, words))}" for now, thread, *words in tuple(self._trace))
