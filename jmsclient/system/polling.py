"""Waits for descriptors with `poll`, because `select` cannot watch descriptors above 1,023."""

from __future__ import annotations

import select
import sys

if sys.platform == "win32":
    import socket

    READABLE, WRITABLE = 1, 4

    class SelectPoller:
        """Emulates `select.poll` on Windows. There, `select` accepts only sockets, but has no limit on descriptor values."""

        def __init__(self) -> None:
            self._events: dict[int, int] = {}

        def register(self, file: socket.socket | int, events: int) -> None:
            """Set the events to wait for on a socket."""
            self._events[file if isinstance(file, int) else file.fileno()] = events

        modify = register

        def poll(self, milliseconds: float | None) -> list[tuple[int, int]]:
            """Wait, and return the sockets that are ready with their events."""
            readers = [file for file, events in self._events.items() if events & READABLE]
            writers = [file for file, events in self._events.items() if events & WRITABLE]
            readers, writers, _ = select.select(readers, writers, [], None if milliseconds is None else milliseconds / 1000)
            ready = ((file, READABLE * (file in readers) | WRITABLE * (file in writers)) for file in self._events)
            return [(file, events) for file, events in ready if events]

    poller = SelectPoller
else:
    READABLE, WRITABLE = select.POLLIN, select.POLLOUT
    poller = select.poll
