"""Scales the number of random test cases: all with JMSCLIENT_TEST_FULL=1, as in `.ci/run --full`, and otherwise a fifth."""

from __future__ import annotations

import os

SHARE = 1.0 if os.environ.get("JMSCLIENT_TEST_FULL") == "1" else 0.2


def tries(full: int) -> int:
    """Return the number of random cases to run, given the number for a full run."""
    return max(1, round(full * SHARE))
