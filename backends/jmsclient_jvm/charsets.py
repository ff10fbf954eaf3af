"""Decodes text with Java's charsets."""

from __future__ import annotations

from contextlib import suppress

import jpype

from jmsclient_jvm.runtime import attach_thread, detach_thread


def decode_in_java(data: bytes, charset: str) -> str | None:
    """Return the text, or None if Java lacks the charset or the bytes are invalid. Any thread may call this function."""
    was_attached = jpype.java.lang.Thread.isAttached()
    attach_thread()
    try:
        with suppress(jpype.JException):
            nio = jpype.java.nio
            return str(nio.charset.Charset.forName(charset).newDecoder().decode(nio.ByteBuffer.wrap(data)).toString())
        return None
    finally:
        if not was_attached:
            detach_thread()
