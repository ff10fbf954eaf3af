"""Runs application operations in random order, and checks every result against the model."""

from __future__ import annotations

import sys
from collections.abc import Callable
from itertools import count

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule, run_state_machine_as_test

from tests.scenarios.semantics.api_adapters import asynchronous
from tests.scenarios.semantics.cases import ALL_CASES, Buffering, Case, Event, Feature, ReceiveStyle, SourceKind, Window
from tests.scenarios.semantics.harness import ModelHarness
from tests.scenarios.semantics.providers import BROKERS, Broker, Provider, embedded

CASES = [
    case
    for case in ALL_CASES
    if (case.buffering, case.event, case.feature) == (Buffering.KEPT, Event.STOP, Feature.PLAIN)
    and case.source_kind in (SourceKind.QUEUE, SourceKind.DURABLE)
    # RA-13: a listener that was idle for long may never receive a message.
    and not (case.style is ReceiveStyle.LISTEN and case.window is Window.NONE)
]
"""The consumer configurations. Events are drawn at each step instead of coming from the case."""
SECONDS = st.sampled_from([5.0, 20.0, 60.0])


class Walk(RuleBasedStateMachine):
    """An application that performs random operations. A step fails if its result differs from the model."""

    provider: Provider
    cases: list[Case]
    harness: ModelHarness | None = None
    busy = False
    """Whether the application is processing a message."""

    @initialize(case=st.runner().flatmap(lambda self: st.sampled_from(self.cases)), delay=st.sampled_from([0.0, 20.0]))
    def begin(self, case: Case, delay: float) -> None:
        self.texts = map(str, count())
        self.harness = ModelHarness(case, self.provider, delay=delay if self.provider.has_manual_clock else 0.0, limited=True)

    def require_harness(self) -> ModelHarness:
        assert self.harness is not None
        return self.harness

    @property
    def due(self) -> bool:
        """Whether the application can receive a message, now or after time has passed."""
        return not self.busy and self.require_harness().model.due is not None

    @invariant()
    def listener_receives_immediately(self) -> None:
        """Receive the next message as soon as it is available, as a listener does."""
        if (
            self.harness is not None
            and self.harness.case.style is ReceiveStyle.LISTEN
            and self.due
            and self.harness.model.possible()
        ):
            self.take()

    @rule(delay=st.just(0.0) | SECONDS)
    def send(self, delay: float) -> None:
        self.require_harness().send(next(self.texts), delay=delay)
        if not self.provider.has_manual_clock and self.require_harness().case.style is ReceiveStyle.LISTEN:
            self.provider.wait(delay)  # in real time, the listener would otherwise get it during an arbitrary later step

    @precondition(
        lambda self: self.provider.has_manual_clock
    )  # A real broker's expiry time cannot be predicted to the millisecond.
    @rule(time_to_live=SECONDS, delay=st.just(0.0) | SECONDS)
    def send_with_time_to_live(self, time_to_live: float, delay: float) -> None:
        self.require_harness().send(next(self.texts), time_to_live=time_to_live, delay=delay)

    @rule(seconds=SECONDS)
    def wait(self, seconds: float) -> None:
        self.provider.wait(seconds)

    @precondition(lambda self: self.due)
    @rule()
    def take(self) -> None:
        self.busy = self.require_harness().next() is not None

    @precondition(lambda self: self.busy)
    @rule(operation=st.sampled_from([ModelHarness.acknowledge, ModelHarness.recover, ModelHarness.stop_and_start]))
    def operate_on_message(self, operation: Callable[[ModelHarness], None]) -> None:
        operation(self.require_harness())

    @precondition(lambda self: self.busy)
    @rule(operation=st.sampled_from([ModelHarness.finish, ModelHarness.fail, ModelHarness.close]))
    def finish_message(self, operation: Callable[[ModelHarness], None]) -> None:
        self.busy = False
        if operation is ModelHarness.fail and not self.require_harness().model.may_fail:
            operation = ModelHarness.finish
        operation(self.require_harness())

    def teardown(self) -> None:
        """Check the remaining messages, unless a step has failed."""
        if self.harness is None:
            return
        if sys.exc_info()[0] is not None:
            self.harness.application.end()
            return
        while self.busy:
            self.busy = False
            self.harness.finish()
            self.listener_receives_immediately()
        self.harness.shut_down()


def walk(provider: Provider, *, examples: int, cases: list[Case] = CASES) -> None:
    """Run `examples` random walks on one provider."""
    machine = type("WalkHere", (Walk,), {"provider": provider, "cases": cases})
    run_state_machine_as_test(machine, settings=settings(max_examples=examples, stateful_step_count=20))


@pytest.mark.slow
def test_random_walk_matches_model_on_embedded_broker() -> None:
    with embedded() as provider:
        walk(provider, examples=40)


@pytest.mark.rule("IF-41")
@pytest.mark.slow
def test_asyncio_random_walk_matches_model_on_embedded_broker() -> None:
    with embedded(adapter=asynchronous) as provider:
        walk(provider, examples=100, cases=[case for case in CASES if case.style is not ReceiveStyle.LISTEN])


@pytest.mark.real
def test_random_walk_matches_model_on_artemis(artemis_url: str) -> None:
    provider = Broker(BROKERS["artemis"], artemis_url)
    provider.time_scale = 0.002
    walk(provider, examples=20)
    provider.close()
