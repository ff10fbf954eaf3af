"""Free ports, and skipping or failing a test whose server is not installed."""

from __future__ import annotations

import os

import pytest

from tests.support.brokers.launching import free_port as free_port

REQUIRE_REAL = "JMSCLIENT_REQUIRE_REAL"


def unavailable(reason: str) -> None:
    """Skip the test, or fail it if JMSCLIENT_REQUIRE_REAL=1 requires all servers to be installed."""
    if os.environ.get(REQUIRE_REAL) == "1":
        pytest.fail(f"{reason}, and {REQUIRE_REAL}=1 says that it must be there", pytrace=False)
    pytest.skip(reason)
