"""Marks functions that return awaitables, so that frameworks and mocks treat them as `async def` (IF-41)."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable
from typing import TypeVar

F = TypeVar("F", bound=Callable[..., Awaitable[object]])


def coroutine_function(function: F) -> F:
    """Mark `function` so that `asyncio.iscoroutinefunction` returns True for it.

    Without the mark, FastAPI would run such a function on a thread when it is used as a background task.
    """
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # Python 3.11 has only this private marker
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function
