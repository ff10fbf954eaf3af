"""Lets one thread make the sends of several sessions at once, if each send takes a round trip."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Self

from jmsclient.errors import JmsClientError
from jmsclient.message import PlainContent


class SharedSend(ABC):
    """One sender's messages. If they end neither confirmed nor with an error, they are unsent, and `Sender.send` takes them."""

    connection: object
    """Only the sends of one connection can run together."""
    is_confirmed = False
    error: JmsClientError | None = None
    """The error that has left the messages in doubt."""

    @classmethod
    @abstractmethod
    def run_together(cls, sends: Sequence[Self], is_wanted: Callable[[], bool], confirm_timeout: float) -> None:
        """Make the sends, and set their outcomes. Those that are slow end as unsent once `is_wanted` returns False."""


class SharingSender(ABC):
    """A `Sender` whose sends can run together with those of other sessions."""

    @abstractmethod
    def share(self, messages: Sequence[PlainContent]) -> SharedSend | None:
        """Return a send that has not begun, or None if these messages need `Sender.send`. Does not block."""
