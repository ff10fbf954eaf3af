"""The I/O thread of a connection, which is the only thread that touches the engine and the socket.

Each iteration runs commands, handles heartbeats, writes, waits and reads. Submitting a command costs one deque append, plus a
one-byte wakeup if the thread sleeps, which keeps settlement cheap. After the thread ends, commands are dropped and requests
fail.
"""

from __future__ import annotations

import socket
import ssl
import threading
from _thread import get_ident
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, Protocol, TypeVar, runtime_checkable

from jmsclient.clock import Clock
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import JmsClientError
from jmsclient.system.fork import disown_after_fork
from jmsclient.system.polling import READABLE, WRITABLE, poller
from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.errors import Condition, EngineError

T = TypeVar("T")

MAX_READ_BYTES = 1 << 20
"""The number of bytes after which the loop stops reading and lets the transport handle the engine's events."""
MAX_POLL_TIMEOUT = 1.0
"""The longest time in seconds that one poll of the sockets may wait.

It bounds the delay of a command if an exception interrupted `post` before the wakeup was sent.
"""
JOIN_TIMEOUT = 5.0


@runtime_checkable
class Failable(Protocol):
    """A command argument, such as a `SignalSafeFuture`, that is failed if the I/O thread ends before the command runs."""

    def fail(self, error: Any) -> None:
        """Report that the command will never run. May be called more than once."""


class LoopOwner(Protocol):
    """The object that the I/O loop notifies, which is the transport."""

    def on_event(self) -> None:
        """Handle engine events after a read or a timer. Raises EngineError or JmsClientError to end the connection."""

    def on_loop_ended(self, error: Exception) -> None:
        """Handle the end of the I/O thread. Called once, just before the thread exits."""


