"""Warns if a free-threaded interpreter runs without the GIL. `SessionGuard` and the code that receives messages rely on the GIL."""

from __future__ import annotations

import sys
import warnings


def warn_if_gil_disabled() -> None:
    """Issue a RuntimeWarning, attributed to the code that imports jmsclient, if the GIL is disabled.

    This checks the current state and not the build, because `PYTHON_GIL=1` or a C extension can enable the GIL in any build.
    """
    is_gil_enabled = getattr(sys, "_is_gil_enabled", None)  # this function exists since Python 3.13
    if is_gil_enabled is not None and not is_gil_enabled():
        warnings.warn(
            "jmsclient needs the GIL, which is disabled in this interpreter, so messages can be lost or delivered twice; "
            "set PYTHON_GIL=1 or start Python with -X gil=1",
            RuntimeWarning,
            stacklevel=3,
        )
