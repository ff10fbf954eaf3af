"""The checks that every backend must pass. Read `suite.py` first."""

from typing import TYPE_CHECKING

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.testing.conformance.suite import (
    CHECKS,
    Check,
    CheckContext,
    ConformanceSuite,
    Harness,
    RecordingListener,
    RecordingSink,
)

__all__ = ["CHECKS", "Check", "CheckContext", "ConformanceSuite", "Harness", "RecordingListener", "RecordingSink"]

if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
