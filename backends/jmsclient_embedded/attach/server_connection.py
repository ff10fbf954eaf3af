"""Serves one attached client by turning its frames into calls on its transport.

One-way commands run in order on the reader thread. Requests may block, so they run in a thread pool, after the commands that
preceded them. When the connection ends, the client's messages are requeued as after a crash. Bad input ends only this
connection, with one log line.
"""

from __future__ import annotations

import itertools
import logging
import socket
from collections.abc import Callable
from typing import Any

from jmsclient.clock import Clock, SystemWakeup
from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.errors import JmsClientError
from jmsclient.events import emit, logger_of
from jmsclient.transport.contract import Transport
from jmsclient_embedded.attach.frames import FRAME_LIMIT, HELLO_LIMIT, Frame, FrameReader, ProtocolError, encode
from jmsclient_embedded.attach.requests import RequestHandler
from jmsclient_embedded.attach.server_receiver import ServerReceiver
from jmsclient_embedded.attach.values import error_to_json, from_json, to_json
from jmsclient_embedded.attach.wire import Wire

MAX_PENDING_REQUESTS = 10_000
"""The maximum number of unanswered requests per client."""
POOL_SHUTDOWN_TIMEOUT = 5.0
"""The seconds to wait for a client's running requests after it disconnects."""
REQUEUE_TIMEOUT = 5.0
_logger = logger_of("embedded")


LoseTransport = Callable[[], None]
GreetingHandler = Callable[[dict[str, Any]], tuple[Transport, LoseTransport, dict[str, Any]]]
"""A callback that admits a client, or raises JmsClientError to refuse it.

It takes the greeting and returns the client's transport, a function that aborts that transport, and the response to send.
"""


