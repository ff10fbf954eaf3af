"""What `jmsclient run --http` adds to a run: the server beside the worker, and whose tokens open it.

A token that nobody gave is made at the start and shown on the terminal, never in a log: whoever reads the log of a service need not
be one who may read its figures. Source: rule OP-3.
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

TERMINAL_TOKEN = "_JMSCLIENT_TERMINAL_TOKEN"  # noqa: S105  the name of a variable
"""The parent of `--reload` makes the token for the terminal, so that it stays the same from one restart to the next."""


@contextmanager
def serve_http(worker: Worker, supervisor: Supervisor | None = None) -> Iterator[None]:
    """Answer where the setting `http` says, if it is set, until the run is over: for the worker, or for all children of its
    `supervisor`. Raises ConfigurationError where that cannot be, before the worker has begun."""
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
        from jmsclient.web.process_vitals import SupervisorHealthSource
        from jmsclient.web.server import HttpServer
        from jmsclient.web.tokens import tokens_from
        from jmsclient.web.vitals import WorkerHealthSource
    tokens = tokens_from(settings).or_terminal_token(os.environ.pop(TERMINAL_TOKEN, None))
    metrics_tokens = tokens_from(settings, "metrics_tokens")
    health_source = WorkerHealthSource(worker) if supervisor is None else SupervisorHealthSource(supervisor)
    console = ConsoleApplication(create_service(worker, None if supervisor is None else ChildStatuses(supervisor.slots)), tokens)
    # The console is closed first, which ends the streams that the server would wait for.
    with HttpServer(address, application(health_source, [tokens, metrics_tokens], console)) as server, closing(console):
        emit("worker", "http_listening", f"worker {worker.name!r} answers at {server.url}", worker=worker.name, url=server.url)
        tokens.announce(f"{server.url}/" if metrics_tokens else f"{server.url}/ and /metrics", worker.name)
        yield
