"""Fixtures for the asyncio tests, which run on the main thread as an application does."""

from __future__ import annotations

import asyncio
import inspect
import secrets
from collections.abc import Iterator
from typing import Any

import pytest

from jmsclient import aio
from jmsclient.testing import ScriptedBackend
from tests.support.aio import store_owner_process


@pytest.fixture(autouse=True)
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    """Provide the test's event loop. An exception in a callback, or one that a future holds unretrieved, fails the test."""
    errors: list[dict[str, Any]] = []
    with asyncio.Runner(loop_factory=pytest.importorskip(getattr(request, "param", "asyncio")).new_event_loop) as loop_runner:
        loop_runner.get_loop().set_exception_handler(lambda _, context: errors.append(context))
        yield loop_runner
    assert errors == []


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    test, fixtures = pyfuncitem.obj, pyfuncitem.funcargs
    if not inspect.iscoroutinefunction(test):
        return None
    fixtures["runner"].run(test(**{name: fixtures[name] for name in inspect.signature(test).parameters}))
    return True


@pytest.fixture(scope="session")
def attached_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with store_owner_process(tmp_path_factory.mktemp("held") / "store") as (url, _):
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
    connection = runner.run(aio.connect(url, client_id=secrets.token_hex(4)))
    yield connection
    runner.run(connection.close())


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
    with ScriptedBackend() as backend:
        yield backend
    assert backend.violations == []
