"""`jmsclient demo --console`: serves the console from the demo's own process, so that it survives the worker kills."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import click

from jmsclient import Message, connect
from jmsclient.cli.output import echo
from jmsclient.errors import ConfigurationError, importing_extra
from jmsclient.history import DocumentHistory
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.service import ConsoleService
from jmsclient.settings import read_settings
from jmsclient.web.tokens import VARIABLE, tokens_from


@contextmanager
def demo_console(url: str, history: DocumentHistory, label: str, journal: Path) -> Iterator[None]:
    """Serve the console on a free local port until the block ends. Raises ConfigurationError.

    This process stays connected to the broker during the block, so it holds the embedded store and the workers attach to it.
    """
    with importing_extra("--console", "console"):
        from jmsclient.web.console import ConsoleApplication
        from jmsclient.web.server import HttpServer
    configured = tokens_from(read_settings())
    tokens = configured.or_terminal_token()
    if not tokens:
        raise ConfigurationError(f"--console shows its token on a terminal only: run it on one, or set {VARIABLE} to NAME:TOKEN")
    service = ConsoleService(Deployment(history.namespace, partial(connect, url), {label: history}, str(journal)))
    with connect(url), HttpServer("0", ConsoleApplication(service, tokens)) as server, closing(service):
        echo(f"the console is at {server.url}/" + ("" if configured else f"#token={tokens.first}"), err=True)
        click.pause("Open it, then press any key to begin.", err=True)
        yield


def damaged_departures(rows: list[dict[str, str]]) -> list[Message]:
    """Return messages that make the example's handler fail: nine without an id, and three with a plain text body."""
    return [Message(dict(row)) for row in rows[:9]] + [Message(",".join(row.values())) for row in rows[9:12]]


def wait_for_interrupt(wait: Callable[[], object]) -> None:
    """Call `wait`, and return when it does or when Ctrl-C or SIGTERM interrupts it."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        echo("the console stays open, with some dead letters to inspect; press Ctrl-C to exit", err=True)
        wait()
