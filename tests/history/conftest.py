"""Fixtures that provide each kind of history, start Redis servers and forge stored entries."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.environment import unavailable
from tests.support.history import (  # noqa: F401
    SHARED,
    Forge,
    forge_entry,
    history,
)
from tests.support.servers.redis import RedisServer, valkey_server


@pytest.fixture(params=SHARED)
def shared_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Return the URL of a history that several processes can share."""
    if request.param == "sqlite":
        return f"sqlite:{tmp_path / 'history.db'}"
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def start_redis(tmp_path: Path) -> Iterator[Callable[..., RedisServer]]:
    """Return a function that starts a private server for this test. Its `program` is "redis-server" or "valkey-server"."""
    with ExitStack() as stack:

        def start(*options: str, program: str = "redis-server", **settings: Any) -> RedisServer:
            executable = valkey_server() if program == "valkey-server" else shutil.which(program)
            if executable is None:
                unavailable(f"{program} is not installed")
            server = RedisServer(tmp_path, *options, program=str(executable), **settings)
            stack.callback(server.stop)
            return server

        yield start


@pytest.fixture
def forge() -> Forge:
    """Return a function that overwrites fields of a stored entry, such as `forge(history, trigger, id, version=2)`."""
    return forge_entry
