"""`jmsclient outbox`: runs a relay, shows the backlog, and retries or drops refused messages."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click

from jmsclient.cli.connection import checked_url, url_option
from jmsclient.cli.logs import set_up_logging
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.setting_options import SettingOption, namespace_option
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import ConfigurationError, HistoryUnavailableError, MessageFormatError
from jmsclient.history.contract import NO_LIMIT
from jmsclient.history.outbox import DelayedMessage, OutboxBacklog, OutboxQueue, OutboxStore, RefusedMessage
from jmsclient.message import Message
from jmsclient.operations.browse import fields_of
from jmsclient.outbox.application import open_database
from jmsclient.outbox.records import read
from jmsclient.outbox.relay import Relay
from jmsclient.settings import read_settings
from jmsclient.transport.redaction import redact
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.worker.connector import CLOSE_TIMEOUT, Connector, StoppedEarly
from jmsclient.worker.shutdown import Signals

MAX_LISTED_DELAYED = 1000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@click.group()
def outbox() -> None:
    """Send and inspect the messages in an outbox."""


def _store_options(command: Callable[..., Any]) -> Callable[..., Any]:
    help_text = "The application's database or the worker's history. Default: the setting history."
    database_option = click.option(
        "--database", "--history", cls=SettingOption, metavar="URL", envvar="JMSCLIENT_HISTORY", help=help_text
    )
    return database_option(namespace_option(command))


class _ConnectionWatcher:
    """A transport listener that wakes the command when the connection is lost and cannot be restored."""

    def __init__(self) -> None:
        self.wakeup = SYSTEM_CLOCK.wakeup()
        self.error: Exception | None = None

    def lost(self, error: Exception) -> None:
        self.error = error
        self.wakeup.wake()


@outbox.command("run")
@url_option
@_store_options
def run_relay(url: str | None, database: str | None, namespace: str) -> int:
    """Send the messages of application code and of all triggers until stopped."""
    urls, listener, settings = (
        parse_failover_urls(checked_url(url, "outbox run", create=True)),
        _ConnectionWatcher(),
        read_settings(),
    )
    set_up_logging(settings["log_level"], settings["log_format"])
    connector = Connector(urls, listener, clock=SYSTEM_CLOCK, timeout=30.0, name=namespace)

    def stop(_: int) -> None:
        connector.stop()
        listener.wakeup.wake()

    with _open_outbox(database, namespace) as store, Signals(stop):
        try:
            transport = connector.connect_with_retries(lambda: None)
        except StoppedEarly:
            return 0
        try:
            with Relay(store, transport, None, on_failed=listener.wakeup.wake) as relay:
                echo(f"relaying the outbox of namespace {namespace}", err=True)
                with suppress(HistoryUnavailableError):  # the relay reports an outage and waits until it ends
                    _print_other_namespaces(store)
                listener.wakeup.wait()
        finally:
            transport.close(SYSTEM_CLOCK.deadline(CLOSE_TIMEOUT))
    if listener.error is not None:
        raise listener.error
    echo(f"{relay.sent} sent", err=True)
    return int(relay.error is not None)


@outbox.command("stats")
@table_option
@_store_options
def show_backlog(database: str | None, namespace: str, form: str) -> None:
    """Show the number and age of unsent messages."""
    with _open_outbox(database, namespace) as store:
        backlogs = [backlog for trigger in store.triggers() for backlog in store.backlog_with_delayed(trigger, SYSTEM_CLOCK.wall())]
        rows = [asdict(backlog) | {"age": round(backlog.age, 1)} for backlog in backlogs]
        columns = ("trigger", "destination", "waiting", "refused", "held", "age", "delayed")
        _print_rows(rows, columns, form, f"the outbox of namespace {namespace} is empty")
        _print_other_namespaces(store)


@outbox.command("list")
@click.option("--delayed", is_flag=True, help=f"List the next {MAX_LISTED_DELAYED} delayed messages instead.")
@table_option
@_store_options
def list_refused(database: str | None, namespace: str, form: str, *, delayed: bool) -> None:
    """List the messages that the broker refused. JSON includes their contents."""
    with _open_outbox(database, namespace) as store:
        columns = ("trigger", "destination", "uuid", "key")
        if delayed:
            rows = [_describe_delayed(message) for message in _delayed_messages(store)]
            _print_rows(rows, (*columns, "due"), form, f"no message is delayed in namespace {namespace}")
        else:
            rows = [_describe(message) for message in _refused_messages(store)]
            _print_rows(rows, (*columns, "reason"), form, f"no message is set aside in namespace {namespace}")
            if store.next_due(store.triggers()):
                echo("the outbox also has delayed messages (list them with --delayed)", err=True)
        _print_other_namespaces(store)


@outbox.command("retry")
@click.argument("uuids", metavar="[UUID]...", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Retry all refused messages.")
@_store_options
def retry_refused(database: str | None, namespace: str, uuids: tuple[str, ...], *, everything: bool) -> None:
    """Send refused messages again, followed by those held behind them."""
    if bool(uuids) == everything:
        raise click.UsageError("give either UUIDs or --all")
    echo(f"{_retry_or_drop(database, namespace, uuids, retry=True)} queued again")


@outbox.command("drop")
@click.argument("uuids", metavar="UUID...", nargs=-1, required=True)
@_store_options
def drop_refused(database: str | None, namespace: str, uuids: tuple[str, ...]) -> None:
    """Delete refused messages, and send those held behind them."""
    echo(f"{_retry_or_drop(database, namespace, uuids, retry=False)} dropped")


def _retry_or_drop(database: str | None, namespace: str, uuids: tuple[str, ...], *, retry: bool) -> int:
    with _open_outbox(database, namespace) as store:
        by_uuid = [(_describe(refused)["uuid"], refused) for refused in _refused_messages(store)]
        _print_other_namespaces(store)
        requested = set(uuids)
        for unknown in sorted(requested - {uuid for uuid, _ in by_uuid}):
            raise click.ClickException(f"no refused message has the uuid {unknown!r}; see: jmsclient outbox list")
        selected = [refused for uuid, refused in by_uuid if not requested or uuid in requested]
        for message in selected:
            store.resolve(message, retry=retry)
    return len(selected)


@contextmanager
def _open_outbox(url: str | None, namespace: str) -> Iterator[OutboxStore]:
    if not url:
        raise ConfigurationError("outbox needs a database: give --database, such as postgresql://HOST/shop or sqlite:shop.db")
    scheme, _, path = url.partition(":")
    if scheme.lower() == "sqlite" and not Path(path.removeprefix("//")).is_file():
        raise ConfigurationError(f"--database {redact(url)!r}: there is no file at that path")
    with open_database(url, namespace) as history:
        if history.outbox is None or not history.durable:
            raise ConfigurationError(f"--database {redact(url)!r} has no outbox that another process can read")
        yield history.outbox


def _backlog(store: OutboxStore) -> list[OutboxBacklog]:
    return [backlog for trigger in store.triggers() for backlog in store.backlog(trigger)]


def _refused_messages(store: OutboxStore) -> list[RefusedMessage]:
    queues = [OutboxQueue(backlog.trigger, backlog.destination) for backlog in _backlog(store) if backlog.refused]
    return [message for queue in queues for message in store.refused(queue, NO_LIMIT)]


def _delayed_messages(store: OutboxStore) -> list[DelayedMessage]:
    messages = [message for trigger in store.triggers() for message in store.delayed(trigger, MAX_LISTED_DELAYED)]
    return sorted(messages, key=lambda message: message.due)[:MAX_LISTED_DELAYED]


def _stored_fields(envelope: bytes) -> dict[str, Any]:
    """Return the fields of a stored message, or none if it is unreadable."""
    with suppress(MessageFormatError):
        message = Message.received(read(envelope), 0)
        return fields_of(message) | {"uuid": str(message.properties.get("uuid"))}
    return {}


def _describe_delayed(delayed: DelayedMessage) -> dict[str, Any]:
    due = (_EPOCH + timedelta(seconds=delayed.due)).isoformat(timespec="seconds")  # `fromtimestamp` has a lower limit on Windows
    return (_stored_fields(delayed.envelope) or {"uuid": "unreadable"}) | delayed.queue._asdict() | {"key": delayed.key, "due": due}


def _describe(refused: RefusedMessage) -> dict[str, Any]:
    fields = _stored_fields(refused.envelope) or {"uuid": f"unreadable-{refused.position}"}
    return fields | refused.queue._asdict() | {"key": refused.key, "reason": refused.reason}


def _print_rows(rows: list[dict[str, Any]], columns: tuple[str, ...], form: str, empty_text: str) -> None:
    if form == "json":
        print_json_lines(rows)
    elif rows:
        print_table(columns, [[str(row[name]) or "-" for name in columns] for row in rows])
    else:
        echo(empty_text)


def _print_other_namespaces(store: OutboxStore) -> None:
    if other_namespaces := ", ".join(map(repr, store.other_namespaces())):
        echo(
            f"other namespaces have unsent messages: {other_namespaces} (select one with --namespace or JMSCLIENT_NAMESPACE)",
            err=True,
        )
