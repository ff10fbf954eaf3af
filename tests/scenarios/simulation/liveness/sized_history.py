"""A simulated history of limited size, whose parked messages are read through an index, as those of the built-in histories are.

Only the parked copies take space. Like Redis at its `maxmemory`, a full history still serves reads and refuses writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.commands import Command, Read, Reply
from jmsclient.history.paging import PagedHistory, ParkedIndex
from tests.scenarios.simulation.history import HistoryServer, SimulatedHistory
from tests.scenarios.simulation.liveness.book import BookedOrder, OrderBook
from tests.scenarios.simulation.world import World


class SizedHistoryServer(HistoryServer):
    def __init__(self, world: World, book: OrderBook, max_bytes: int | None) -> None:
        super().__init__(world)
        self.max_bytes = max_bytes
        self.copies: dict[BookedOrder, int] = {}
        """The size of each parked order's copy."""
        self.used_bytes = 0
        self._world = world
        self._book = book

    def execute(self, commands: Sequence[Command]) -> list[Reply] | None:
        """Return the replies, or None if the history is too full for these commands."""
        is_full = self.max_bytes is not None and self.used_bytes > self.max_bytes
        if is_full and not all(isinstance(command, Read) for command in commands):
            return None
        replies = self.store.exchange(commands)
        for command, reply in zip(commands, replies, strict=True):
            if (order := self._book.orders.get(command.id)) is not None and self._is_entry_write(command):
                self._world.log(type(command).__name__, command.id, getattr(command, "reason", ""), "yes" if reply.done else "no")
                self._measure(order, command)
        return replies

    @staticmethod
    def _is_entry_write(command: Command) -> bool:
        return command.source == "uuid" and not isinstance(command, Read)

    def _measure(self, order: BookedOrder, command: Command) -> None:
        record = self.store._records.get((command.trigger, command.source, command.id))
        self.used_bytes -= self.copies.pop(order, 0)
        if record is not None and record.copy is not None:
            self.copies[order] = len(record.copy.envelope)
            self.used_bytes += self.copies[order]
            self._book.note_parked(order)


class SizedHistory(SimulatedHistory, PagedHistory):
    """One host's connection to a `SizedHistoryServer`."""

    _server: SizedHistoryServer

    def __init__(self, world: World, server: SizedHistoryServer) -> None:
        super().__init__(world, server, on_loop=False)
        names = [name for name in vars(ParkedIndex) if not name.startswith("_")]
        self._parked_index = SimpleNamespace(**{name: partial(self._request_index, name) for name in names})

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        replies = self._request(lambda: self._server.execute(commands))
        if replies is None:
            raise HistoryUnavailableError("out of memory, nothing was written")
        return replies

    def free_bytes(self, trigger: str) -> int | None:
        server = self._server
        return self._request(lambda: None if server.max_bytes is None else server.max_bytes - server.used_bytes)

    def _request_index(self, name: str, *arguments: Any, **options: Any) -> Any:
        return self._request(lambda: getattr(self._server.store._parked_index, name)(*arguments, **options))
