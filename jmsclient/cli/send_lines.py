"""`jmsclient send --lines`: sends each line of a file as one message."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from itertools import islice
from typing import IO, TYPE_CHECKING

from jmsclient.cli.output import echo
from jmsclient.errors import ConfigurationError, MessageFormatError, SendError
from jmsclient.message import Message
from jmsclient.message.text_codec import BOM
from jmsclient.system.text_files import as_text

if TYPE_CHECKING:
    from jmsclient.jms.producer import MessageProducer

PROGRESS_INTERVAL = 1.0


def send_lines(
    path: str, parse: Callable[[str], Message], producer_context: AbstractContextManager[MessageProducer], batch_size: int
) -> None:
    """Validate the whole file, then send it in order. Raises ConfigurationError for an invalid line, before connecting."""
    # The input is read twice, so copy it to a temporary file. This also works for a pipe, and keeps memory use constant.
    with tempfile.TemporaryFile("w+", encoding="utf-8") as copy:
        _copy(path, copy)
        total = sum(1 for _ in _messages(copy, parse))
        with producer_context as producer:
            _send(producer, _messages(copy, parse), total, batch_size)


def _copy(path: str, target: IO[str]) -> None:
    try:
        with sys.stdin.buffer if path == "-" else open(path, "rb") as file, as_text(file) as text:
            target.writelines(text)
    except OSError as error:
        raise ConfigurationError(f"--lines: cannot read the file {path!r}: {error.strerror}") from None
    except UnicodeError:
        raise ConfigurationError(f"--lines: {path!r} is neither UTF-8 nor UTF-16; save it as UTF-8") from None


def _messages(file: IO[str], parse: Callable[[str], Message]) -> Iterator[tuple[int, Message]]:
    file.seek(0)
    for number, line in enumerate(file, 1):
        # Any line may start with a byte order mark if several files were concatenated.
        text = line.removeprefix(BOM).removesuffix("\n")
        if text.strip():
            try:
                yield number, parse(text)
            except (ConfigurationError, MessageFormatError) as error:
                advice = "Nothing was sent. Write one JSON value per line, or use --kind text"
                raise ConfigurationError(f"line {number}: {error}. {advice}") from error


def _send(producer: MessageProducer, messages: Iterator[tuple[int, Message]], total: int, batch_size: int) -> None:
    sent, reported_at = 0, time.monotonic()
    while messages_by_line := dict(islice(messages, batch_size)):
        try:
            echo(*producer.send_many(messages_by_line.values()))
        except BaseException as error:
            if isinstance(error, SendError):
                echo(*error.confirmed)
            echo(f"stopped: all lines before {min(messages_by_line)} were sent, and none after {max(messages_by_line)}", err=True)
            raise
        sent += len(messages_by_line)
        if sent < total and time.monotonic() - reported_at >= PROGRESS_INTERVAL:
            reported_at = time.monotonic()
            echo(f"sent {sent} of {total} messages", err=True)
    echo(f"sent {sent} of {total} messages", err=True)
