"""One producer for all requests. The service can start without its broker."""

import asyncio
from contextlib import AsyncExitStack

from jmsclient import aio


class OrderQueue(AsyncExitStack):
    """Connects for the first order. After that, the library reconnects."""

    _opening: asyncio.Task[aio.MessageProducer] | None = None

    async def producer(self) -> aio.MessageProducer:
        """Return the producer. Requests share one uncancellable connection attempt."""
        if self._opening is None:
            self._opening = asyncio.create_task(self._open())
        return await asyncio.shield(self._opening)

    async def _open(self) -> aio.MessageProducer:
        try:
            connection = await self.enter_async_context(aio.connect())
            session = await connection.create_session()
            return await session.create_producer("orders")
        except Exception:
            self._opening = None  # the next request tries again
            raise
