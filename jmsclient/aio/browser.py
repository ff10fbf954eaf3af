"""The asyncio `QueueBrowser`, which reads a queue's messages one page at a time. Rules RA-7, IF-41."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import TracebackType
from typing import cast

from jmsclient.aio.message import Message
from jmsclient.aio.session_state import SessionState
from jmsclient.jms.receiving.browser_core import BrowserCore


class QueueBrowser:
    """A `jmsclient.QueueBrowser` for `async for` and `async with`. Get one from `Session.create_browser`."""

    def __init__(self, core: BrowserCore, session: SessionState) -> None:
        self.destination = core.destination
        """The queue that is being browsed."""
        self.selector = core.selector
        """The browser's selector, or None."""
        self._core = core
        self._session = session

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._core.closed

    async def __aiter__(self) -> AsyncIterator[Message]:
        cursor = await self._session.call(self._core.open_cursor)
        while (message := cursor.poll() or await self._session.ordered.run(lambda: next(cursor, None))) is not None:
            yield cast(Message, Message.received(message.content, message.delivery_count, None, message.arrival))

    async def close(self) -> None:
        """Close the browser and end all iterations over it. Idempotent."""
        self._core.close()

    async def __aenter__(self) -> QueueBrowser:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()

    def __repr__(self) -> str:
        return repr(self._core)
