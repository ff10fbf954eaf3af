"""Makes the C library return large blocks of memory to the system as soon as they are freed.

By default, glibc keeps freed blocks of up to 32 MiB for the thread that allocated them. A message passes through several threads,
so a process that reads large messages can occupy twice the memory that it uses.
"""

from __future__ import annotations

import sys
from contextlib import suppress

LARGE_BLOCK_BYTES = 1 << 20
_M_MMAP_THRESHOLD = -3


def return_large_blocks() -> None:
    """Give each large block its own mapping. This affects the whole process, so only commands call it, and never a worker."""
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):  # a build without ctypes, a static build, or musl
            import ctypes

            ctypes.CDLL(None).mallopt(_M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES)
