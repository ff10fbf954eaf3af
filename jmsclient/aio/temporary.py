"""The asyncio temporary destinations, which differ from the synchronous ones only in that `delete` is awaited."""

from __future__ import annotations

import asyncio

from jmsclient import destination


class TemporaryQueue(destination.TemporaryQueue):
    """A `jmsclient.TemporaryQueue` for asyncio. Get one from `Session.create_temporary_queue`."""

    __slots__ = ()

    async def delete(self) -> None:  # type: ignore[override]  # async, unlike in the base class
        """Delete the queue and its messages.

        Raises:
            IllegalStateError: The queue has an open consumer.
        """
        await asyncio.to_thread(super().delete)


class TemporaryTopic(destination.TemporaryTopic):
    """A `jmsclient.TemporaryTopic` for asyncio. Get one from `Session.create_temporary_topic`."""

    __slots__ = ()

    async def delete(self) -> None:  # type: ignore[override]  # async, unlike in the base class
        """Delete the topic.

        Raises:
            IllegalStateError: The topic has an open consumer.
        """
        await asyncio.to_thread(super().delete)
