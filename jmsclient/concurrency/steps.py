"""Runs a generator that yields the arguments of calls and receives their results, with a blocking or an async function."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar

R = TypeVar("R")
T = TypeVar("T")


def run_steps(steps: Generator[tuple[Any, ...], R, T], call: Callable[..., R]) -> T:
    """Make each call that `steps` yields, and return what `steps` returns."""
    try:
        arguments = next(steps)
        while True:
            arguments = steps.send(call(*arguments))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]


async def run_steps_async(steps: Generator[tuple[Any, ...], R, T], call: Callable[..., Awaitable[R]]) -> T:
    """Await each call that `steps` yields, and return what `steps` returns."""
    try:
        arguments = next(steps)
        while True:
            arguments = steps.send(await call(*arguments))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
