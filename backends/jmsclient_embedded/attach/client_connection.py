"""An attached client's connection to the server, which is the process that holds the store.

The connection matches responses to requests and keeps deliveries in order. Separate threads write to the socket, read from it and
call the sinks, so a sink may make a blocking request. The push thread, which calls the sinks, also completes the responses that
must follow all earlier deliveries, such as the response to a drain or a close.
"""

from __future__ import annotations

import itertools
import os
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from jmsclient.clock import Clock, SystemWakeup
from jmsclient.concurrency.waits import WaitSteps, waits
from jmsclient.errors import ConnectionLostError, IllegalStateError
from jmsclient.events import logger_of
from jmsclient_embedded.attach.frames import Frame, ProtocolError, encode
from jmsclient_embedded.attach.values import error_from_json, from_json, to_json
from jmsclient_embedded.attach.wire import Wire
from jmsclient_embedded.broker.executor import StepFuture

_logger = logger_of("embedded")
PushHandler = Callable[[Frame], None]


class ClientConnection:
    """The client end of a store's socket. Thread-safe.

    `on_lost` is called once, on the reader thread, if the connection ends without a call to `close`.
    """

    def __init__(self, peer_name: str, clock: Clock, on_lost: Callable[[ConnectionLostError], None]) -> None:
        self.clock = clock
        self.error: ConnectionLostError | None = None
        self.closed = False
        self.wire: Wire
        self.push_handlers: dict[int, PushHandler] = {}
        """The handler of each receiver's pushed frames (frames that the server sends unrequested). The push thread calls them."""
        self._peer_name = peer_name
        self._on_lost = on_lost
        self._pid = os.getpid()
        self._request_ids = itertools.count(1)
        self._pending: dict[int, tuple[StepFuture[Any], bool]] = {}
        self._push_queue: deque[Callable[[], None]] = deque()
        self._wakeup = SystemWakeup()
        self._stopping = False
        self._close_reason = "it was disconnected"
        self._push_thread = threading.Thread(target=self._run_pushes, name="jmsclient-embedded-attached-push", daemon=True)

    def start(self, wire: Wire) -> None:
        """Start sending and receiving frames on `wire`."""
        self.wire = wire
        self._push_thread.start()
        wire.start()

    def check_open(self) -> None:
        """Raise ConnectionLostError if the connection was lost, or IllegalStateError if it was closed."""
        if self.error is not None:
            raise self.error
        if os.getpid() != self._pid:
            raise ConnectionLostError(
                "this connection was inherited through a fork and cannot be used; connect again in this process"
            )
        if self.closed:
            raise IllegalStateError("this transport is closed")

    @property
    def is_dead(self) -> bool:
        """Whether the connection is lost, closed or inherited through a fork, so that nothing can be sent."""
        return self.error is not None or self.closed or os.getpid() != self._pid

    # -- sending ---------------------------------------------------------------------------------------------------------

    def post(self, command: str, **arguments: Any) -> None:
        """Send a one-way command without waiting. The command is dropped if the connection is dead."""
        self.wire.put(encode({"tell": command, "with": arguments}))

    @waits
    def call(
        self, request_name: str, deadline: float | None, *, pieces: Sequence[bytes] = (), in_order: bool = False, **arguments: Any
    ) -> WaitSteps[Any]:
        """Send a request and return the server's result, or raise the server's error.

        With `in_order`, return only after all deliveries that arrived before the response have reached their sinks. The push thread
        ignores `in_order`, because it would wait for itself.

        Raises:
            RequestTimeoutError: No response arrived before `deadline`.
            ConnectionLostError: The connection ended.
        """
        self.check_open()
        future: StepFuture[Any] = StepFuture(self.clock)
        request_id = next(self._request_ids)
        self._pending[request_id] = future, in_order and threading.current_thread() is not self._push_thread
        try:
            # Check again: the reader thread may have failed all pending requests just before this request was registered.
            self.check_open()
            header = {
                "ask": request_name,
                "id": request_id,
                "left": self.clock.remaining(deadline),
                "with": _encode_arguments(arguments),
            }
            self.wire.put(encode(header, pieces))
            return (yield from future.wait_in_steps(deadline, f"the {request_name} request to the process that holds the store"))
        finally:
            self._pending.pop(request_id, None)

    # -- closing ---------------------------------------------------------------------------------------------------------

    def close(self, deadline: float | None) -> None:
        """Flush the outgoing frames, close the socket and join the threads. Idempotent."""
        if self.closed or self.error is not None:
            self.closed = True
            return
        self.closed = True
        self.wire.end(self.clock.remaining(deadline))
        self._stop_push_thread()
        if threading.current_thread() is not self._push_thread:
            self._push_thread.join(self.clock.remaining(deadline))

    def _stop_push_thread(self) -> None:
        self._stopping = True
        self._wakeup.wake()

    def on_end(self, error: Exception | None) -> None:
        """Fail the pending requests and report an unexpected disconnect. The reader thread calls this when the socket closes."""
        reason = self._close_reason if error is None else f"{type(error).__name__}: {error}"
        lost = ConnectionLostError(f"the connection to {self._peer_name} was lost: {reason}")
        was_closed = self.closed
        if not was_closed:
            self.error = lost
        for future, _ in list(self._pending.values()):
            future.fail(lost)
        self._stop_push_thread()
        if not was_closed:
            self._on_lost(lost)

    # -- receiving -------------------------------------------------------------------------------------------------------

    def on_frame(self, frame: Frame) -> None:
        """Handle a response or pushed frame from the server, on the reader thread. Raises ProtocolError if it is invalid."""
        header = frame.header
        try:
            if "answer" in header:
                self._handle_response(header)
            elif header["push"] == "bye":
                self._close_reason = str(header["text"])
            else:
                handler = self.push_handlers.get(header["receiver"])
                if handler is not None:
                    self._enqueue_push(lambda: handler(frame))
        except (KeyError, TypeError) as error:
            raise ProtocolError(f"invalid frame: {error!r}") from error

    def _handle_response(self, header: dict[str, Any]) -> None:
        pending = self._pending.get(header["answer"])
        if pending is None:  # the caller has stopped waiting for this response, after a timeout or an interrupt
            return
        future, in_order = pending
        if "error" in header:
            complete = partial(future.fail, error_from_json(header["error"]))
        else:
            complete = partial(future.set_result, from_json(header["value"]))
        if in_order:
            self._enqueue_push(complete)
        else:
            complete()

    def _enqueue_push(self, action: Callable[[], None]) -> None:
        self._push_queue.append(action)
        self._wakeup.wake()

    def _run_pushes(self) -> None:
        while True:
            while self._push_queue:
                action = self._push_queue.popleft()
                try:
                    action()
                except Exception:  # a sink must not raise, but a faulty sink must not stop deliveries to the other sinks
                    _logger.exception("a receiver failed to accept a delivery")
            if self._stopping:
                return
            self._wakeup.wait()


def _encode_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    return {name: to_json(value) for name, value in arguments.items()}
