"""Steps that the harnesses of the conformance suite share."""

import re
import socket
from dataclasses import replace

from jmsclient.errors import MessageFormatError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing.conformance import RecordingListener
from jmsclient.transport.registry import find_backend, parse_url
from tests.support.waiting import TIMEOUT


def needs_client_id(check):
    """Return whether to run a check with client ids. The others run without, as most applications do."""
    return check.name.startswith(("a_durable_subscription", "a_subscription_applies"))


class MalformedContent(PlainContent):
    """A malformed message for the backends that keep messages as objects."""

    def __init__(self):
        super().__init__(kind=MessageKind.TEXT, body="x", message_id="ID:malformed")

    def body(self):
        raise MessageFormatError("the body is not UTF-8")


def send_content(harness, queue, content):
    transport = harness.connect(RecordingListener())
    try:
        sender = transport.open_session(transacted=False, deadline=None).open_sender(queue, None)
        sender.send([content], room_deadline=None, confirm_timeout=TIMEOUT)
    finally:
        transport.close(None)


def connect_to_closed_port(url, listener):
    """Connect with this URL's backend and settings to a local port that is reserved, but does not listen."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        endpoint = parse_url(url)
        address, count = re.subn("^//[^/]+", f"//127.0.0.1:{reserved.getsockname()[1]}", endpoint.address)
        if not count:
            raise NotImplementedError("needs a URL with a host")
        return find_backend(endpoint.scheme).connect(
            replace(endpoint, address=address), listener, deadline=endpoint.clock.deadline(TIMEOUT)
        )
