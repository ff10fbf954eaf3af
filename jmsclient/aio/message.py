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

        In AUTO and DUPS_OK modes, this acknowledges the current message of an `async for` loop. Otherwise, the call is ignored.

        Raises:
            IllegalStateError: The session is closed, or the message belongs to a trigger.
        """
        if self._acknowledge is not None and (pending := cast("Awaitable[None] | None", self._acknowledge(self))) is not None:
            await pending
