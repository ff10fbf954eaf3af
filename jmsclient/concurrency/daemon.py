"""Runs a blocking call on a daemon thread, so that a call that hangs cannot block process exit."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def call_on_daemon(
    name: str, call: Callable[[], T], on_result: Callable[[T], object], on_error: Callable[[BaseException], object]
) -> threading.Thread:
    """Start and return a thread that runs `call` and then one of the two callbacks."""

    def run() -> None:
        try:
            result = call()
        except BaseException as error:  # noqa: BLE001  # the error is passed to `on_error`
            on_error(error)
        else:
            on_result(result)

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread
