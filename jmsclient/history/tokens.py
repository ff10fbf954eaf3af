"""Creates the unique tokens that identify claims."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from itertools import count

from jmsclient.system.fork import after_fork


class _TokenGenerator:
    """Creates this process's tokens from a random prefix and a counter, so that a token costs no system call."""

    def __init__(self) -> None:
        self.reset()
        after_fork(self.reset)

    def reset(self) -> None:
        _, self.next = token_factory()


def token_factory() -> tuple[str, Callable[[], str]]:
    """Return a unique prefix and a thread-safe function that creates tokens with it. Do not use the function after a fork."""
    prefix = secrets.token_hex(8)
    return prefix, map((prefix + "-{:x}").format, count()).__next__


_tokens = _TokenGenerator()


def new_token() -> str:
    """Return a new claim token. The client creates the token, so that it can safely repeat a call whose reply was lost (TR-39)."""
    return _tokens.next()
