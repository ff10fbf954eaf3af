"""Sends and receives frames on a connected socket, using a writer thread and a reader thread.

A caller only appends to a deque and wakes the writer. An exception from a signal handler, which can occur between any two bytecodes
of the main thread, therefore never leaves half a frame on the socket (IF-40). Frames that were received are processed even if the
peer has died since, so the last settlements of a killed client still apply (IF-10, IF-11).
"""

from __future__ import annotations

import socket
import threading
from collections import deque
from collections.abc import Callable

from jmsclient.clock import SystemWakeup, monotonic
from jmsclient.events import logger_of
from jmsclient.system.fork import disown_after_fork
from jmsclient_embedded.attach.frames import Frame, FrameReader, ProtocolError

READ_BUFFER_SIZE = 256 * 1024
WRITE_BATCH_BYTES = 1024 * 1024
"""The size at which the writer stops combining queued frames into one write."""
FLUSH_TIMEOUT = 10.0
"""The seconds that `Wire.end` waits for a peer that does not read."""
JOIN_TIMEOUT = 5.0
"""The seconds that `Wire.end` waits for the reader thread to process the last frames."""
_THREAD_COUNT = 2
_logger = logger_of("embedded")

Outgoing = bytes | Callable[[], bytes]


class Wire:
    """A socket with its reader and writer threads. Thread-safe.

    Args:
        name: The prefix of the threads' names.
        on_frame: Called on the reader thread for each frame. It may raise ProtocolError.
        on_end: Called once on the reader thread, with the error that ended the connection or None if the peer closed it.
    """

    def __init__(
        self,
        sock: socket.socket,
        name: str,
        *,
        reader: FrameReader,
        on_frame: Callable[[Frame], None],
        on_end: Callable[[Exception | None], None],
    ) -> None:
        self._socket = sock
        self._reader = reader
        self._on_frame = on_frame
        self._on_end = on_end
        self._outgoing: deque[Outgoing] = deque()
        self._wakeup = SystemWakeup()
        self._finishing = False
        self._running_threads = _THREAD_COUNT
        self._lock = threading.Lock()  # guards only `_running_threads`
        self._write_thread = threading.Thread(target=self._write_all, name=f"{name}-write", daemon=True)
        self._read_thread = threading.Thread(target=self._read_all, name=f"{name}-read", daemon=True)
        disown_after_fork(self)

    def start(self) -> None:
        """Start the reader and writer threads."""
        self._write_thread.start()
        self._read_thread.start()

    def put(self, item: Outgoing) -> None:
        """Queue an item for writing, in order. A callable is run by the writer thread to produce the bytes.

        This never blocks or raises. After the connection has ended, the item is not sent.
        """
        self._outgoing.append(item)
        self._wakeup.wake()

    def finish(self) -> None:
        """Stop writing once the queued items are sent, but keep reading. Can be called from any thread and does not wait."""
        self._finishing = True
        self._wakeup.wake()

    def end(self, timeout: float | None) -> None:
        """Flush the queued items, close the socket and join the threads, except the calling thread.

        Data that cannot be written within `timeout` seconds is dropped. None means FLUSH_TIMEOUT.
        """
        self.flush(monotonic() + (FLUSH_TIMEOUT if timeout is None else timeout))
        self._join(self._read_thread, monotonic() + JOIN_TIMEOUT)

    def flush(self, deadline: float) -> None:
        """Wait until the queued items are written or `deadline` (monotonic) passes, then shut the socket down."""
        self.finish()
        self._join(self._write_thread, deadline)
        self.abort()

    def abort(self) -> None:
        """Shut the socket down immediately, which makes both threads exit. Can be called from any thread."""
        self.finish()
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:  # the socket is already disconnected
            pass

    def disown(self) -> None:
        """Close a forked child's copy of the socket without sending anything."""
        self._socket.close()

    # -- the writer and reader threads -----------------------------------------------------------------------------------

    def _write_all(self) -> None:
        try:
            while True:
                data = self._take_outgoing()
                if data:
                    self._socket.sendall(data)
                elif self._finishing:
                    break
                else:
                    self._wakeup.wait()
        except OSError:  # the peer has stopped reading, but the reader still processes its remaining frames
            self._finishing = True
        except Exception:  # An error here is a bug in this library. The peer sees the end of the stream and disconnects.
            self._finishing = True
            _logger.exception("outgoing data could not be encoded as a frame")
        finally:
            self._thread_ended(socket.SHUT_WR)

    def _take_outgoing(self) -> bytes:
        parts: list[bytes] = []
        size = 0
        while self._outgoing and size < WRITE_BATCH_BYTES:
            item = self._outgoing.popleft()
            parts.append(item if isinstance(item, bytes) else item())
            size += len(parts[-1])
        return b"".join(parts)

    def _read_all(self) -> None:
        error: Exception | None = None
        try:
            while data := self._socket.recv(READ_BUFFER_SIZE):
                for frame in self._reader.feed(data):
                    self._on_frame(frame)
            if self._reader.incomplete:
                error = ProtocolError("it ended in the middle of a frame")
        except (OSError, ProtocolError) as caught:
            error = caught
        finally:
            self.finish()
            try:
                self._on_end(error)
            finally:
                self._thread_ended(socket.SHUT_RDWR)

    def _thread_ended(self, shutdown_mode: int) -> None:
        with self._lock:
            self._running_threads -= 1
            is_last_thread = not self._running_threads
        try:
            self._socket.shutdown(shutdown_mode)
        except OSError:
            pass
        if is_last_thread:
            self._socket.close()

    def _join(self, thread: threading.Thread, deadline: float) -> None:
        if thread is not threading.current_thread() and thread.ident is not None:
            thread.join(max(0.0, deadline - monotonic()))
