"""Runs asyncio tests against the embedded broker and real brokers."""

from __future__ import annotations

import asyncio
import secrets
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from jmsclient import ConnectionLostError, aio, events
from jmsclient.testing import ScriptedBackend
from tests.support.waiting import TIMEOUT, async_wait_until

RECONNECT_QUERY = "?reconnect=yes&initial_reconnect_delay=0.01&max_reconnect_delay=0.05"
STORE_OWNER_PROGRAM = "import jmsclient, sys; connection = jmsclient.connect(sys.argv[1]); print(flush=True); sys.stdin.read()"
on_all_brokers = pytest.mark.parametrize(
    "url", ["memory", "store", "attached", pytest.param("artemis", marks=pytest.mark.real)], indirect=True
)
on_both_loops = pytest.mark.parametrize("runner", ["asyncio", "uvloop"], indirect=True)


@contextmanager
def store_owner_process(store: Path) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """Start a process that owns the store, and yield the URL that attaches to it together with the process."""
    url = f"embedded:held-{secrets.token_hex(4)}?store={store}"
    with subprocess.Popen(
        [sys.executable, "-c", STORE_OWNER_PROGRAM, url], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout.readline()
            yield f"{url}&attach=yes", process
        finally:
            process.kill()


async def begin_outage(backend: ScriptedBackend, recorded_events: list[events.Event]) -> None:
    backend.refuse_connect(ConnectionLostError("away"))
    backend.lose_link()
    await async_wait_until(lambda: any(event.name == "link_lost" for event in recorded_events))


async def cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def remaining_messages(connection: aio.Connection, queue: str, at_least: int = 0) -> list[tuple[Any, int]]:
    """Consume the queue and return the body and delivery count of each message. Wait for the first `at_least` messages."""
    async with connection.create_session() as session, session.create_consumer(queue) as consumer:
        messages: list[tuple[Any, int]] = []
        while message := await consumer.receive(TIMEOUT if len(messages) < at_least else 0):
            messages.append((message.body, message.delivery_count))
        return messages
