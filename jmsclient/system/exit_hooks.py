"""Runs the library's exit hooks in a defined order. With plain `atexit`, a backend could stop before its connections close."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from contextlib import ExitStack

_hooks: list[Callable[[], None]] = []


def at_exit(hook: Callable[[], None], *, last: bool = False) -> None:
    """Call `hook` at exit. Hooks run in reverse order of registration, but hooks registered with `last` run after all others."""
    _hooks.insert(0 if last else len(_hooks), hook)


@atexit.register
def _run_hooks() -> None:
    with ExitStack() as stack:
        for hook in _hooks:
            stack.callback(hook)
