"""The read ahead flags of a JNDI entry apply, unless the program sets its own."""

from types import SimpleNamespace

import pytest

from jmsclient import DefaultReadAhead, ReadAheadAllowed, ReadAheadClosePolicy
from jmsclient.destination import parse_destination
from jmsclient.jms.read_ahead import ask_broker
from jmsclient.transport.contract import QueueReadAhead


def administered(uri, entry_flag):
    entry = QueueReadAhead(
        DefaultReadAhead.UNKNOWN, entry_flag=ReadAheadAllowed[entry_flag], entry_close_policy=ReadAheadClosePolicy.DELIVER_CURRENT
    )
    transport = SimpleNamespace(capabilities=SimpleNamespace(read_ahead_inquiry=True), queue_read_ahead=lambda *_: entry)
    destination, _ = ask_broker(transport, parse_destination(uri), None)
    return destination.read_ahead_allowed.name, destination.read_ahead_close_policy.name


@pytest.mark.parametrize("kind", ["queue", "topic"])
@pytest.mark.parametrize(
    ("flags", "entry_flag", "expected"),
    [
        ("jndi=yes", "YES", ("YES", "DELIVER_CURRENT")),
        ("jndi=yes", "NO", ("NO", "DELIVER_CURRENT")),
        ("jndi=yes&readAheadAllowed=YES", "NO", ("YES", "DELIVER_CURRENT")),
        ("jndi=yes&readAheadAllowed=NO", "YES", ("NO", "DELIVER_ALL")),
        ("jndi=yes&readAheadClosePolicy=DELIVER_ALL", "YES", ("YES", "DELIVER_ALL")),
        ("jndi=no", "YES", ("AS_DEST", "DELIVER_ALL")),
    ],
)
def test_entry_fills_in_the_flags_that_the_program_leaves_open(kind, flags, entry_flag, expected):
    assert administered(f"{kind}:///prices?{flags}", entry_flag) == expected
