"""An outside service that the handler calls in two steps. It can lose a request or its answer, act late, and lag in its lookup."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from jmsclient import Delivery, Done, NotDone, TransientNoEffectError, resolved_by
from tests.scenarios.simulation.orders import Order, Run
from tests.scenarios.simulation.world import World

STEPS = ("buy", "book")
AFTER = 10.0
DELAYS = (0.0, 0.0, 0.45 * AFTER)
"""The lateness of an effect whose answer is lost, and the lookup's lag. Their sum stays below `AFTER`."""


class LostAnswerError(Exception):
    """A client library's error after a request that may have taken effect."""


@dataclass(frozen=True)
class Effect:
    order: Order
    step: str
    at: float
    visible_at: float
    follows_long_freeze: bool
    """Whether a freeze may have delayed the request by more than `AFTER`, which no worker can tell from a kill."""


class Provider:
    def __init__(self, world: World) -> None:
        self.effects: list[Effect] = []
        self.has_left_doubt = False
        """Whether a call has failed without a known outcome."""
        self._world = world
        self._failure_probability = world.draw("provider_failing", 0.0, 0.15, 0.4)
        self._durations = world.draw("step_durations", (0,), (0, 0.05), (0, 0.05, 0.05, 1, 1.5 * AFTER))

    def take_steps(self, delivery: Delivery, run: Run) -> None:
        @resolved_by(lambda step: self._look_up(run, step), after=AFTER)
        def call(step: str) -> None:
            seconds, error = self._request(run, step)
            self._world.scheduler.sleep(seconds)
            if error is not None:
                raise error

        for step in STEPS:
            delivery.once(step, call, step)

    async def take_steps_async(self, delivery: Delivery, run: Run) -> None:
        async def look_up(step: str) -> Done[None] | NotDone:
            return self._look_up(run, step)

        @resolved_by(look_up, after=AFTER)
        async def call(step: str) -> None:
            seconds, error = self._request(run, step)
            await asyncio.sleep(seconds)
            if error is not None:
                raise error

        for step in STEPS:
            await delivery.once(step, call, step)

    def _request(self, run: Run, step: str) -> tuple[float, Exception | None]:
        """Receive a request. Return the seconds until the call ends, and its error."""
        world, random, now = self._world, self._world.random, self._world.scheduler.now
        outcome = random.choice(("refused", "request lost", "answer lost", "answer lost")) if self._fails() else "done"
        self.has_left_doubt |= outcome.endswith("lost")
        if outcome in ("done", "answer lost"):
            at = now + (random.choice(DELAYS) if outcome == "answer lost" else 0.0)
            follows_long_freeze = now - run.started > AFTER / 2 and run.worker.frozen_until > run.started + AFTER / 2
            self.effects.append(Effect(run.order, step, at, at + random.choice(DELAYS), follows_long_freeze))
        world.fault_point("handler step", run.worker, run.name, step, outcome)
        error = {"done": None, "refused": TransientNoEffectError("busy")}.get(outcome, LostAnswerError(outcome))
        return 0 if world.faults_stopped else random.choice(self._durations), error

    def _look_up(self, run: Run, step: str) -> Done[None] | NotDone:
        now = self._world.scheduler.now
        is_found = any((effect.order, effect.step) == (run.order, step) and effect.visible_at <= now for effect in self.effects)
        self._world.fault_point("handler lookup", run.worker, run.name, step, "found" if is_found else "not found")
        if self._fails():
            raise LostAnswerError("the lookup fails")
        return Done() if is_found else NotDone()

    def _fails(self) -> bool:
        return not self._world.faults_stopped and self._world.chance(self._failure_probability)
