"""Connects a command to the server or store that `--url` names.

If another process holds the store, the command attaches to it. An in-memory broker is refused, because it would end with the
command.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import click

from jmsclient.cli.output import echo
from jmsclient.cli.setting_options import SettingOption
from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, RequestTimeoutError
from jmsclient.jms.connection import Connection, connect_to, core_of
from jmsclient.options import ConnectionOptions, check_seconds
from jmsclient.transport.brokers.frame_limit import is_connection_loss
from jmsclient.urls.redaction import redact

NON_PERSISTENT_LOSS = "non-persistent messages are lost when this command exits; start the worker that holds the store first"
READ_IN_PART = "nothing was changed, and any output is incomplete, so run the command again"
EFFECT_UNKNOWN = "it is unknown whether the command took effect, so run it again"


def url_option(command: Any) -> Any:
    """Add the options `--url` and `--request-timeout`. `open_connection` reads the latter."""

    def remember(context: click.Context, _: object, seconds: float) -> None:
        context.meta["timeout"] = check_seconds("--request-timeout", seconds, minimum=0.001)

    text = "Time limit for each response of the broker, and for Java's start.  [default: 30]"
    timeout = click.option("--request-timeout", metavar="SECONDS", default=30.0, expose_value=False, callback=remember, help=text)
    url = click.option(
        "--url", cls=SettingOption, metavar="URL", envvar="JMSCLIENT_URL", help="Broker URL. Default: JMSCLIENT_URL."
    )
    return url(timeout(command))


def request_timeout() -> float:
    """Return the `--request-timeout` of the command that runs on this thread."""
    context = click.get_current_context(silent=True)
    return float(context.meta.get("timeout", 30.0)) if context else 30.0


def checked_url(url: str | None, command: str, *, create: bool = False) -> str:
    """Validate `url`, and return the URL that the command connects to.

    Raises:
        ConfigurationError: The URL is missing or names an in-memory broker, or its store does not exist and `create` is false.
    """
    from jmsclient.transport.failover import is_failover
    from jmsclient.transport.registry import parse_failover_urls, parse_url

    if url is None:
        raise ConfigurationError(f"{command} needs a broker URL: give --url, such as embedded:?store=FILE, or set JMSCLIENT_URL")
    if is_failover(url):
        parse_failover_urls(url)  # report an invalid URL before connecting to any broker
        return url
    endpoint = parse_url(url)
    if endpoint.scheme != "embedded":
        return url
    store = endpoint.parameters.get("store")
    if not store:
        raise ConfigurationError(
            f"{redact(url)!r} is an in-memory broker, whose messages are lost when this command exits; give it a store: "
            "embedded:?store=FILE"
        )
    if not create and not os.path.exists(store):
        raise ConfigurationError(f"there is no store {store!r}; give the file that the worker uses")
    return url if "attach" in endpoint.parameters else f"{url.strip()}&attach=yes"


def open_connection(url: str | None, command: str, *, create: bool = False, **options: Any) -> Connection:
    """Open a command's connection to the broker. An embedded store must already exist, unless `create` is set."""
    from jmsclient import connect

    connection = connect(checked_url(url, command, create=create), **{"request_timeout": request_timeout(), **options})
    if command.startswith(("browse", "dead-letters", "trace")) and connection.capabilities.browse_limit is not None:
        echo("this broker shows a browser only the messages that fit into its memory, so a queue can hold more", err=True)
    return connection


def open_single_connection(url: str | None, command: str) -> Connection:
    """Open a connection that does not reconnect, for a command whose consumer would take an outage for an empty queue."""
    from jmsclient.transport.registry import parse_failover_urls

    urls = replace(parse_failover_urls(checked_url(url, command)), policy=None)
    return connect_to(urls, start=True, request_timeout=request_timeout(), options=ConnectionOptions())


@contextmanager
def explaining_loss(state: str | Callable[[], str]) -> Iterator[None]:
    """Add `state` to the error of a lost or silent connection. It says what the command has done, and what is unknown."""
    try:
        yield
    except ConfigurationError:  # a refusal, even if the broker has closed the connection for it
        raise
    except JmsClientError as error:
        if not (is_connection_loss(error) or isinstance(error, RequestTimeoutError)):
            raise
        error_class = RequestTimeoutError if isinstance(error, RequestTimeoutError) else ConnectionLostError
        raise error_class(f"{error}; {state if isinstance(state, str) else state()}") from error


def is_store_owner(connection: Connection) -> bool:
    """Return whether this process holds the embedded store.

    If so, the broker runs in this process, and a destination that the command pauses is resumed when the command exits.
    """
    return core_of(connection).transport.in_process
