"""The conformance suite: a test class that backend authors subclass.

    from jmsclient.testing.conformance import ConformanceSuite, Harness

    class MyHarness(Harness):
        def connect(self, listener): return MyBackend().connect(parse_url("mine://localhost"), listener, deadline=None)
        def lose_link(self, transport): transport.socket.close()

    class TestMine(ConformanceSuite):
        def make_harness(self): return MyHarness()

Must not know any backend. Only this module and the checks that it imports import pytest. Source: transport/contract.py.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator

import pytest

_CHECKS = ("check", "trial", "closing_checks", "delivery_checks", "settlement_checks", "subscription_checks", "transaction_checks")
pytest.register_assert_rewrite(*(f"jmsclient.testing.conformance.{name}" for name in _CHECKS))  # so that a failure shows the values

from jmsclient.testing.conformance import (  # noqa: E402  each registers its checks
    closing_checks,  # noqa: F401
    delivery_checks,  # noqa: F401
    settlement_checks,  # noqa: F401
    subscription_checks,  # noqa: F401
    transaction_checks,  # noqa: F401
)
from jmsclient.testing.conformance.check import CHECKS, Check  # noqa: E402
from jmsclient.testing.conformance.trial import CheckContext, Harness, RecordingListener, RecordingSink  # noqa: E402

__all__ = ["CHECKS", "Check", "CheckContext", "ConformanceSuite", "Harness", "RecordingListener", "RecordingSink"]


class ConformanceSuite:
    """Subclass it in a test module under a name that pytest collects, and say how to make a harness."""

    @abstractmethod
    def make_harness(self) -> Harness:
        """A fresh harness for one check."""

    @pytest.fixture
    def trial(self) -> Iterator[CheckContext]:
        harness = self.make_harness()
        try:
            trial = CheckContext(harness)
            yield trial
            trial.finish()
        finally:
            harness.close()

    @pytest.mark.parametrize("check", CHECKS, ids=str)
    def test_conforms(self, trial: CheckContext, check: Check) -> None:
        check.run(trial)
