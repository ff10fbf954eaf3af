"""Adapts the tests to the machine: free ports, proxies, the Python version, and software that is not installed."""

from __future__ import annotations

import os
import sys
from importlib.util import find_spec

import pytest

from tests.support.brokers.launching import free_port as free_port

REQUIRE_REAL = "JMSCLIENT_REQUIRE_REAL"

LACKS_LUA = sys.version_info >= (3, 15) and find_spec("lupa") is None
needs_lua = pytest.mark.skipif(LACKS_LUA, reason="fakeredis needs lupa to run Lua, and no wheel was installed for this Python")
"""Marks a test that runs a Redis history's scripts on fakeredis. Below Python 3.15, the extras install lupa."""


def bypass_proxies_for_local_servers() -> None:
    """Add this machine to `no_proxy`. The proxy variables stay, because some tests download brokers and packages."""
    listed = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    hosts = "*" if listed == "*" else f"{listed},localhost,127.0.0.1,::1".lstrip(",")
    os.environ.update(no_proxy=hosts, NO_PROXY=hosts)


def unavailable(reason: str) -> None:
    """Skip the test, or fail it if JMSCLIENT_REQUIRE_REAL=1 requires all servers to be installed."""
    if os.environ.get(REQUIRE_REAL) == "1":
        pytest.fail(f"{reason}, and {REQUIRE_REAL}=1 says that it must be there", pytrace=False)
    pytest.skip(reason)
