"""The asyncio `Connection` and `connect`: drives a `ConnectionCore` from one event loop. Rules IF-41, IF-44."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from inspect import iscoroutinefunction
from types import TracebackType
from typing import Any, Unpack

from jmsclient.aio.calls import ProviderCalls, resolve
from jmsclient.aio.default_producer import DefaultProducer, copy_for_send
from jmsclient.aio.driver import call_on_loop
from jmsclient.aio.opening import opens
from jmsclient.aio.session import Session
from jmsclient.aio.session_state import SessionState, wait_for_connection
from jmsclient.aio.shutdown import OrderlyClose
from jmsclient.clock import Duration
from jmsclient.concurrency.coroutines import coroutine_function
from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.destination import Destination, parse_destination
from jmsclient.jms.core.closing import PER_CALL, Timeout
from jmsclient.jms.core.connection_core import ConnectionCore, ConnectionMetadata, open_connection
from jmsclient.jms.receiving.totals import ReadAheadTotals
from jmsclient.jms.sending.producer_pool import RequestArguments, SendArguments
from jmsclient.jms.sending.replies import CHECK_INTERVAL, ReplyQueue, no_reply_error
from jmsclient.message import Message
from jmsclient.options import AcknowledgeMode, ConnectionOptions, check_seconds
from jmsclient.transport.administration import Administration
from jmsclient.transport.capabilities import Capabilities
from jmsclient.urls.objects import Url, url_text


@opens
async def connect(
    url: Url | None = None,
    *,
    client_id: str | None = None,
    username: str | None = None,
    password: str | Callable[[], str] | None = None,
    start: bool = True,
    request_timeout: Duration = 30.0,
    options: ConnectionOptions | None = None,
) -> Connection:
    """Connect to a broker.

    Await the result, or use it in `async with`.

    Args:
        url: The broker URL, whose scheme selects the backend. Default: JMSCLIENT_URL, then the settings file.
        client_id: Identifies the client for durable subscriptions. Only one connection can use it at a time.
        username: The user to authenticate as.
        password: A password, or a function called before each connection attempt. Default for a named user: the setting
            `password`.
        start: If False, no message is delivered until `Connection.start`.
        request_timeout: Seconds to wait for each response from the broker.
        options: Less common settings.

    Returns:
        The open connection.

    Raises:
        ConfigurationError: The URL or an argument is invalid, or the backend is not installed.
        ConnectionLostError: The broker is unreachable.
        RequestTimeoutError: The broker did not respond in time.
        StoreError: The embedded broker's store file is unusable.
    """
    open_core = partial(
        open_connection,
        url_text(url),
        client_id=client_id,
        username=username,
        password=password,
        start=start,
        request_timeout=request_timeout,
        options=options,
    )
    calls = ProviderCalls(ThreadPool("jmsclient-aio-call"))
    try:
        return Connection(await calls.run(open_core))
    finally:
        calls.stop_idle_threads()


class Connection:
    """A connection for one event loop. Get one from `connect`. Leaving its `async with` block closes it.

    Calls from another loop raise IllegalStateError.
    """

    def __init__(self, core: ConnectionCore) -> None:
        self._core = core
        self._producer = DefaultProducer()
        self._replies: ReplyQueue | None = None
        self._replies_lock = asyncio.Lock()
        self._calls = ProviderCalls(ThreadPool("jmsclient-aio-call"))
        self._send_calls = ProviderCalls(ThreadPool("jmsclient-aio-send"))
        # These calls run in order, so that the last `start` or `stop` takes effect.
        self._start_stop_calls = self._calls.create_ordered()
        self._sessions: weakref.WeakSet[SessionState] = weakref.WeakSet()
        self._exception_listener: Callable[[Exception], object] | None = None

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        return self._core.closed

    @property
    def started(self) -> bool:
        """Whether message delivery is started."""
        return self._core.started

    @property
    def client_id(self) -> str | None:
        """The client id given to `connect`, or None."""
        return self._core.client_id

    @property
    def metadata(self) -> ConnectionMetadata:
        """The broker's `provider_name` and `provider_version`."""
        return self._core.metadata

    @property
    def capabilities(self) -> Capabilities:
        """The current broker's features. They may change after a failover."""
        return self._core.capabilities

    @property
    def read_ahead(self) -> Awaitable[ReadAheadTotals]:
        """An awaitable of the consumers' buffer counters, per destination and in total."""
        return self._calls.run(self._core.read_ahead_totals)

    @property
    def administration(self) -> Administration:
        """The broker's management API. Its calls block, so run them with `asyncio.to_thread`."""
        return self._core.administration()

    @property
    def exception_listener(self) -> Callable[[Exception], object] | None:
        """A plain function that is called once on the loop, with the error, if the connection fails permanently."""
        return self._exception_listener

    @exception_listener.setter
    def exception_listener(self, listener: Callable[[Exception], object] | None) -> None:
        if iscoroutinefunction(listener):
            raise TypeError(f"exception_listener={listener!r}: expected a plain function, which may set an event or create a task")
        self._exception_listener = listener
        self._core.exception_listener = None if listener is None else partial(call_on_loop, self._calls.loop, listener)

    @opens
    async def create_session(
        self, acknowledge: AcknowledgeMode = AcknowledgeMode.AUTO, *, redelivery_delay: Duration = 0.0
    ) -> Session:
        """Create a session.

        Args:
            acknowledge: When received messages are acknowledged.
            redelivery_delay: Seconds before messages are redelivered after `recover` or `rollback`.

        Returns:
            The new session.

        Raises:
            UnsupportedFeatureError: The mode is TRANSACTED, and the broker has no transactions or cannot delay a rollback.
            IllegalStateError: The connection is closed.
            ConnectionLostError: The connection is lost.
        """
        return Session(await self._open_session(acknowledge, redelivery_delay))

    async def _open_session(
        self, acknowledge: AcknowledgeMode = AcknowledgeMode.AUTO, redelivery_delay: Duration = 0.0
    ) -> SessionState:
        await wait_for_connection(self._core, self._calls)
        core = await self._calls.run(partial(self._core.open_session, acknowledge, redelivery_delay))
        state = SessionState(core, self._calls, self._send_calls)
        self._sessions.add(state)
        return state

    @coroutine_function
    def send(self, destination: str | Destination, body: object, **arguments: Unpack[SendArguments]) -> Coroutine[Any, Any, str]:
        """Send a message and wait for the broker's confirmation. A cancelled send may still arrive.

        Args:
            destination: A queue name, a URI or a destination.
            body: A body or a `Message`.
            **arguments: As for `MessageProducer.send`.

        Returns:
            The message id.

        Raises:
            JmsClientError: As for `MessageProducer.send`.
        """
        return copy_for_send(body, arguments, partial(self._send, destination))

    async def _send(self, destination: str | Destination, body: object, arguments: SendArguments) -> str:
        self._calls.check_loop()
        return await self._producer.send(self._open_session, parse_destination(destination), body, arguments)

    @coroutine_function
    def request(
        self, destination: str | Destination, body: object, *, timeout: Duration = 30.0, **arguments: Unpack[RequestArguments]
    ) -> Coroutine[Any, Any, Message]:
        """Send a request and wait for its reply.

        Args:
            destination: A queue name, a URI or a destination.
            body: A body or a `Message`.
            timeout: Seconds for the whole call.
            **arguments: As for `jmsclient.Connection.request`.

        Returns:
            The reply.

        Raises:
            RequestTimeoutError: No reply arrived in time.
            JmsClientError: As for `jmsclient.Connection.request`.
        """
        return copy_for_send(body, arguments, partial(self._request, destination, timeout))

    async def _request(
        self, destination: str | Destination, timeout: Duration, body: object, arguments: RequestArguments
    ) -> Message:
        self._calls.check_loop()
        timeout = check_seconds("timeout", timeout, minimum=0.001)
        target = parse_destination(destination)
        loop = self._calls.loop
        reply: asyncio.Future[Message] = loop.create_future()
        try:
            async with asyncio.timeout(timeout):
                replies = await self._reply_queue()
                with replies.expect(
                    body, arguments, timeout, lambda message: call_on_loop(loop, resolve, reply, message, None)
                ) as request:
                    replies.record_sent(request, await self._send(target, body, request.arguments))
                    while not reply.done():
                        replies.check()
                        await asyncio.wait([reply], timeout=CHECK_INTERVAL)
        except TimeoutError:
            if not reply.done():
                raise no_reply_error(target, timeout) from None
        return reply.result()

    async def _reply_queue(self) -> ReplyQueue:
        async with self._replies_lock:
            if self._replies is None or self._replies.lost or not self.started:
                await wait_for_connection(self._core, self._calls)
                self._replies = await self._calls.run(self._core.open_reply_queue)
            return self._replies

    async def start(self) -> None:
        """Start or resume message delivery. Idempotent.

        Raises:
            IllegalStateError: The connection is closed.
        """
        await self._start_stop_calls.run(self._core.start)

    async def stop(self, timeout: Duration | None = 30.0) -> None:
        """Pause message delivery until `start`. Buffered messages stay buffered.

        Args:
            timeout: Seconds to wait; None waits forever.

        Raises:
            IllegalStateError: The connection is closed.
        """
        await self._start_stop_calls.run(partial(self._core.stop, timeout))

    async def close(self, timeout: Timeout = PER_CALL) -> None:
        """Close the connection and its sessions. Idempotent.

        Args:
            timeout: Seconds to wait; None waits forever.

        Raises:
            CloseTimeout: The timeout expired. Nothing is lost; call `close` again.
        """
        await self._close(timeout, failed=False)

    async def _close(self, timeout: Timeout, *, failed: bool) -> None:
        closing = OrderlyClose(self._calls, timeout)
        self._core.transport.closing()  # pending sends must stop waiting for a reconnect
        for session in tuple(self._sessions):
            session.begin_close(closing, failed=failed)
        await closing.run(self._core.close)
        self._calls.stop_idle_threads()
        self._send_calls.stop_idle_threads()

    async def __aenter__(self) -> Connection:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._close(PER_CALL, failed=error is not None)

    def __repr__(self) -> str:
        return repr(self._core)
