"""Futures that complete together and run all their callbacks in a single callback of the event loop.

`gather` adds a callback to each future. Scheduling those callbacks one by one would cost a third as much as sending the messages.
Use this module only on the loop's thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextvars import Context, copy_context
from typing import Any, TypeVar

T = TypeVar("T")


class BatchedFuture(asyncio.Future[T]):
    """A future that holds its last done callback itself, instead of passing it to asyncio.

    A callback that comes with a context, such as the one that wakes a task, goes to asyncio as usual. The creator must set
    `_held_callback` to None. The code that sets the result or exception must then schedule `run_held_callbacks`.
    """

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
    """Run the held callback of each future. If a callback raises, the loop reports it and runs the rest in its next iteration."""
    try:
        for future in futures:
            held, future._held_callback = future._held_callback, None
            if held is not None:
                future._held_context.run(held, future)
    except BaseException:
        asyncio.get_running_loop().call_soon(run_held_callbacks, futures)
        raise
