"""Awaits work that no cancellation may interrupt, such as a commit."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")


class _UncancellableTask(asyncio.Task[T]):
    """Unlike `asyncio.shield`, this also withstands an application that cancels all tasks."""

    def cancel(self, msg: Any = None) -> bool:
        return False


async def await_uninterrupted(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end, and ignore any cancellation in the meantime. It needs a time limit other than asyncio's."""
    task = _UncancellableTask(coroutine, name="jmsclient-uninterrupted")
    with suppress(asyncio.CancelledError):  # asyncio delivers the cancellation once the task is done
        await task
    return task.result()
