"""Runs application operations in random order, and checks every result against the model."""

from __future__ import annotations

import sys
from collections.abc import Callable
from itertools import count

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule, run_state_machine_as_test

from tests.scenarios.semantics.faces import asynchronous
from tests.scenarios.semantics.providers import BROKERS, Broker, Provider, embedded
from tests.scenarios.semantics.stage import Stage
from tests.scenarios.semantics.table import EVERY, Case, Event, Feature, Held, Place, Way, Window

CASES = [
    case
    for case in EVERY
    if (case.held, case.event, case.feature) == (Held.KEPT, Event.STOP, Feature.PLAIN)
    and case.place in (Place.QUEUE, Place.DURABLE)
    # RA-13: a listener that was idle for long may never receive a message.
    and not (case.way is Way.LISTEN and case.window is Window.NONE)
]
"""The consumer configurations. Events are drawn at each step instead of coming from the case."""
SECONDS = st.sampled_from([5.0, 20.0, 60.0])


class Walk(RuleBasedStateMachine):
    """An application that performs random operations. A step fails if its result differs from the model."""

    provider: Provider
    cases: list[Case]
    stage: Stage | None = None
    busy = False
    """Whether the application is processing a message."""

    @initialize(case=st.runner().flatmap(lambda self: st.sampled_from(self.cases)), delay=st.sampled_from([0.0, 20.0]))
    def begin(self, case: Case, delay: float) -> None:
        self.texts = map(str, count())
        self.stage = Stage(case, self.provider, delay=delay if self.provider.stands_still else 0.0, limited=True)

    def at(self) -> Stage:
        assert self.stage is not None
        return self.stage

    @property
    def due(self) -> bool:
        """Whether the application can receive a message, now or after time has passed."""
        return not self.busy and self.at().model.due is not None

    @invariant()
    def a_listener_waits_for_nobody(self) -> None:
        """Receive the next message as soon as it is available, as a listener does."""
        if self.stage is not None and self.stage.case.way is Way.LISTEN and self.due and self.stage.model.possible():
            self.take()

    @rule(delay=st.just(0.0) | SECONDS)
    def send(self, delay: float) -> None:
        self.at().send(next(self.texts), delay=delay)
        if not self.provider.stands_still and self.at().case.way is Way.LISTEN:
            self.provider.wait(delay)  # in real time, the listener would otherwise get it during an arbitrary later step

    @precondition(lambda self: self.provider.stands_still)  # A real broker's expiry time cannot be predicted to the millisecond.
    @rule(time_to_live=SECONDS, delay=st.just(0.0) | SECONDS)
    def send_for_a_while(self, time_to_live: float, delay: float) -> None:
        self.at().send(next(self.texts), time_to_live=time_to_live, delay=delay)

    @rule(seconds=SECONDS)
    def wait(self, seconds: float) -> None:
        self.provider.wait(seconds)

    @precondition(lambda self: self.due)
    @rule()
    def take(self) -> None:
        self.busy = self.at().next() is not None

    @precondition(lambda self: self.busy)
    @rule(what=st.sampled_from([Stage.acknowledge, Stage.recover, Stage.stop_and_start]))
    def go_on_with_it(self, what: Callable[[Stage], None]) -> None:
        what(self.at())

    @precondition(lambda self: self.busy)
    @rule(what=st.sampled_from([Stage.finish, Stage.fail, Stage.close]))
    def be_done_with_it(self, what: Callable[[Stage], None]) -> None:
        self.busy = False
        what(self.at())

    def teardown(self) -> None:
        """Check the remaining messages, unless a step has failed."""
        if self.stage is None:
            return
        if sys.exc_info()[0] is not None:
            self.stage.application.end()
            return
        while self.busy:
            self.busy = False
            self.stage.finish()
            self.a_listener_waits_for_nobody()
        self.stage.leave()


def walk(provider: Provider, *, examples: int, cases: list[Case] = CASES) -> None:
    """Run `examples` random walks on one provider."""
    machine = type("WalkHere", (Walk,), {"provider": provider, "cases": cases})
    run_state_machine_as_test(machine, settings=settings(max_examples=examples, stateful_step_count=20))


def test_on_the_embedded_broker() -> None:
    with embedded() as provider:
        walk(provider, examples=40)


@pytest.mark.rule("IF-41")
@pytest.mark.slow
def test_asyncio_on_the_embedded_broker() -> None:
    with embedded(face=asynchronous) as provider:
        walk(provider, examples=100, cases=[case for case in CASES if case.way is not Way.LISTEN])


@pytest.mark.real
def test_on_artemis(artemis_url: str) -> None:
    provider = Broker(BROKERS["artemis"], artemis_url)
    provider.pace = 0.002
    walk(provider, examples=20)
    provider.close()
