"""The asyncio `Message`, which differs from `jmsclient.Message` only in that `acknowledge` is awaited."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import cast

from jmsclient.message import model


class Message(model.Message):
    """A `jmsclient.Message` received by an asyncio consumer. Producers accept both classes."""

    __slots__ = ()

    async def acknowledge(self) -> None:  # type: ignore[override]  # async, unlike in the base class
        """Acknowledge this message in INDIVIDUAL mode, or all messages that the session has delivered in CLIENT mode.

        Other modes ignore the call.

        Raises:
            IllegalStateError: The session is closed, or the message belongs to a trigger.
        """
        if self._acknowledge is not None:
            await cast(Awaitable[None], self._acknowledge(self))
