"""`jmsclient send --saved`: restores saved messages as copies, which keep their identity like requeued dead letters."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import cache, partial

from jmsclient.cli.connection import NON_PERSISTENT_LOSS, is_store_owner, open_connection
from jmsclient.cli.output import warn
from jmsclient.cli.saved_messages import read_record
from jmsclient.cli.send_lines import BatchSender, send_lines
from jmsclient.destination import Destination, parse_destination
from jmsclient.jms.connection import Connection, core_of
from jmsclient.jms.sending.outgoing import MessageIds, SendOptions
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.copies import faithful_copy, keep_identity
from jmsclient.transport.brokers.copy_routes import copy_route
from jmsclient.transport.brokers.origin import unproven_properties


def send_saved(path: str, url: str, destination: Destination, reply_to: str | None, batch_size: int) -> None:
    """Validate the whole file, then send it in order. `reply_to`, if given, replaces each message's own."""
    resolve = DestinationSettings.read().resolve
    warn_once = cache(warn)
    ids = MessageIds()
    target = resolve(destination)
    reply_route = None if reply_to is None else resolve(parse_destination(reply_to)).route

    def parse(text: str) -> PlainContent:
        saved = read_record(text, warn_once)
        copy = faithful_copy(saved, target.address, ids.next, dict.fromkeys(unproven_properties(saved)))
        copy.persistent = SendOptions(target, persistent=copy.persistent).persistent
        if reply_route is not None:
            copy.reply_to = reply_route
            # An AMQP copy would otherwise repeat the headers of its original.
            copy.wire = copy.wire and copy.wire.for_new_message(is_text=copy.kind is MessageKind.TEXT)
        elif copy.reply_to is not None:
            warn_once("replies go to each message's saved reply_to; --reply-to names another destination")
        return copy

    send_lines(path, parse, _open_sender(url, target, warn_once), batch_size, kind=None, option="--saved")


@contextmanager
def _open_sender(url: str, target: Destination, warn_once: Callable[[str], None]) -> Iterator[BatchSender[PlainContent]]:
    with open_connection(url, "send", create=True) as connection, copy_sender(connection, warn_once) as send:
        connection.capabilities.check_destination(target)
        yield partial(send, copy_route(target, connection.capabilities))


@contextmanager
def copy_sender(connection: Connection, warn_once: Callable[[str], None]) -> Iterator[Callable[..., Iterable[str]]]:
    """Yield a function that sends a list of copies to a destination, and returns their ids."""

    def send(target: Destination, copies: list[PlainContent]) -> Iterable[str]:
        for copy in copies if is_store_owner(connection) else ():
            _keep_in_store(copy, target, warn_once)
        for copy in copies if connection.capabilities.assigns_message_ids else ():
            keep_identity(copy)
            if copy.kind is MessageKind.OBJECT:
                warn_once("except on ActiveMQ Classic and Artemis, a Java client sends a saved ObjectMessage as a BytesMessage")
        core.background.call_shielded(partial(senders.send, target, copies))
        return [str(copy.message_id) for copy in copies]

    core = core_of(connection)
    session = core.transport.open_session(transacted=False, deadline=core.clock.deadline(core.request_timeout))
    with closing(SenderCache(session, core.clock)) as senders:
        yield send


def _keep_in_store(copy: PlainContent, target: Destination, warn_once: Callable[[str], None]) -> None:
    """Make the copy persistent if the destination allows it, because the embedded broker ends with this command."""
    if not copy.persistent:
        copy.persistent = SendOptions(target, persistent=True).persistent
        warn_once(
            "non-persistent messages are sent as persistent, because no running process holds the store"
            if copy.persistent
            else NON_PERSISTENT_LOSS
        )