class ServerConnection:
    """The server end of one attached client's connection. Thread-safe.

    `on_closed` is called once, after all of the client's messages have been requeued.
    """

    def __init__(
        self,
        sock: socket.socket,
        name: str,
        clock: Clock,
        *,
        on_greeting: GreetingHandler,
        on_closed: Callable[[ServerConnection], None],
    ) -> None:
        self.name = name
        self.greeted = False
        self._refused = False
        self._clock = clock
        self._on_greeting = on_greeting
        self._on_closed = on_closed
        self._lose_transport: LoseTransport | None = None
        self._closed_signal = SystemWakeup()
        self._handler: RequestHandler
        self._call_pool = ThreadPool(f"{name}-call")
        # Sends have their own thread pool. Sends that wait for quota could otherwise occupy every thread and block the request that
        # would free the quota.
        self._send_pool = ThreadPool(f"{name}-call-send")
        self._tags = itertools.count(1)
        self._receivers: dict[int, ServerReceiver] = {}
        self._reader = FrameReader(HELLO_LIMIT)
        self.wire = Wire(sock, name, reader=self._reader, on_frame=self._on_frame, on_end=self._on_end)

    def dismiss(self, text: str) -> None:
        """Notify the client that the store is closing, and send nothing after that. Does not wait."""
        self.wire.put(encode({"push": "bye", "text": text}))
        self.wire.finish()

    def end(self, deadline: float) -> None:
        """Close the connection after `dismiss`, and wait until the client's messages have been requeued.

        Outgoing frames are flushed until `deadline` (monotonic). The requeue gets up to REQUEUE_TIMEOUT seconds more.
        """
        self.wire.flush(deadline)
        self._closed_signal.wait(REQUEUE_TIMEOUT)

    # -- on the reader thread --------------------------------------------------------------------------------------------

    def _on_frame(self, frame: Frame) -> None:
        try:
            self._dispatch(frame)
        except ProtocolError:
            raise
        except Exception as error:  # bad input must end only this connection
            raise ProtocolError(f"{type(error).__name__}: {error}"[:300]) from error

    def _dispatch(self, frame: Frame) -> None:
        header = frame.header
        if self._refused:
            return
        if not self.greeted:
            self._handle_greeting(header)
        elif "tell" in header:
            getattr(self, _COMMANDS[header["tell"]])(**header["with"])
        elif header["ask"] in _INLINE_REQUESTS:
            self._respond(frame)
        elif len(self._call_pool) + len(self._send_pool) >= MAX_PENDING_REQUESTS:
            raise ProtocolError(f"too many pending requests (the limit is {MAX_PENDING_REQUESTS})")
        else:
            (self._send_pool if header["ask"] == "send" else self._call_pool).submit(lambda: self._respond(frame))

    def _handle_greeting(self, hello: dict[str, Any]) -> None:
        if "hello" not in hello:
            raise ProtocolError("it sent no handshake")
        try:
            transport, self._lose_transport, response = self._on_greeting(hello)
        except JmsClientError as error:
            self._refused = True
            self.wire.put(encode({"refused": error_to_json(error)}))
            self.wire.finish()
            return
        self._handler = RequestHandler(transport, self._clock, self._receivers, self._new_receiver)
        self._reader.limit = FRAME_LIMIT
        self.greeted = True
        self.wire.put(encode({"hello": response}))

    def _on_end(self, error: Exception | None) -> None:
        if isinstance(error, ProtocolError):
            text = f"an attached process sent an invalid request and was disconnected: {error}"
            emit("embedded", "client_not_understood", text, level=logging.WARNING, client=self.name)
        try:
            if self._lose_transport is not None:
                self._lose_transport()
        finally:
            self._on_closed(self)
            self._closed_signal.wake()
            self._call_pool.shutdown(POOL_SHUTDOWN_TIMEOUT)
            self._send_pool.shutdown(POOL_SHUTDOWN_TIMEOUT)

    # -- one-way commands, which run in order on the reader thread -------------------------------------------------------

    def _on_request(self, *, receiver: int, count: int) -> None:
        server_receiver = self._receivers.get(receiver)
        if server_receiver is not None:  # the receiver may have been closed
            server_receiver.receiver.request(int(count))

    def _on_settle(self, *, receiver: int, tags: list[int], outcome: Any) -> None:
        server_receiver = self._receivers.get(receiver)
        if server_receiver is None:
            return  # the receiver's session has ended, which requeued the messages
        server_receiver.receiver.settle(server_receiver.take(tags), from_json(outcome))
        if server_receiver.closed_by_client and not server_receiver.unsettled:
            self._receivers.pop(receiver, None)  # `close_receiver` may have just removed the receiver

    def _on_seen(self, *, receiver: int, tags: list[int], seen: bool) -> None:
        server_receiver = self._receivers.get(receiver)
        for arrival in () if server_receiver is None else server_receiver.find(tags):
            arrival.handed_over = bool(seen)

    # -- requests --------------------------------------------------------------------------------------------------------

    def _respond(self, frame: Frame) -> None:
        request_id = frame.header.get("id")
        try:
            value = self._handler.handle(frame)
            response = encode({"answer": request_id, "value": to_json(value)})
        except Exception as error:  # noqa: BLE001  # every error is sent to the client, which raises it
            if not isinstance(error, JmsClientError):
                _logger.warning("a call of an attached process failed: %r", error)
            response = encode({"answer": request_id, "error": error_to_json(error)})
        self.wire.put(response)

    def _new_receiver(self, number: int) -> ServerReceiver:
        return ServerReceiver(number, self.wire.put, lambda: next(self._tags), self._close_failed)

    def _close_failed(self, server_receiver: ServerReceiver) -> None:
        self._call_pool.submit(lambda: server_receiver.receiver.close(None))


_INLINE_REQUESTS = ("handing_over", "refuse")
"""The requests that run on the reader thread instead of in a pool.

`handing_over` must be fast, because the client waits for the response before it delivers a message to the application. `refuse`
must not be interleaved with a command for more messages.
"""
_COMMANDS = {"request": "_on_request", "settle": "_on_settle", "seen": "_on_seen"}
