"""`jmsclient top`: shows the console's overview in a terminal, and refreshes it every second (OP-9).

The data comes from a running console, which also covers workers without a history. Without a console, the command queries the
broker and the history directly. It changes nothing.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial

import click

from jmsclient.cli.connection import checked_url, open_connection, request_timeout, url_option
from jmsclient.cli.history_scope import HistoryScope
from jmsclient.cli.in_doubt import open_store
from jmsclient.cli.output import PIPED_TABLE_WIDTH, table_option
from jmsclient.cli.setting_options import history_option, namespace_option
from jmsclient.errors import ConfigurationError, ConnectionLostError, HistoryUnavailableError, JmsClientError
from jmsclient.history.registry import without_secrets
from jmsclient.operations.console.text import Json
from jmsclient.settings import read_settings
from jmsclient.transport.registry import parse_failover_urls, uses_java
from jmsclient.web.tokens import VARIABLE, tokens_from

REFRESH_INTERVAL = 1.0
TIMEOUT = 15.0


@click.command(short_help="Monitor workers, queues and problems.")
@click.argument("address", required=False)
@url_option
@history_option
@namespace_option
@click.option("--once", is_flag=True, help="Print once and exit. This is the default if output is not a terminal.")
@table_option
def top(address: str | None, *, url: str | None, history: str | None, namespace: str, once: bool, form: str) -> int:
    """Show problems, destinations, triggers and workers, live, until Ctrl-C.

    ADDRESS is a console's port, HOST:PORT or URL (default: the http setting). Uses the first token in JMSCLIENT_HTTP_TOKENS, or
    prompts for one. Without a console, give --url and --history. That does not work with an embedded broker.

    A single print exits with 1 if the broker, the history, the outbox or a worker could not be read.
    """
    has_url_flag = click.get_current_context().get_parameter_source("url") is click.core.ParameterSource.COMMANDLINE
    address = address or (None if has_url_flag else read_settings()["http"])
    with _console_fetcher(address) if address else _direct_fetcher(url, history, namespace) as fetch:
        overview = fetch()
        is_live = form != "json" and not once and sys.stdout.isatty()
        if form == "json":
            click.echo(json.dumps(overview))
        else:
            _show(overview, fetch, is_live=is_live)
    return int(_lacks_a_source(overview) and not is_live)


def _lacks_a_source(overview: Json) -> bool:
    return bool(overview["workers_error"]) or any(overview[source]["error"] for source in ("destinations", "history", "outbox"))


def _show(overview: Json, fetch: Callable[[], Json], *, is_live: bool) -> None:
    from rich.console import Console
    from rich.live import Live

    from jmsclient.cli.top_view import render_overview

    console = Console(width=None if sys.stdout.isatty() else PIPED_TABLE_WIDTH)
    if not is_live:
        console.print(render_overview(overview))
        return
    with suppress(KeyboardInterrupt), Live(render_overview(overview), console=console, screen=True, auto_refresh=False) as live:
        while True:
            time.sleep(REFRESH_INTERVAL)
            try:
                overview = fetch()
                live.update(render_overview(overview), refresh=True)
            except ConnectionLostError:
                live.update(render_overview(overview, stale=True), refresh=True)


@contextmanager
def _console_fetcher(address: str) -> Iterator[Callable[[], Json]]:
    if not address.startswith(("http://", "https://")):
        address = f"http://127.0.0.1:{address}" if address.isdigit() else f"http://{address}"
    token = tokens_from(read_settings()).first
    if not token and not sys.stdin.isatty():
        raise ConfigurationError(f"the console at {address} requires a token: set {VARIABLE} to NAME:TOKEN")
    yield partial(_fetch_overview, address.rstrip("/"), token or click.prompt("Token", hide_input=True, err=True))


def _fetch_overview(address: str, token: str) -> Json:
    """Fetch the overview from a console. The token is never sent to a proxy or to the target of a redirect."""
    from http.client import HTTPException
    from urllib.error import HTTPError
    from urllib.request import ProxyHandler, Request, build_opener

    try:
        request = Request(f"{address}/api/now")  # noqa: S310  # the scheme is http or https
        request.add_unredirected_header("Authorization", f"Bearer {token}")
        with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
            overview: Json = json.load(response)
    except (OSError, ValueError, RecursionError, HTTPException) as error:
        if isinstance(error, HTTPError):
            error.close()
            if error.code == 401:
                raise ConfigurationError(f"the console at {address} rejected this token: give one of its {VARIABLE}") from None
        raise ConnectionLostError(f"cannot reach a console at {address} ({error}): was the worker started with --http?") from error
    return overview


@contextmanager
def _direct_fetcher(url: str | None, history: str | None, namespace: str) -> Iterator[Callable[[], Json]]:
    from jmsclient.operations.console.deployment import Deployment
    from jmsclient.operations.console.service import ConsoleService

    if url is None or history is None:
        raise ConfigurationError("top needs a data source: give the ADDRESS of a worker's --http, or its --url and --history")
    if checked_url(url, "top").startswith("embedded:"):
        raise ConfigurationError(
            "top could lock a restarting worker out of its store: run the worker with --http, and give that ADDRESS"
        )
    with open_store(history, namespace) as store:
        with suppress(HistoryUnavailableError):  # Ignore a history outage here, because the overview reports it.
            scope = HistoryScope(store)
            if scope.other_namespaces:
                scope.print_hints()
        connect = partial(open_connection, url, "top", request_timeout=request_timeout())
        deployment = Deployment(namespace, connect, {without_secrets(history): store})
        with closing(ConsoleService(deployment)) as service:
            if uses_java(parse_failover_urls(url)):
                with suppress(JmsClientError):  # the overview reports the error
                    deployment.connection()  # otherwise Java's start would count as a broker that is not responding
            yield service.now
