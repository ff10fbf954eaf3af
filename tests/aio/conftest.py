"""Tests of this folder are `async def`, and run on the main thread as an application does; `url` is each kind of provider."""

from __future__ import annotations

import asyncio
import inspect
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

AGAIN = "?reconnect=yes&initial_reconnect_delay=0.01&max_reconnect_delay=0.05"
HOLDER = "import jmsclient, sys; connection = jmsclient.connect(sys.argv[1]); print(flush=True); sys.stdin.read()"
everywhere = pytest.mark.parametrize(
    "url", ["memory", "store", "attached", pytest.param("artemis", marks=pytest.mark.real)], indirect=True
)
on_both_loops = pytest.mark.parametrize("runner", ["asyncio", "uvloop"], indirect=True)


@pytest.fixture(autouse=True)
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    """The test's loop. What a callback raises there, or a future has and nobody retrieves, fails the test."""
    faults: list[dict[str, Any]] = []
    with asyncio.Runner(loop_factory=pytest.importorskip(getattr(request, "param", "asyncio")).new_event_loop) as made:
        made.get_loop().set_exception_handler(lambda _, context: faults.append(context))
        yield made
    assert faults == []


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    test, given = pyfuncitem.obj, pyfuncitem.funcargs
    if not inspect.iscoroutinefunction(test):
        return None
    given["runner"].run(test(**{name: given[name] for name in inspect.signature(test).parameters}))
    return True


@contextmanager
def holding(store: Path) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """Another process that holds a store, and the URL that attaches to it."""
    url = f"embedded:held-{secrets.token_hex(4)}?store={store}"
    with subprocess.Popen([sys.executable, "-c", HOLDER, url], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield f"{url}&attach=yes", process
        finally:
            process.kill()


@pytest.fixture(scope="session")
def attached_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with holding(tmp_path_factory.mktemp("held") / "store") as (url, _):
        yield url


@pytest.fixture
def url(request: pytest.FixtureRequest) -> str:
    kind = getattr(request, "param", "memory")
    if kind not in ("memory", "store"):
        return request.getfixturevalue(f"{kind}_url")
    parameter = "private=yes" if kind == "memory" else f"store={request.getfixturevalue('tmp_path') / 'store'}"
    return f"embedded:aio-{secrets.token_hex(4)}?{parameter}"


@pytest.fixture
def connection(runner: asyncio.Runner, url: str) -> Iterator[aio.Connection]:
    made = runner.run(aio.connect(url, client_id=secrets.token_hex(4)))
    yield made
    runner.run(made.close())


@pytest.fixture
def session(runner: asyncio.Runner, connection: aio.Connection) -> aio.Session:
    return runner.run(connection.create_session())


@pytest.fixture
def queue() -> str:
    return f"aio.{secrets.token_hex(4)}"


@pytest.fixture
def producer(runner: asyncio.Runner, session: aio.Session, queue: str) -> aio.MessageProducer:
    return runner.run(session.create_producer(queue))


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as made:
        yield made
    assert made.violations == []


@pytest.fixture
def heard() -> Iterator[list[events.Event]]:
    found: list[events.Event] = []
    unsubscribe = events.subscribe(found.append)
    yield found
    unsubscribe()


async def outage(backend: ScriptedBackend, heard: list[events.Event]) -> None:
    backend.refuse_connect(ConnectionLostError("away"))
    backend.lose_link()
    await async_wait_until(lambda: any(event.name == "link_lost" for event in heard))


async def cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def left_on(connection: aio.Connection, queue: str, at_least: int = 0) -> list[tuple[Any, int]]:
    """Body and delivery count of all that another consumer gets; `at_least` so many are waited for."""
    async with connection.create_session() as session, session.create_consumer(queue) as consumer:
        found: list[tuple[Any, int]] = []
        while message := await consumer.receive(TIMEOUT if len(found) < at_least else 0):
            found.append((message.body, message.delivery_count))
        return found
