"""Marks functions that return awaitables, so that frameworks and mocks treat them as `async def` (IF-41)."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable
from typing import TypeVar

F = TypeVar("F", bound=Callable[..., Awaitable[object]])


def coroutine_function(function: F) -> F:
    """Have `asyncio.iscoroutinefunction` say yes. Otherwise FastAPI, for one, would call a background task on a thread."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # the same mark, before it was public
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function
