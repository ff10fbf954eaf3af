"""`jmsclient send DESTINATION BODY`: sends one message, or several copies of it, and prints the message ids."""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache

import click

from jmsclient.cli.connection import NON_PERSISTENT_LOSS, checked_url, is_store_owner, open_connection, url_option
from jmsclient.cli.output import echo, warn
from jmsclient.cli.saved_messages import is_saved_record
from jmsclient.cli.send_lines import MAX_BODY_BYTES, BatchSender, send_lines
from jmsclient.cli.send_saved import send_saved
from jmsclient.errors import ConfigurationError, MessageFormatError
from jmsclient.jms.connection import core_of
from jmsclient.jms.sending.outgoing import SendOptions
from jmsclient.message import Body, Message, MessageKind, PropertyValue
from jmsclient.message.json_text import JSON
from jmsclient.message.text_codec import decode_text

BATCH_SIZE = 500
"""The number of messages per `send_many` call.

Ids are printed after each batch, so an interruption loses at most one batch of ids.
"""

_BOOLEANS = {"true": True, "false": False}
_PROPERTY_PARSERS: dict[str, Callable[[str], PropertyValue]] = {
    "str": str,
    "int": int,
    "float": float,
    "bool": lambda text: _BOOLEANS[text.lower()],
}


def read_properties(context: click.Context, parameter: click.Parameter, pairs: tuple[str, ...]) -> dict[str, PropertyValue]:
    """Parse `NAME=VALUE` as a string property, and `NAME:TYPE=VALUE` as a typed property."""
    properties: dict[str, PropertyValue] = {}
    for pair in pairs:
        name, equals, text = pair.partition("=")
        name, colon, kind = name.partition(":")
        if not equals or not name:
            raise click.BadParameter(f"{pair!r}: expected NAME=VALUE or NAME:TYPE=VALUE")
        if colon and kind not in _PROPERTY_PARSERS:
            raise click.BadParameter(f"{pair!r}: unknown type {kind!r}; expected one of {', '.join(_PROPERTY_PARSERS)}")
        try:
            properties[name] = _PROPERTY_PARSERS[kind or "str"](text)
        except (ValueError, KeyError):
            raise click.BadParameter(f"{pair!r}: {text!r} is not a valid {kind}") from None
    return properties


