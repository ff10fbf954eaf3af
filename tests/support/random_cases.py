"""How much is tried at random: all of it where every test runs (JMSCLIENT_REQUIRE_REAL=1, as in CI), a fifth in the quick tests."""

from __future__ import annotations

import os

SHARE = 1.0 if os.environ.get("JMSCLIENT_REQUIRE_REAL") == "1" else 0.2


def tries(full: int) -> int:
    """So many of `full` tries, examples or runs."""
    return max(1, round(full * SHARE))
