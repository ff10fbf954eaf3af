"""Reads the stacks of other threads without touching their live frames."""

from __future__ import annotations

import faulthandler
import os
import re
import sys
import tempfile
from traceback import FrameSummary
from typing import IO

_THREAD = re.compile(r"^(?:Current thread|Thread) (0x[0-9a-f]+)", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*?)\r?$', re.MULTILINE)
_ESCAPE = re.compile(r"\\(?:x[0-9a-f]{2}|u[0-9a-f]{4}|U000[0-9a-f]{5})")


def thread_stacks() -> dict[int, list[FrameSummary]]:
    """Return the stacks of the 100 newest threads by their ids, outermost frame first.

    `faulthandler` writes them while it holds the GIL and runs no Python code. A walk over `sys._current_frames()` can start the
    garbage collector, whose finalizers let the observed thread run and free the frame that is being read.
    """
    try:
        with _scratch_file() as file:
            faulthandler.dump_traceback(file, all_threads=True)
            file.seek(0)
            dump = _ESCAPE.sub(lambda escape: chr(int(escape[0][2:], 16)), file.read().decode("ascii", "replace"))
    except OSError:
        return {}
    _, *threads = _THREAD.split(dump)
    return {
        int(ident, 16): [FrameSummary(path, int(line), name, lookup_line=False) for path, line, name in _FRAME.findall(stack)][::-1]
        for ident, stack in zip(threads[::2], threads[1::2], strict=True)
    }


def _scratch_file() -> IO[bytes]:
    if sys.platform == "linux" and hasattr(os, "memfd_create"):  # a container may have no writable directory
        return open(os.memfd_create("stacks"), "w+b")
    return tempfile.TemporaryFile()
