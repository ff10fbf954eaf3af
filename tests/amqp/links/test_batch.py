"""The error of a failed send gives its reason, and is a SendError if any message may have arrived."""

import pytest

from jmsclient.errors import ConnectionLostError, ResourceAllocationError, SendError
from jmsclient.testing import ManualClock
from jmsclient_amqp.engine.delivery_states import ACCEPTED, REJECTED, RELEASED, PeerOutcome
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.links.batch import SendBatch, send_error

CONFIRMED = PeerOutcome(ACCEPTED)
FULL = PeerOutcome(REJECTED, Condition("amqp:resource-limit-exceeded"))


@pytest.mark.parametrize(
    ("outcomes", "state", "error_class", "text"),
    [
        ([], {"error": ConnectionLostError("lost")}, ConnectionLostError, "lost"),
        ([None], {"error": ConnectionLostError("lost")}, SendError, "orders: lost"),
        ([PeerOutcome(RELEASED)], {}, SendError, "routed the message to no queue"),
        ([FULL], {}, ResourceAllocationError, "resource-limit-exceeded"),
        ([CONFIRMED, FULL], {}, SendError, "resource-limit-exceeded"),
        ([], {"cancelled": True, "blocked": True}, ResourceAllocationError, "3 messages were not sent, and 0 are unconfirmed"),
        ([None], {"cancelled": True, "blocked": True}, SendError, "2 messages were not sent, and 1 are unconfirmed"),
        ([], {"cancelled": True}, ResourceAllocationError, "gave no credit in time, so nothing was sent"),
        ([CONFIRMED], {"cancelled": True, "backpressured": True}, SendError, "did not read enough data in time for the remaining"),
        ([None], {"cancelled": True}, SendError, "no confirmation within 5 s"),
    ],
)
def test_send_error_gives_the_reason(outcomes, state, error_class, text):
    batch = SendBatch(["a", "b", "c"], [b""] * 3, ManualClock())
    batch.written = len(outcomes)
    batch.outcomes[: batch.written] = outcomes
    for name, value in state.items():
        setattr(batch, name, value)
    error = send_error(batch, "orders", 5, exchange=True)
    assert type(error) is error_class
    assert text in str(error)
