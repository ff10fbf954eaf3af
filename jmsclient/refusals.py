"""Lets `jmsclient config` list all the refusals of an application in one run, where a start ends at the first (OP-4).

A check that the later ones do not depend on calls `refuse`, or runs under `independent_check`. Its error propagates as usual,
except inside `collecting`. There it is noted and the program continues with the refused value, so no worker may start from it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from jmsclient.errors import ConfigurationError, JmsClientError


class StartRefusal(NamedTuple):
    """An error that would end a start, and the trigger that it concerns, if that is known."""

    error: JmsClientError
    trigger: str | None = None


_collected: ContextVar[list[StartRefusal] | None] = ContextVar("jmsclient_refusals", default=None)


@contextmanager
def collecting() -> Iterator[list[StartRefusal]]:
    """Collect the block's refusals in this thread, including one that ends the block."""
    refusals: list[StartRefusal] = []
    token = _collected.set(refusals)
    try:
        with independent_check():
            yield refusals
    finally:
        _collected.reset(token)


def is_collecting() -> bool:
    return _collected.get() is not None


def stop_collecting() -> None:
    """Raise the first refusal that was collected, and all later ones, because a module starts its worker while it is imported."""
    if refusals := _collected.get():
        raise refusals[0].error
    _collected.set(None)


def refuse(text: str) -> None:
    """Raise a ConfigurationError, or note it if refusals are being collected."""
    with independent_check():
        raise ConfigurationError(text)


@contextmanager
def independent_check() -> Iterator[None]:
    """Note the block's error and continue, if refusals are being collected."""
    refusals = _collected.get()
    try:
        yield
    except JmsClientError as error:
        if refusals is None:
            raise
        refusals.append(StartRefusal(error))
    except Exception:  # after a refusal, a check may fail on the refused value
        if not refusals:
            raise


def check_each(*checks: Callable[[], object]) -> None:
    """Run independent checks in order."""
    for check in checks:
        with independent_check():
            check()


@contextmanager
def checking_trigger(name: str, explain: Callable[[JmsClientError], JmsClientError] = lambda error: error) -> Iterator[None]:
    """Run the block as an independent check of a trigger. `explain` may replace each of its errors with a fuller one."""
    refusals = _collected.get()
    count = len(refusals or ())
    try:
        with independent_check():
            yield
    except JmsClientError as error:
        if (explained := explain(error)) is error:
            raise
        raise explained from error
    if refusals:
        refusals[count:] = [StartRefusal(explain(refusal.error), name) for refusal in refusals[count:]]
