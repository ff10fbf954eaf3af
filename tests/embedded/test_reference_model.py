"""Tests the whole broker against a reference model, checking the invariants J-1 to J-14 after each step.

Covers IF-1 to IF-15, IF-18, IF-20, IF-28, IF-31 to IF-35 and the tables in docs/reference/in-flight.md. With a store, the tests
also cover restarts after a clean shutdown and after a crash (IF-11).

JMSCLIENT_MODEL_EXAMPLES=N runs N examples per state machine, and JMSCLIENT_TEST_SEED selects other examples. If an example
fails, Hypothesis prints its steps and a blob that reproduces them.
"""

from __future__ import annotations

import os

import pytest
from hypothesis import HealthCheck, settings

from tests.support.embedded.model.steps import Steps, StoredSteps
from tests.support.random_cases import tries

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]  # each state machine is one test, and takes minutes on a busy machine

_REQUESTED_EXAMPLES = os.environ.get("JMSCLIENT_MODEL_EXAMPLES")


def profile(examples: int, steps: int) -> settings:
    return settings(
        max_examples=int(_REQUESTED_EXAMPLES) if _REQUESTED_EXAMPLES else tries(examples),
        stateful_step_count=steps * 2 if _REQUESTED_EXAMPLES else steps,
        suppress_health_check=list(HealthCheck),
    )


Steps.TestCase.settings = profile(250, 40)
StoredSteps.TestCase.settings = profile(80, 25)
TestBrokerInMemoryAgainstModel = Steps.TestCase
TestBrokerWithAStoreAgainstModel = StoredSteps.TestCase
