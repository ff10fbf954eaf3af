"""`jmsclient send --lines` and `--saved`: sends each line of a file, or each item of a JSON array, as one message."""

from __future__ import annotations

import json
import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from itertools import islice
from typing import IO, TypeVar

from jmsclient.cli.output import echo
from jmsclient.errors import ConfigurationError, JmsClientError, MessageFormatError
from jmsclient.system.text_files import lines_of

M = TypeVar("M")
BatchSender = Callable[[list[M]], Iterable[str]]
"""A function that sends messages and returns their ids."""
MAX_BODY_BYTES = 256 << 20
MAX_FILE_BYTES = 1024 << 20
PROGRESS_INTERVAL = 1.0
_VALUE_START = re.compile(r"[^\s,]")


def send_lines(
    path: str,
    parse: Callable[[str], M],
    sender_context: AbstractContextManager[BatchSender[M]],
    batch_size: int,
    *,
    kind: str | None,
    option: str = "--lines",
) -> None:
    """Validate the whole file, then send it in order. Raises ConfigurationError for an invalid line, before connecting.

    `kind` is the value of `--kind`, and `option` names the flag for errors.
    """
    # The input is read twice, so copy it to a temporary file. This also works for a pipe, and keeps memory use constant.
    with tempfile.TemporaryFile("w+", encoding="utf-8") as copy:
        try:
            _copy(path, copy)
            items = None if kind in ("text", "bytes") else _indented_objects(copy) or _array_items(copy, has_kind=kind is not None)
        except ConfigurationError as error:
            raise ConfigurationError(f"{option}: {error}") from error
        unit = "line" if items is None else "item"

        def messages() -> Iterator[tuple[int, M]]:
            copy.seek(0)
            return _messages(copy if items is None else items, unit, parse, allows_text=option == "--lines")

        total = sum(1 for _ in messages())
        with sender_context as send_batch:
            _send(send_batch, messages(), unit, total, batch_size)


def _copy(path: str, target: IO[str]) -> None:
    try:
        with sys.stdin.buffer if path == "-" else open(path, "rb") as file:
            target.writelines(_within_limits(lines_of(file, MAX_BODY_BYTES + 1)))
    except OSError as error:
        raise ConfigurationError(f"cannot read the file {path!r}: {error.strerror}") from None
    except UnicodeError:
        raise ConfigurationError(f"{path!r} is neither UTF-8 nor UTF-16; save it as UTF-8") from None


def _within_limits(lines: Iterable[str]) -> Iterator[str]:
    total = 0
    for number, line in enumerate(lines, 1):
        if len(line) >= MAX_BODY_BYTES:
            raise ConfigurationError(f"line {number} is longer than {MAX_BODY_BYTES >> 20} MiB. Nothing was sent")
        if (total := total + len(line)) > MAX_FILE_BYTES:
            raise ConfigurationError(f"the input is longer than {MAX_FILE_BYTES >> 20:,} MiB; send it in parts. Nothing was sent")
        yield line


def _indented_objects(file: IO[str]) -> list[str] | None:
    """Return the unchanged text of each object if the file holds indented JSON objects, as editors and `jq` write them."""
    file.seek(0)
    if next(_non_blank_lines(file), "") != "{":
        return None
    file.seek(0)
    try:
        return _split_values(file.read())
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(f"the file is not valid JSON ({error}). Nothing was sent") from error


def _non_blank_lines(file: IO[str]) -> Iterator[str]:
    return (text for line in file if (text := line.strip()))


def _array_items(file: IO[str], *, has_kind: bool) -> list[str] | None:
    """Return the unchanged text of each item if the file is one JSON array, or None if it is to be read line by line.

    An array on a single line is also valid JSON Lines. It counts as a list of messages only if all its items are objects and the
    user gave no `--kind`.
    """
    file.seek(0)
    lines = _non_blank_lines(file)
    first_line = next(lines, "")
    is_single_line = next(lines, None) is None
    if not first_line.startswith("["):
        return None
    try:
        values = json.loads(first_line)
    except (ValueError, RecursionError):
        if is_single_line:
            return None
    else:
        if has_kind or not is_single_line:
            return None
        is_array_of_objects = values and all(isinstance(value, dict) for value in values)
        if not is_array_of_objects:
            return None
    file.seek(0)
    return _split_array(file.read())


def _split_array(text: str) -> list[str]:
    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(f"the file is neither JSON Lines nor a JSON array ({error}). Nothing was sent") from error
    return _split_values(text.strip()[1:-1])


def _split_values(text: str) -> list[str]:
    """Return the text of each JSON value in a sequence that white space or commas separate. Raises ValueError."""
    items = []
    decoder = json.JSONDecoder()
    end = 0
    while value := _VALUE_START.search(text, end):
        _, end = decoder.raw_decode(text, value.start())
        items.append(text[value.start() : end])
    return items


def _messages(texts: Iterable[str], unit: str, parse: Callable[[str], M], *, allows_text: bool) -> Iterator[tuple[int, M]]:
    for number, line in enumerate(texts, 1):
        text = line.removesuffix("\n")
        if text.strip():
            try:
                yield number, parse(text)
            except (ConfigurationError, MessageFormatError) as error:
                is_plain_text = allows_text and unit == "line" and text.lstrip()[0] not in '{["'
                advice = "; for lines of plain text, use --kind text" if is_plain_text else ""
                raise ConfigurationError(f"{unit} {number}: {error}. Nothing was sent{advice}") from error


def _send(send_batch: BatchSender[M], messages: Iterator[tuple[int, M]], unit: str, total: int, batch_size: int) -> None:
    sent = 0
    reported_at = time.monotonic()
    while messages_by_line := dict(islice(messages, batch_size)):
        try:
            echo(*send_batch(list(messages_by_line.values())))
        except BaseException as error:
            if isinstance(error, JmsClientError):
                echo(*error.confirmed)
            echo(f"stopped: all {unit}s before {min(messages_by_line)} were sent, and none after {max(messages_by_line)}", err=True)
            raise
        sent += len(messages_by_line)
        if sent < total and time.monotonic() - reported_at >= PROGRESS_INTERVAL:
            reported_at = time.monotonic()
            echo(f"sent {sent} of {total} messages", err=True)
    echo(f"sent {sent} of {total} messages", err=True)
