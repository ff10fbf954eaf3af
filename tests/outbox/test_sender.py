"""Tests how `BatchSender` finds the message that made the broker refuse a batch."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from jmsclient import MessageFormatError, Queue
from jmsclient.outbox.records import new_content, to_record
from jmsclient.outbox.sender import MAX_BATCH_SECONDS, BatchSender
from jmsclient.testing import ManualClock

ORDERS = Queue("orders")


@pytest.mark.parametrize(
    ("send_seconds", "expected_attempts", "sent"),
    [(0, ["Xbcd", "Xb", "X", "b", "cd"], [1, 2, 3]), (0.3 * MAX_BATCH_SECONDS, ["Xbcd", "Xb", "X", "b"], [1])],
    ids=["in time", "late"],
)
def test_bisection_leaves_the_second_half_waiting_after_the_deadline(send_seconds, expected_attempts, sent):
    clock = ManualClock()
    attempts = []

    def send(contents, **_):
        attempts.append("".join(content.body() for content in contents))
        clock.advance(send_seconds)
        if "X" in attempts[-1]:
            raise MessageFormatError("too large")

    session = Mock()
    session.connection.capabilities.assigns_message_ids = False
    session.senders.sender.return_value.send = send
    resources = Mock()
    resources.connections.capabilities.refusal_ends_send = False
    resources.sessions.borrow.return_value = nullcontext(session)
    records = [to_record(ORDERS, new_content(ORDERS, body, {}), None) for body in "Xbcd"]
    rows = [(position, "", record.envelope) for position, record in enumerate(records)]

    result = BatchSender(resources, clock).send(ORDERS.route, rows)
    assert attempts == expected_attempts
    assert (result.sent, result.refused, result.error) == (sent, {0: "too large"}, None)
    assert result.destinations == {0: ORDERS.route}


@pytest.mark.parametrize("key", ["", "ada"])
def test_message_that_expires_while_its_sender_opens_is_not_sent(key):
    clock = ManualClock()
    bodies = []

    def open_sender(*_):
        clock.advance(0.2)
        return Mock(send=lambda contents, **_: bodies.append([content.body() for content in contents]))

    session = Mock()
    session.connection.capabilities.assigns_message_ids = False
    session.senders.sender = open_sender
    resources = Mock()
    resources.connections.capabilities.refusal_ends_send = False
    resources.sessions.borrow.return_value = nullcontext(session)
    contents = [new_content(ORDERS, body, {"time_to_live": seconds}, clock) for body, seconds in [("short", 0.1), ("long", 60)]]
    rows = [(position, key, to_record(ORDERS, content, None).envelope) for position, content in enumerate(contents)]

    result = BatchSender(resources, clock).send(ORDERS.route, rows)

    assert (bodies, result.sent, [row.position for row in result.expired]) == ([["long"]], [1], [0])
