"""`jmsclient demo --console`: the console of the demo, served by the demo's own process, so that it stays while workers die."""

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
    """Serve on a free port of this machine while the block lasts, and hold the store. Raises ConfigurationError."""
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
    """Messages that the example's handler fails on: some lack their id, and some are a line of text and no record."""
    return [Message(dict(row)) for row in rows[:9]] + [Message(",".join(row.values())) for row in rows[9:12]]


def wait_for_interrupt(wait: Callable[[], object]) -> None:
    """Call `wait`, which Ctrl-C and SIGTERM end."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        echo("the console stays open, with some dead letters to inspect; press Ctrl-C to exit", err=True)
        wait()
