"""Starts the HTTP server of `jmsclient run --http`, and sets up its access tokens (OP-3).

If no token is configured, one is generated and printed on the terminal. It is never logged, because readers of the log may not be
allowed to use the console.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager

from jmsclient.errors import importing_extra
from jmsclient.events import emit
from jmsclient.supervisor.parent import Supervisor
from jmsclient.worker import Worker
from jmsclient.worker.worker import config_of

TERMINAL_TOKEN_VARIABLE = "_JMSCLIENT_TERMINAL_TOKEN"  # noqa: S105  # a variable name, not a secret
"""The environment variable in which the parent of `--reload` passes a generated token, so that restarts keep the same token."""


@contextmanager
def serve_http(worker: Worker, supervisor: Supervisor | None = None) -> Iterator[None]:
    """Serve HTTP at the address in the `http` setting, if any, until the block ends.

    With a `supervisor`, the endpoints cover all of its children. Raises ConfigurationError on entry if the server cannot start.
    """
    settings = config_of(worker).settings()
    address = settings["http"]
    if address is None:
        yield
        return
    with importing_extra("--http", "console"):
        from jmsclient.operations.console.service import create_service
        from jmsclient.supervisor.console import ChildStatuses
        from jmsclient.web.application import application
        from jmsclient.web.console import ConsoleApplication
        from jmsclient.web.health_source import WorkerHealthSource
        from jmsclient.web.server import HttpServer
        from jmsclient.web.supervisor_health import SupervisorHealthSource
        from jmsclient.web.tokens import tokens_from
    tokens = tokens_from(settings).or_terminal_token(os.environ.pop(TERMINAL_TOKEN_VARIABLE, None))
    metrics_tokens = tokens_from(settings, "metrics_tokens")
    health_source = WorkerHealthSource(worker) if supervisor is None else SupervisorHealthSource(supervisor)
    console = ConsoleApplication(create_service(worker, None if supervisor is None else ChildStatuses(supervisor.slots)), tokens)
    # Close the console first. That ends its event streams, which would otherwise delay the server's shutdown.
    with HttpServer(address, application(health_source, [tokens, metrics_tokens], console)) as server, closing(console):
        emit("worker", "http_listening", f"worker {worker.name!r} answers at {server.url}", worker=worker.name, url=server.url)
        tokens.announce(f"the console at {server.url}/" if metrics_tokens else f"{server.url}/ and /metrics", worker.name)
        yield
