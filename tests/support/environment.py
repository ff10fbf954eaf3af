"""Free ports, and skipping or failing a test whose server is not installed."""

from __future__ import annotations

import os
import socket

import pytest

REQUIRE_REAL = "JMSCLIENT_REQUIRE_REAL"


def unavailable(reason: str) -> None:
    """Skip the test, or fail it if JMSCLIENT_REQUIRE_REAL=1 requires all servers to be installed."""
    if os.environ.get(REQUIRE_REAL) == "1":
        pytest.fail(f"{reason}, and {REQUIRE_REAL}=1 says that it must be there", pytrace=False)
    pytest.skip(reason)


def free_port() -> int:
    """Return a port that was free a moment ago."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])
