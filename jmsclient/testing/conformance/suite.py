"""The conformance suite: a test class that backend authors subclass, as docs/contributing/writing-a-backend.md shows.

The checks verify the contract in `jmsclient/transport/contract.py`. Only this module and the checks import pytest.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from importlib import import_module

import pytest

_SUBJECTS = ("closing", "delivery", "message", "selector", "settlement", "subscription", "transaction")
_CHECK_MODULES = [f"{__package__}.{name}" for name in ("check", "check_context", *(f"{subject}_checks" for subject in _SUBJECTS))]
# Let pytest rewrite the assertions in these modules, so that a failure shows the compared values.
pytest.register_assert_rewrite(*_CHECK_MODULES)
for _module in _CHECK_MODULES:
    import_module(_module)  # registers the module's checks

from jmsclient.testing.conformance.check import CHECKS, Check  # noqa: E402
from jmsclient.testing.conformance.check_context import CheckContext, Harness, RecordingListener, RecordingSink  # noqa: E402

__all__ = ["CHECKS", "Check", "CheckContext", "ConformanceSuite", "Harness", "RecordingListener", "RecordingSink"]


class _NotApplicableStatus:
    """A pytest plugin that counts the checks which do not apply separately from the passed ones."""

    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        if report.when == "call" and report.passed and (reason := dict(report.user_properties).get("not_applicable")):
            return "not applicable", "n", f"NOT APPLICABLE ({reason})"
        return None


class ConformanceSuite:
    """The base class of a backend's conformance tests.

    Subclass it in a test module, under a name that pytest collects, and implement `make_harness`.
    """

    @abstractmethod
    def make_harness(self) -> Harness:
        """Create a new harness for one check."""

    @pytest.fixture
    def trial(self, request: pytest.FixtureRequest) -> Iterator[CheckContext]:
        if not request.config.pluginmanager.has_plugin(__name__):
            request.config.pluginmanager.register(_NotApplicableStatus(), __name__)
        harness = self.make_harness()
        try:
            trial = CheckContext(harness)
            trial.report_properties = request.node.user_properties
            yield trial
            trial.finish()
        finally:
            harness.close()

    @pytest.mark.parametrize("check", CHECKS, ids=str)
    def test_conforms(self, trial: CheckContext, check: Check) -> None:
        check.run(trial)
