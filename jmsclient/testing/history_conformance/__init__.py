"""The checks that every history store must pass. Read `suite.py` first."""

import pytest

pytest.register_assert_rewrite(*(f"{__name__}.{subject}_checks" for subject in ("decision", "entry", "outbox", "parking")))

from jmsclient.testing.history_conformance.outbox_checks import OutboxConformanceSuite  # noqa: E402  # after the call above
from jmsclient.testing.history_conformance.suite import HistoryConformanceSuite  # noqa: E402

__all__ = ["HistoryConformanceSuite", "OutboxConformanceSuite"]
