"""`jmsclient subscriptions list|unsubscribe`: shows the backlogs of durable subscriptions, and deletes a subscription."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from jmsclient.cli.connection import EFFECT_UNKNOWN, READ_IN_PART, explaining_loss, open_connection, url_option
from jmsclient.cli.output import UNKNOWN, echo, print_json_lines, print_table, table_option, warn
from jmsclient.cli.setting_options import history_option, namespace_option
from jmsclient.errors import ConfigurationError, HistoryUnavailableError, InvalidDestinationError, UnsupportedFeatureError
from jmsclient.jms.receiving.consumer_factory import checked_name, checked_topic
from jmsclient.settings import read_settings
from jmsclient.transport.subscriptions import client_id_of, name_on_broker, without_suffix

if TYPE_CHECKING:
    from jmsclient.jms.connection import Connection
    from jmsclient.transport.administration import SubscriptionInfo


@click.group()
def subscriptions() -> None:
    """Show or delete the durable subscriptions of topics."""


@subscriptions.command("list")
@click.argument("name", required=False)
@click.option("--client-id", metavar="ID", help="On RabbitMQ, the worker's client id, if it has one.")
@url_option
@table_option
def list_subscriptions(name: str | None, client_id: str | None, url: str | None, form: str) -> None:
    """Show the backlog of subscription NAME, or of all subscriptions. RabbitMQ needs NAME.

    If no subscription is called NAME, the command shows those with a Java client's suffix, such as billing-66df2f4a.
    """
    with open_connection(url, "subscriptions list", client_id=client_id) as connection, explaining_loss(READ_IN_PART):
        try:
            found = sorted(_find(connection, name), key=lambda info: (info.name, info.client_id or ""))
        except UnsupportedFeatureError as error:
            raise UnsupportedFeatureError(
                f"{error}; see the broker's own console. Before you adopt a subscription, copy its selector exactly from there "
                "or from the Java program, and let that program empty it: any difference deletes its backlog"
            ) from error
    if name is not None and not found:
        raise InvalidDestinationError(f"there is no durable subscription {name!r}")
    if form == "json":
        print_json_lines(
            {"subscription": info.name, "client_id": info.client_id, "topic": info.topic, **asdict(info.statistics)}
            for info in found
        )
    elif found:
        print_table(("subscription", "topic", "waiting", "in flight", "consumers", "client id"), map(_cells, found))
    else:
        echo("there is no durable subscription", err=True)


@subscriptions.command("unsubscribe")
@click.argument("name")
@click.option("--topic", metavar="TOPIC", help="The trigger's topic. Java providers and ActiveMQ Classic need it.")
@click.option("--selector", metavar="TEXT", help="With --topic, the trigger's selector.")
@click.option("--client-id", metavar="ID", help="The worker's client id, if it has one. Default: the setting client_id.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@url_option
@history_option
@namespace_option
def unsubscribe(
    name: str,
    *,
    topic: str | None,
    selector: str | None,
    client_id: str | None,
    yes: bool,
    url: str | None,
    history: str | None,
    namespace: str,
) -> None:
    """Delete subscription NAME and its waiting messages. Stop its workers first.

    On Java providers and ActiveMQ Classic, a trigger's subscription has a suffix that stands for its topic and selector. Give
    those, or the full name that the worker logs at startup. With the worker's history, the trigger can then start with another
    topic or selector.
    """
    checked_name(name)
    if client_id is None:
        client_id = read_settings()["client_id"]
    with open_connection(url, "subscriptions unsubscribe") as connection, explaining_loss(READ_IN_PART):
        capabilities = connection.capabilities
        if topic is not None:
            name = name_on_broker(name, checked_topic(topic), selector, capabilities)
        question = f"Delete subscription {name!r} and {_describe_backlog(connection, name)} permanently?"
    if not yes:
        click.confirm(question, abort=True, err=True)
    if client_id is None and not capabilities.shared_subscriptions:
        client_id = client_id_of(name)
    with open_connection(url, "subscriptions unsubscribe", client_id=client_id) as connection, explaining_loss(EFFECT_UNKNOWN):
        try:
            connection.create_session().unsubscribe(name)
        except InvalidDestinationError as error:
            if capabilities.verifies_subscriptions:
                raise
            if _forget_name(name, history, namespace):
                echo(f"subscription {name!r} was not found on the broker, and the history has now forgotten it")
                return
            raise InvalidDestinationError(
                f"{error}; for a trigger's subscription, give its --topic topic:///NAME, its --selector if it has one, "
                "and --client-id if its worker has one"
            ) from error
    echo(f"subscription {name!r} was deleted")
    if not capabilities.verifies_subscriptions:
        _forget_name(name, history, namespace)


def _forget_name(name: str, url: str | None, namespace: str) -> bool:
    """Remove a deleted subscription from the history, if there is one. Return whether the history knew it."""
    from jmsclient.cli.in_doubt import open_store
    from jmsclient.worker.subscription_records import forget_broker_name

    try:
        with suppress(ConfigurationError), open_store(url, namespace) as history:  # without a history, no trigger has recorded it
            return history.notices is not None and forget_broker_name(history.notices, name)
    except HistoryUnavailableError as error:
        warn(f"{error}; repeat this command before the trigger starts with another topic or selector")
    return False


def _find(connection: Connection, name: str | None) -> list[SubscriptionInfo]:
    """Return the subscriptions with this name, or else those that have it with a suffix, as a Java client's triggers do."""
    found = connection.administration.subscriptions(name)
    if name is not None and not found:
        with suppress(UnsupportedFeatureError):  # RabbitMQ cannot list all subscriptions
            return [info for info in connection.administration.subscriptions() if without_suffix(info.name) == name]
    return found


def _describe_backlog(connection: Connection, name: str) -> str:
    with suppress(UnsupportedFeatureError, ConfigurationError):  # the broker does not report the backlog, or not to this user
        counts = [info.statistics.messages_current for info in connection.administration.subscriptions(name)]
        if len(counts) == 1 and counts[0] is not None:
            return f"its {counts[0]} waiting message{'' if counts[0] == 1 else 's'}"
    return "its waiting messages"


def _cells(info: SubscriptionInfo) -> list[str]:
    statistics = info.statistics
    values = (info.topic, statistics.messages_current, statistics.messages_pending, statistics.consumers_current)
    return [info.name, *(UNKNOWN if value is None else str(value) for value in values), info.client_id or "-"]
