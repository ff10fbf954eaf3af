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
"""Bytes that are read before the states are looked at."""
MAX_POLL_TIMEOUT = 1.0
"""Seconds. A command whose teller was struck by an exception before it woke the thread is found then."""
JOIN_TIMEOUT = 5.0


@runtime_checkable
class Failable(Protocol):
    """A command argument, such as a `SignalSafeFuture`, that is failed if the I/O thread ends before the command runs."""

    def fail(self, error: Any) -> None:
        """Tell whoever waits that no answer will come. May be called more than once."""


class LoopOwner(Protocol):
    """What the loop works for."""

    def on_event(self) -> None:
        """New bytes have been processed, or a timer has run. Raises EngineError or JmsClientError where the connection is over."""

    def on_loop_ended(self, error: Exception) -> None:
        """The thread is about to end. Once."""


class IoLoop:
    """The I/O thread of one connection; `start` it once."""

    def __init__(self, connection: socket.socket, engine: Engine, clock: Clock, owner: LoopOwner, name: str) -> None:
        self.clock = clock
        self.engine = engine
        self.error: Exception | None = None
        """Why nothing works any more; set once, before what waits is told."""
        self._connection = connection
        self._owner = owner
        self._commands: deque[tuple[Callable[[Any, Any], None], Any, Any]] = deque()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_number = 0
        self._after_writing: deque[Callable[[], None]] = deque()
        self._asleep = False  # these two are the thread's:
        self._sleep_number = 0  # which sleep this is
        self._woken_sleep_number = 0  # the last sleep that somebody ended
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
        """In the child of a fork: close its copy of the socket, which would keep the link when the parent is gone (IF-10)."""
        for sock in (self._connection, self._wakeup_reader, self._wakeup_writer):
            sock.close()

    def start(self, initial_data: bytes = b"") -> None:
        """`initial_data`: bytes that the handshake read too much."""
        if initial_data:
            self.post(self._feed_initial_data, initial_data)
        self._thread.start()

    def _feed_initial_data(self, data: bytes, _: Any) -> None:
        self.engine.receive(data)
        self._owner.on_event()

    @property
    def in_io_thread(self) -> bool:
        """The caller is the I/O thread, which must never wait."""
        return get_ident() == self._thread.ident

    # -- told by others ---------------------------------------------------------------------------------------------

    def post(self, command: Callable[[Any, Any], None], first: Any = None, second: Any = None) -> None:
        """Have the thread call `command(first, second)`, in the order told. Any thread; returns at once."""
        self._commands.append((command, first, second))
        sleep_number = self._sleep_number
        if self._asleep and self._woken_sleep_number != sleep_number:
            try:
                self._wakeup_writer.send(b"w")
            except OSError:  # it is full, so the thread will wake; or closed, so there is none
                pass
            self._woken_sleep_number = (
                sleep_number  # after the byte, and of that sleep only: struck or late, it keeps nobody from waking the next
            )

    @waits
    def call(
        self, start: Callable[[SignalSafeFuture[T], Any], None], deadline: float | None, description: str, argument: Any = None
    ) -> WaitSteps[T]:
        """Have the thread call `start(answer, argument)` and wait until the answer is given. Raises what it fails with, and
        RequestTimeoutError."""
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
        """Ask, as `ask` does, with an answer of the caller's, who may have to name it later."""
        assert not self.in_io_thread, f"a blocking call on the I/O thread would deadlock: {description}"
        self.post(start, future, argument)
        if self.error is not None:
            future.fail(self.error)
        return (yield from future.wait_in_steps(deadline, description))

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call `callback` so many seconds from now; on the thread itself."""
        self._timer_number += 1
        heappush(self._timers, (self.clock.monotonic() + seconds, self._timer_number, callback))

    def after_writing(self, callback: Callable[[], None]) -> None:
        """Call `callback` when all that the engine has to say so far is on its way; on the thread itself."""
        self._after_writing.append(callback)

    def stop(self, error: Exception) -> None:
        """End the thread, in order; on the thread itself."""
        self._stop_reason = error

    def break_socket(self) -> None:
        """Break the socket as a pulled cable does. Any thread; the probe uses it."""
        try:
            self._connection.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # it is broken already

    def join(self) -> None:
        if not self.in_io_thread:
            self._thread.join(JOIN_TIMEOUT)

    # -- the thread -------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while self._stop_reason is None:
                self._run_once()
            error = self._stop_reason
        except (EngineError, JmsClientError, OSError) as failure:
            error = failure
        except Exception as failure:  # noqa: BLE001  a fault of ours must not leave others waiting for ever
            error = failure
        self._shut_down(error)

    def _run_once(self) -> None:
        commands = self._commands
        for _ in range(len(commands)):
            command, first, second = commands.popleft()
            command(first, second)
        now = self.clock.monotonic()
        timers = self._timers
        while timers and timers[0][0] <= now:
            heappop(timers)[2]()
            self._owner.on_event()  # others may have waited for what this ended
        due = self.engine.tick(now)
        if timers:
            due = timers[0][0] if due is None else min(due, timers[0][0])
        self._write()
        while self._after_writing and not self._write_blocked:
            self._after_writing.popleft()()
            self._write()
        if self._stop_reason is not None:
            return
        timeout = MAX_POLL_TIMEOUT if due is None else min(max(due - now, 0.0), MAX_POLL_TIMEOUT)
        if self._encrypted and self._connection.pending():  # type: ignore[attr-defined]
            timeout = 0.0
        self._sleep_number += 1
        self._asleep = True
        if commands:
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
        """What the socket has, up to a bound: the states are looked at once for all of it, and whoever waits is woken once."""
        engine, encrypted = self.engine, self._encrypted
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
                if count < len(buffer) and not encrypted:  # encrypted, one record comes at a time, however many there are
                    break
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
            if not bytes_read:
                return
        except (OSError, EngineError) as error:
            failure = error
        if bytes_read:
            self._owner.on_event()  # a peer that cuts the connection may have said why before
        if failure is not None:
            raise failure
        if bytes_read:
            return
        raise EngineError(Condition("amqp:connection:forced", "the socket closed without an AMQP close frame"))

    def _write(self) -> None:
        engine = self.engine
        full = False
        while not full:
            data = engine.pending()
            if data is None:
                break
            try:
                sent = self._connection.send(data)
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                full = True
            else:
                engine.sent(sent)
        if full != self._write_blocked:
            self._write_blocked = full
            self._poll.modify(self._connection, READABLE | (WRITABLE if full else 0))

    def _shut_down(self, error: Exception) -> None:
        try:
            self._write()  # what the engine has to say about it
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