class IoLoop:
    """The I/O thread of one connection. Call `start` once."""

    def __init__(self, connection: socket.socket, engine: Engine, clock: Clock, owner: LoopOwner, name: str) -> None:
        self.clock = clock
        self.engine = engine
        self.error: Exception | None = None
        """The error that ended the loop, or None while it runs. It is set once, before pending requests are failed."""
        self._connection = connection
        self._owner = owner
        self._commands: deque[tuple[Callable[[Any, Any], None], Any, Any]] = deque()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_number = 0
        self._after_writing: deque[Callable[[], None]] = deque()
        self._asleep = False  # only the I/O thread writes this flag and `_sleep_number`
        self._sleep_number = 0  # counts the polls of the sockets; incremented before each poll
        self._woken_sleep_number = 0  # the last poll for which `post` sent a wakeup byte
        self._stop_reason: Exception | None = None
        self._write_blocked = False
        self._encrypted = isinstance(connection, ssl.SSLSocket)
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        self._wakeup_reader.setblocking(False)
        self._wakeup_writer.setblocking(False)
        self._connection.setblocking(False)
        self._poll = poller()
        self._poll.register(self._wakeup_reader, READABLE)
        self._poll.register(connection, READABLE)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        disown_after_fork(self)

    def disown(self) -> None:
        """Close a forked child's copies of the sockets, which would keep the connection open after the parent exits (IF-10)."""
        for sock in (self._connection, self._wakeup_reader, self._wakeup_writer):
            sock.close()

    def start(self, initial_data: bytes = b"") -> None:
        """Start the thread. `initial_data` holds any bytes that the handshake read past its end."""
        if initial_data:
            self.post(self._feed_initial_data, initial_data)
        self._thread.start()

    def _feed_initial_data(self, data: bytes, _: Any) -> None:
        self.engine.receive(data)
        self._owner.on_event()

    @property
    def in_io_thread(self) -> bool:
        """Whether the caller is on the I/O thread, which must never block."""
        return get_ident() == self._thread.ident

    # -- commands ---------------------------------------------------------------------------------------------------

    def post(self, command: Callable[[Any, Any], None], first_arg: Any = None, second_arg: Any = None) -> None:
        """Queue a call of `command` for the I/O thread, which runs commands in order. Thread-safe, and does not block."""
        self._commands.append((command, first_arg, second_arg))
        sleep_number = self._sleep_number
        if self._asleep and self._woken_sleep_number != sleep_number:
            try:
                self._wakeup_writer.send(b"w")
            except OSError:  # Either the socket is full, so a wakeup is already pending, or it is closed, so the thread has ended.
                pass
            # Record the wakeup only after sending the byte, and only for this poll. If this thread is interrupted before the
            # send, or delayed until the next poll, other threads still send their own wakeup.
            self._woken_sleep_number = sleep_number

    @waits
    def call(
        self, start: Callable[[SignalSafeFuture[T], Any], None], deadline: float | None, description: str, argument: Any = None
    ) -> WaitSteps[T]:
        """Run `start(future, argument)` on the I/O thread, and wait for the future's result.

        Raises the future's error, or RequestTimeoutError at the deadline.
        """
        return (yield from as_steps(self.call_with, SignalSafeFuture(self.clock), start, deadline, description, argument))

    @waits
    def call_with(
        self,
        future: SignalSafeFuture[T],
        start: Callable[[SignalSafeFuture[T], Any], None],
        deadline: float | None,
        description: str,
        argument: Any = None,
    ) -> WaitSteps[T]:
        """Run `start` as `call` does, but with the caller's own future, so that the caller can refer to the request later."""
        assert not self.in_io_thread, f"a blocking call on the I/O thread would deadlock: {description}"
        self.post(start, future, argument)
        if self.error is not None:
            future.fail(self.error)
        return (yield from future.wait_in_steps(deadline, description))

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule `callback` to run after `seconds`. Call only on the I/O thread."""
        self._timer_number += 1
        heappush(self._timers, (self.clock.monotonic() + seconds, self._timer_number, callback))

    def after_writing(self, callback: Callable[[], None]) -> None:
        """Run `callback` once the engine's current output has been written to the socket. Call only on the I/O thread."""
        self._after_writing.append(callback)

    def stop(self, error: Exception) -> None:
        """End the loop after the current iteration, with `error` as the reason. Call only on the I/O thread."""
        self._stop_reason = error

    def break_socket(self) -> None:
        """Shut down the socket without an AMQP close, so that the probe can simulate a network failure. Thread-safe."""
        try:
            self._connection.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # the socket is already closed

    def join(self) -> None:
        if not self.in_io_thread:
            self._thread.join(JOIN_TIMEOUT)

    # -- main loop of the I/O thread --------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while self._stop_reason is None:
                self._run_once()
            error = self._stop_reason
        except (EngineError, JmsClientError, OSError) as failure:
            error = failure
        # Even after a bug, pending requests must be failed so that no thread waits forever.
        except Exception as failure:  # noqa: BLE001
            error = failure
        self._shut_down(error)

    def _run_once(self) -> None:
        """Run the posted commands and the due timers, write the output, and wait for input until the next timer is due."""
        commands = self._commands
        for _ in range(len(commands)):
            command, first, second = commands.popleft()
            command(first, second)
        while self.engine.has_events:  # the engine has refused a link by itself, so no input will follow
            self._owner.on_event()
        now = self.clock.monotonic()
        timers = self._timers
        while timers and timers[0][0] <= now:
            heappop(timers)[2]()
            self._owner.on_event()  # the timer may have completed an operation that a session is waiting for
        due = self.engine.tick(now)
        if timers:
            due = timers[0][0] if due is None else min(due, timers[0][0])
        self._write()
        while self._after_writing and not self._write_blocked:
            self._after_writing.popleft()()
            self._write()
        if self._stop_reason is None:
            self._wait_and_read(MAX_POLL_TIMEOUT if due is None else min(max(due - now, 0.0), MAX_POLL_TIMEOUT))

    def _wait_and_read(self, timeout: float) -> None:
        """Sleep until the socket is ready, a command is posted or `timeout` seconds have passed, and read any input."""
        if self._encrypted and self._connection.pending():  # type: ignore[attr-defined]
            timeout = 0.0
        self._sleep_number += 1
        self._asleep = True
        if self._commands:  # `post` sent no wakeup for a command that it added before `_asleep` was set
            timeout = 0.0
        ready = self._poll.poll(timeout * 1000)
        self._asleep = False
        for descriptor, events in ready:
            if descriptor == self._wakeup_reader.fileno():
                self._wakeup_reader.recv(4096)
            elif events & ~WRITABLE:
                self._read()
                return
        if self._encrypted:
            self._read()

    def _read(self) -> None:
        """Read up to `MAX_READ_BYTES`, then notify the transport once, so that waiting threads are woken once per batch."""
        engine = self.engine
        encrypted = self._encrypted
        bytes_read = 0
        failure: Exception | None = None
        try:
            while bytes_read < MAX_READ_BYTES:
                buffer = engine.incoming
                count = self._connection.recv_into(buffer)
                if not count:
                    break
                engine.feed(count)
                bytes_read += count
                # A short read means that the socket is empty, except with TLS, which returns one record per call.
                if count < len(buffer) and not encrypted:
                    break
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
            if not bytes_read:
                return
        except (OSError, EngineError) as error:
            failure = error
        if bytes_read:
            # Handle events before raising, because the peer may have sent its reason before it closed the socket.
            self._owner.on_event()
        if failure is not None:
            raise failure
        if bytes_read:
            return
        raise EngineError(Condition("amqp:connection:forced", "the socket closed without an AMQP close frame"))

    def _write(self) -> None:
        engine = self.engine
        is_socket_full = False
        while not is_socket_full:
            data = engine.pending()
            if data is None:
                break
            try:
                sent = self._connection.send(data)
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                is_socket_full = True
            else:
                engine.sent(sent)
        if is_socket_full != self._write_blocked:
            self._write_blocked = is_socket_full
            self._poll.modify(self._connection, READABLE | (WRITABLE if is_socket_full else 0))

    def _shut_down(self, error: Exception) -> None:
        try:
            self._write()  # send the engine's close frame, if there is one
        except (OSError, EngineError):
            pass
        self.error = error
        try:
            self._owner.on_loop_ended(error)
        finally:
            while self._commands:
                _, first, _ = self._commands.popleft()
                if isinstance(first, Failable):
                    first.fail(error if self.error is None else self.error)
            self._connection.close()
            self._wakeup_reader.close()
            self._wakeup_writer.close()
