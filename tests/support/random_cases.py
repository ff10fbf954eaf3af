"""Scales the number of random cases: all of them with JMSCLIENT_REQUIRE_REAL=1, as in CI, and a fifth in the quick tests."""

from __future__ import annotations

import os

SHARE = 1.0 if os.environ.get("JMSCLIENT_REQUIRE_REAL") == "1" else 0.2


def tries(full: int) -> int:
    """Return the number of random cases to run, given the number for a full run."""
    return max(1, round(full * SHARE))
