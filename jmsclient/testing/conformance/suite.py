"""The conformance suite: a test class that backend authors subclass.

    from jmsclient.testing.conformance import ConformanceSuite, Harness

    class MyHarness(Harness):
        def connect(self, listener): return MyBackend().connect(parse_url("mine://localhost"), listener, deadline=None)
        def lose_link(self, transport): transport.socket.close()

    class TestMine(ConformanceSuite):
        def make_harness(self): return MyHarness()

The checks verify the contract in `jmsclient/transport/contract.py`. Only this module and the checks import pytest.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator

import pytest

_CHECK_MODULES = (
    "check",
    "check_context",
    "closing_checks",
    "delivery_checks",
    "settlement_checks",
    "subscription_checks",
    "transaction_checks",
)
# Let pytest rewrite the assertions in these modules, so that a failure shows the compared values.
pytest.register_assert_rewrite(*(f"jmsclient.testing.conformance.{name}" for name in _CHECK_MODULES))

from jmsclient.testing.conformance import (  # noqa: E402  # importing a module registers its checks
    closing_checks,  # noqa: F401
    delivery_checks,  # noqa: F401
    settlement_checks,  # noqa: F401
    subscription_checks,  # noqa: F401
    transaction_checks,  # noqa: F401
)
from jmsclient.testing.conformance.check import CHECKS, Check  # noqa: E402
from jmsclient.testing.conformance.check_context import CheckContext, Harness, RecordingListener, RecordingSink  # noqa: E402

__all__ = ["CHECKS", "Check", "CheckContext", "ConformanceSuite", "Harness", "RecordingListener", "RecordingSink"]


class ConformanceSuite:
    """The base class of a backend's conformance tests.

    Subclass it in a test module, under a name that pytest collects, and implement `make_harness`.
    """

    @abstractmethod
    def make_harness(self) -> Harness:
        """Create a new harness for one check."""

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
