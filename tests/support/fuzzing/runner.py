"""Runs a check on generated inputs, and reports each distinct failure once.

By default, the inputs are few and always the same. JMSCLIENT_TEST_FUZZ_SECONDS runs each check for that long on new inputs.
An input depends only on its number, so JMSCLIENT_TEST_FUZZ_INPUT repeats the one that a failure names.
"""

from __future__ import annotations

import logging
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from logging.handlers import BufferingHandler
from random import Random
from typing import TypeVar

import pytest

from jmsclient.errors import JmsClientError
from tests.support.random_cases import tries
from tests.support.seeds import seeds

T = TypeVar("T")
SECONDS = float(os.environ.get("JMSCLIENT_TEST_FUZZ_SECONDS") or 0)
HANG_SECONDS = 30
SECRET = "s3cr3t"
"""The text that marks a password. No error, log line or label may contain it."""


class Hang(BaseException):
    """One input has taken longer than `HANG_SECONDS`."""


def fuzz(generate: Callable[[Random], T], check: Callable[[T], object], *, inputs: int) -> None:
    """Fail if `check` raises or hangs, or if a background thread fails or logs a secret. `inputs` is the number for `tries`."""
    failures: dict[tuple[object, ...], str] = {}
    count = 0
    for number in _input_numbers(inputs):
        count += 1
        value = generate(Random(number))
        try:
            with _time_limit(), _watching_background():
                check(value)
        except (Exception, Hang) as error:
            frames = traceback.extract_tb(error.__traceback__)
            kind = (type(error), *((frame.filename, frame.lineno) for frame in frames[-2:]))
            if kind not in failures:
                failures[kind] = f"input {number}: {value!r:.600}\n{''.join(traceback.format_exception(error, limit=-4))[-2500:]}"
                print(failures[kind].encode("ascii", "backslashreplace").decode(), flush=True)
    print(f"{count} inputs, {len(failures)} distinct failures")
    if failures:
        pytest.fail(f"{len(failures)} distinct failures; the output has their inputs", pytrace=False)


@contextmanager
def refusal(*kinds: type[JmsClientError]) -> Iterator[list[JmsClientError]]:
    """Catch one of these errors, check its text, and add it to the yielded list."""
    errors: list[JmsClientError] = []
    try:
        yield errors
    except kinds as error:
        errors.append(error)
    for error in errors:
        assert " " in str(error), f"the error names no cause: {error!r}"
        assert SECRET not in "".join(traceback.format_exception(error, limit=0)).lower(), f"password in an error: {error}"


def _input_numbers(inputs: int) -> Iterator[int]:
    if number := os.environ.get("JMSCLIENT_TEST_FUZZ_INPUT"):
        yield int(number)
    elif SECONDS:
        end, numbers = time.monotonic() + SECONDS, Random()
        while time.monotonic() < end:
            yield numbers.getrandbits(48)
    else:
        yield from seeds(tries(inputs))


@contextmanager
def _time_limit() -> Iterator[None]:
    """Limit one input of a long run. In a short run, the timer belongs to pytest-timeout."""
    if not SECONDS or not hasattr(signal, "SIGALRM"):
        yield
        return

    def interrupt(*_: object) -> None:
        raise Hang

    previous = signal.signal(signal.SIGALRM, interrupt)
    signal.alarm(HANG_SECONDS)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, previous)


@contextmanager
def _watching_background() -> Iterator[None]:
    logger, log, errors = logging.getLogger("jmsclient"), BufferingHandler(10_000), []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading, "excepthook", lambda arguments: errors.append(arguments.exc_value))
        patch.setattr(logger, "handlers", [log])
        patch.setattr(logger, "propagate", False)
        yield
    for error in [*errors, *(record.exc_info[1] for record in log.buffer if record.exc_info)]:
        if error is not None and not isinstance(error, JmsClientError):
            raise error
    for record in log.buffer:
        assert SECRET not in record.getMessage().lower(), f"password in the log: {record.getMessage()}"
