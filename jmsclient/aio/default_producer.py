"""The producer behind `aio.Connection.send`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, TypeVar

from jmsclient.aio.producer import MessageProducer
from jmsclient.aio.session_state import SessionState
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.jms.sending.outgoing import mark_as_sent, with_overrides
from jmsclient.jms.sending.producer_pool import SendArguments
from jmsclient.jms.sending.sender_cache import OpenSenders
from jmsclient.message import Message, checked_properties

T = TypeVar("T")


class DefaultProducer:
    """Opens one session at the first send, and keeps a producer for each recently used destination."""

    def __init__(self) -> None:
        self._opening: asyncio.Task[SessionState] | None = None
        self._session: SessionState | None = None
        self._producers = OpenSenders[MessageProducer]()
        self._close_tasks: set[asyncio.Task[None]] = set()

    async def send(
        self,
        open_session: Callable[[], Coroutine[Any, Any, SessionState]],
        destination: Destination,
        body: object,
        arguments: SendArguments,
    ) -> str:
        """Send a message and return its id."""
        if self._session is None:
            if self._opening is None:
                self._opening = asyncio.create_task(open_session())
                self._opening.add_done_callback(self._on_open_done)
            # All sends share one attempt to open the session, so a cancelled send must not cancel that attempt.
            self._session = await asyncio.shield(self._opening)
        producer = self._producers.get(destination, self._open_producer)
        return await producer.send(body, destination=destination, **arguments)

    def _open_producer(self, _: Destination, evicted: MessageProducer | None) -> MessageProducer:
        if evicted is not None:
            closing = asyncio.create_task(_close(evicted))
            self._close_tasks.add(closing)
            closing.add_done_callback(self._close_tasks.discard)
        assert self._session is not None
        return MessageProducer(self._session.open_producer(None), self._session)

    def _on_open_done(self, opening: asyncio.Task[SessionState]) -> None:
        if opening.cancelled() or opening.exception() is not None:
            self._opening = None


def copy_for_send(
    body: object, arguments: Mapping[str, Any], send: Callable[[object, Any], Awaitable[T]]
) -> Coroutine[Any, Any, T]:
    """Copy a body and its properties at once, and return a coroutine that passes the copies to `send`."""
    copied = dict(arguments)
    if copied.get("properties") is not None:
        copied["properties"] = checked_properties(copied["properties"])
    if isinstance(body, Message) and copied.get("kind") is None:
        copy: object = with_overrides(body, {}, None, None, None)
    else:
        copy = body if isinstance(body, str | bytes) else Message(body, kind=copied.pop("kind", None))

    async def send_copy() -> T:
        result = await send(copy, copied)
        if isinstance(body, Message) and isinstance(copy, Message):
            mark_as_sent(body, copy.content)
        return result

    return send_copy()


async def _close(producer: MessageProducer) -> None:
    with suppress(JmsClientError):  # each send reports its own error
        await producer.close()
