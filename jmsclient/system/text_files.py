"""Reads text files as editors and shells save them: UTF-8 or UTF-16, with any byte order mark and line ending."""

from __future__ import annotations

import codecs
import io
from typing import BinaryIO, cast


def as_text(file: BinaryIO) -> io.TextIOWrapper:
    """Wrap a binary file or pipe in a text reader. Closing the reader closes `file`.

    Reading raises UnicodeError unless the content is UTF-8, UTF-16, or UTF-32 with a byte order mark.
    """
    buffered = io.BufferedReader(cast(io.RawIOBase, file))
    return io.TextIOWrapper(buffered, encoding=_encoding(buffered.peek(4)[:4]))


def _encoding(start: bytes) -> str:
    if start in (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE):
        return "utf-32"
    if start[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
        return "utf-16"
    if start[:2].count(0) == 1:
        return "utf-16-le" if start[0] else "utf-16-be"
    return "utf-8-sig"
