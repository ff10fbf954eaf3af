"""Opens a real history in the condition that a cell asks for."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import SqlHistory, entries, memory, open_history
from jmsclient.history.commands import Command
from jmsclient.history.document_history import DocumentHistory
from jmsclient.testing import ManualClock
from tests.scenarios.classification.specification import Cell
from tests.support.waiting import TIMEOUT


@contextmanager
def local_history(folder: Path, cell: Cell) -> Iterator[DocumentHistory]:
    """Yield a history in memory, or in SQLite for a shared transaction. Neither detects a data loss, so a patch reports one."""
    history: DocumentHistory
    with ExitStack() as stack:
        if cell.form == "shared_transaction":
            history = SqlHistory(partial(_connect, folder), namespace=uuid4().hex, operation_timeout=TIMEOUT)
            data_loss = patch.object(history._failover, "since_loss", lambda *_: 0.0)
        else:
            history = memory.MemoryHistory(clock=ManualClock())
            history.durable = cell.is_durable
            data_loss = patch.object(memory, "apply", partial(entries.apply, cautious=True))
        if cell.history == "cautious":
            stack.enter_context(data_loss)
        yield stack.enter_context(history)


@contextmanager
def redis_history(url: str, cell: Cell) -> Iterator[DocumentHistory]:
    """Yield a history in a new namespace. A mark without the time of a loss counts as having lost data."""
    import redis

    with open_history(url, namespace=uuid4().hex, operation_timeout=TIMEOUT) as history, redis.Redis.from_url(url) as client:
        history.trust()
        if cell.history == "cautious":
            client.hdel("jmsclient:mark", "l")
        try:
            yield history
        finally:
            history.trust()


@contextmanager
def outage(history: DocumentHistory) -> Iterator[None]:
    """Fail every command that reads or changes an entry."""

    def refuse(commands: Sequence[Command]) -> None:
        raise HistoryUnavailableError("the test has stopped the history")

    with patch.multiple(history, exchange=refuse, begin=partial(DocumentHistory.begin, history)):
        yield


def _connect(folder: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(folder / "shop.db", timeout=TIMEOUT)
    connection.execute("PRAGMA synchronous = OFF")
    return connection
