"""Sets the encoding of the standard output streams."""

from __future__ import annotations

import io
import os
import sys


def use_utf8_output() -> None:
    """Write UTF-8 to files and pipes on Windows, whose default code page lacks most characters. PYTHONIOENCODING overrides it.

    On every platform, escape a character that the encoding lacks instead of raising an error.
    """
    encoding = "utf-8" if sys.platform == "win32" and not os.environ.get("PYTHONIOENCODING") else None
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding=encoding, errors="backslashreplace")
