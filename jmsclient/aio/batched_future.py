"""Futures that end together, and take one callback of the loop for all of them.

`gather` adds a callback to each future, and to schedule these one by one costs asyncio a third of what it takes to send the
messages. This module must not know what the futures stand for. For the loop's thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextvars import Context, copy_context
from typing import Any, TypeVar

T = TypeVar("T")


class BatchedFuture(asyncio.Future[T]):
    """Keeps its last callback from asyncio, unless that comes with a context, as the one that wakes a task does. Whoever makes one
    sets `held` to None, and whoever gives it a result or an error then schedules `run_held_callbacks`."""

    __slots__ = ("_held_callback", "_held_context")

    _held_callback: Callable[[Any], object] | None
    _held_context: Context

    def add_done_callback(self, callback: Callable[[Any], object], /, *, context: Context | None = None) -> None:
        if self._held_callback is not None:
            self._pass_callback_to_asyncio()
        if context is not None:
            super().add_done_callback(callback, context=context)
        elif self.done():
            super().add_done_callback(callback)
        else:
            self._held_callback, self._held_context = callback, copy_context()

    def remove_done_callback(self, callback: Callable[[Any], object], /) -> int:
        self._pass_callback_to_asyncio()
        return super().remove_done_callback(callback)

    def cancel(self, msg: object = None) -> bool:
        self._pass_callback_to_asyncio()
        return super().cancel(msg)

    def _pass_callback_to_asyncio(self) -> None:
        held, self._held_callback = self._held_callback, None
        if held is not None:
            super().add_done_callback(held, context=self._held_context)


def run_held_callbacks(futures: Iterator[BatchedFuture[Any]]) -> None:
    """Call the callbacks that these futures hold. Where one raises, the loop reports it, and the rest follow in its next turn."""
    try:
        for future in futures:
            held, future._held_callback = future._held_callback, None
            if held is not None:
                future._held_context.run(held, future)
    except BaseException:
        asyncio.get_running_loop().call_soon(run_held_callbacks, futures)
        raise