def read_seconds(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    """Parse a duration in seconds. Negative numbers and NaN are rejected."""
    if text is None:
        return None
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if math.isnan(number) or number < 0:
        raise click.BadParameter(f"{text!r}: expected seconds as a number >= 0")
    return number


@click.command(short_help="Send a message.")
@click.argument("destination")
@click.argument("body")
@url_option
@click.option(
    "--property",
    "properties",
    multiple=True,
    callback=read_properties,
    metavar="NAME[:TYPE]=VALUE",
    help="A property; TYPE is str, int, float or bool.",
)
@click.option("--lines", is_flag=True, help="BODY is a file: send each line, or each item of its JSON array, as a message.")
@click.option("--saved", is_flag=True, help="BODY is a file from browse or receive with --format json: restore its messages.")
@click.option("--count", type=click.IntRange(min=1), default=1, show_default=True, metavar="N", help="Number of copies to send.")
@click.option(
    "--kind",
    type=click.Choice(("text", "json", "bytes", "map", "stream")),
    help="Body type. Default: json for a JSON object or array, otherwise text. Write map and stream bodies as JSON.",
)
@click.option("--non-persistent", is_flag=True, help="The message may be lost if the broker restarts.")
@click.option("--priority", type=click.IntRange(0, 9), default=4, show_default=True, help="0 lowest to 9 highest.")
@click.option("--time-to-live", metavar="SECONDS", callback=read_seconds, help="Time until the message expires. Default: never.")
@click.option(
    "--delivery-delay", metavar="SECONDS", default="0", callback=read_seconds, help="Time until the message can be delivered."
)
@click.option("--correlation-id", metavar="ID", help="JMSCorrelationID.")
@click.option("--reply-to", metavar="DESTINATION", help="JMSReplyTo.")
@click.option("--type", "jms_type", metavar="TYPE", help="JMSType.")
@click.option("--content-type", metavar="TYPE", help="The MIME type of the body.")
@click.option("--content-encoding", metavar="NAME", help="gzip or deflate compresses text and JSON; bytes are sent unchanged.")
def send(
    destination: str,
    body: str,
    *,
    url: str | None,
    properties: dict[str, PropertyValue],
    lines: bool,
    saved: bool,
    count: int,
    kind: str | None,
    non_persistent: bool,
    priority: int,
    time_to_live: float | None,
    delivery_delay: float,
    correlation_id: str | None,
    reply_to: str | None,
    jms_type: str | None,
    content_type: str | None,
    content_encoding: str | None,
) -> None:
    """Send BODY to DESTINATION (queue:///orders, topic:///prices, or the bare name of a queue) and print the message id.

    BODY "-" is read from stdin. With --lines, the file may be UTF-8 or UTF-16, and all messages are validated before sending.
    """
    from jmsclient.destination import parse_destination

    target = parse_destination(destination)
    url = checked_url(url, "send", create=True)
    if saved:
        _check_saved_options(click.get_current_context())
        send_saved(body, url, target, reply_to, BATCH_SIZE)
        return
    warn_once = cache(warn)

    def message(content: Body, message_kind: MessageKind, inferred_type: str | None) -> Message:
        return Message(
            content,
            kind=message_kind,
            properties=properties,
            correlation_id=correlation_id,
            reply_to=reply_to,
            type=jms_type,
            content_type=content_type or inferred_type,
            content_encoding=content_encoding,
        )

    def parse_line(text: str) -> Message:
        if is_saved_record(text):
            warn_once("this file holds saved messages, and --lines sends each record as a body; --saved restores the messages")
        return message(*_parse_body(text.encode(), kind or "json"))

    @contextmanager
    def open_sender() -> Iterator[BatchSender[Message]]:
        with open_connection(url, "send", create=True) as connection:
            producer = connection.create_session().create_producer(
                target, persistent=not non_persistent, priority=priority, time_to_live=time_to_live, delivery_delay=delivery_delay
            )
            resolved = core_of(connection).destination_settings.resolve(target)
            if is_store_owner(connection) and not SendOptions(resolved, persistent=not non_persistent).persistent:
                warn(NON_PERSISTENT_LOSS)
            yield producer.send_many

    if lines:
        if count != 1:
            raise ConfigurationError("--lines sends each line once; remove --count")
        send_lines(body, parse_line, open_sender(), BATCH_SIZE, kind=kind)
        return
    parsed = read_body(body, kind)
    try:
        message(*parsed)  # validate the message before connecting
    except MessageFormatError as error:
        raise ConfigurationError(str(error)) from error
    with open_sender() as send_batch:
        for start in range(0, count, BATCH_SIZE):
            echo(*send_batch([message(*parsed) for _ in range(min(BATCH_SIZE, count - start))]))


def _check_saved_options(context: click.Context) -> None:
    """Raise ConfigurationError for an option that `--saved` would ignore."""
    for parameter in context.command.params:
        is_given = context.get_parameter_source(str(parameter.name)) is click.core.ParameterSource.COMMANDLINE
        if is_given and parameter.name not in ("destination", "body", "url", "saved", "reply_to"):
            raise ConfigurationError(f"--saved sends each message once, as it was saved; remove {parameter.opts[0]}")


def read_body(argument: str, kind: str | None) -> tuple[Body, MessageKind, str | None]:
    """Read the BODY argument, and return the body, its kind and its inferred content type. Raises ConfigurationError."""
    data = sys.stdin.buffer.read(MAX_BODY_BYTES + 1) if argument == "-" else argument.encode("utf-8", "surrogateescape")
    if len(data) > MAX_BODY_BYTES:
        raise ConfigurationError(f"the body on stdin is longer than {MAX_BODY_BYTES >> 20} MiB. Nothing was sent")
    return _parse_body(data, kind)


def _parse_body(data: bytes, kind: str | None) -> tuple[Body, MessageKind, str | None]:
    if kind == "bytes":
        return data, MessageKind.BYTES, None
    try:
        text = decode_text(data, None, None, default="utf-8")
    except MessageFormatError as error:
        raise ConfigurationError(f"the body is not UTF-8 text ({error.__cause__}); send it with --kind bytes") from error
    if kind == "text":
        return text, MessageKind.TEXT, None
    try:
        value = json.loads(text, parse_constant=_reject_constant)
    except (ValueError, RecursionError) as error:
        problem = f"{error.msg} at character {error.pos + 1}" if isinstance(error, json.JSONDecodeError) else str(error)
        if kind is not None:
            raise ConfigurationError(f"the body is not valid JSON ({problem})") from error
        if text.lstrip("'\" \t\r\n").startswith(("{", "[")):
            echo(f"warning: the body is not valid JSON ({problem}), so it is sent as text; --kind json refuses it", err=True)
        return text, MessageKind.TEXT, None
    if kind is None or kind == "json":
        return text, MessageKind.TEXT, JSON if isinstance(value, dict | list) else None
    expected_type, name = (dict, "object") if kind == "map" else (list, "array")
    if not isinstance(value, expected_type):
        raise ConfigurationError(f"the body is a JSON {type(value).__name__}; --kind {kind} takes a JSON {name}")
    return value, MessageKind(kind), None


def _reject_constant(name: str) -> None:
    """Reject NaN and Infinity, which Python's parser accepts although they are not valid JSON."""
    raise ValueError(f"{name} is not a JSON number")
