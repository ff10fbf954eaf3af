"""`jmsclient browse QUEUE`: prints a queue's messages in order, without consuming them."""

from __future__ import annotations

import click

from jmsclient.cli.connection import READ_IN_PART, explaining_loss, open_connection, url_option
from jmsclient.cli.message_format import discard_stdout, format_beginning, format_message, format_option, write_line
from jmsclient.cli.output import echo, warn
from jmsclient.cli.suggestions import suggest
from jmsclient.destination import display_name, parse_destination
from jmsclient.errors import MessageFormatError, printable
from jmsclient.jms.connection import core_of
from jmsclient.operations.browse import browse_queue, is_missing_queue

_EXIT_FAILURE = 1


@click.command(short_help="Show a queue's messages without consuming them.")
@click.argument("queue")
@url_option
@click.option("--selector", metavar="TEXT", help="Only messages that match this JMS selector.")
@click.option("--count", type=click.IntRange(min=1), metavar="N", help="Only the first N.")
@format_option
def browse(queue: str, *, url: str | None, selector: str | None, count: int | None, form: str) -> int:
    """Print the messages waiting on QUEUE, in order and one per line, without consuming them.

    Of a large binary body, only --format json prints more than the beginning.

    Delayed and uncommitted messages, and those held by a consumer, are not shown. If a message cannot be read, the command
    reports it, continues with the next one, and exits with 1. ActiveMQ Classic shows only the first 400 messages
    (maxBrowsePageSize), and silently hides those beyond the queue's memory limit. That also affects depths and dead letter
    searches. If the broker's limit on messages is reached, the command exits with 1.
    """
    exit_code = 0
    gaps: list[str] = []
    destination = parse_destination(queue)
    with open_connection(url, "browse") as connection, explaining_loss(READ_IN_PART):
        destination = core_of(connection).destination_settings.resolve(destination)
        if is_missing_queue(connection, destination):
            echo(f"{display_name(destination)} was not found; see: {suggest('destinations list', 'url')}", err=True)
            return 0
        try:
            for number, message in enumerate(browse_queue(connection, destination, gaps.append, selector), 1):
                try:
                    write_line(format_beginning(message) if form == "text" else format_message(message, form))
                except MessageFormatError as error:
                    echo(printable(f"jmsclient: message {message.message_id} is skipped: {error}"), err=True)
                    exit_code = _EXIT_FAILURE
                if number == count:
                    break
        except BrokenPipeError:
            discard_stdout()
            return _EXIT_FAILURE
    for gap in gaps:
        warn(gap)
    return _EXIT_FAILURE if gaps else exit_code
