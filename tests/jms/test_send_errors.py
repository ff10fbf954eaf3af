"""Each error of a send has one reason, and an outage can accompany any reason."""

import pytest

from jmsclient import errors
from jmsclient.jms.sending.send_errors import SendFailure, classify, is_outage


def chain(*links):
    """Return the first error, caused by the second, and so on. A class stands for a new error."""
    first, *rest = (link("failed") if isinstance(link, type) else link for link in links)
    first.__cause__ = chain(*rest) if rest else None
    return first


ROLLBACK = errors.TransactionRolledBackError
REASONS = [
    ([errors.InvalidDestinationError], SendFailure.PERMANENT),
    ([errors.MessageTooLargeError], SendFailure.PERMANENT),
    ([ROLLBACK, errors.MessageTooLargeError], SendFailure.PERMANENT),
    ([errors.ConnectionLostError, errors.ConfigurationError], SendFailure.PERMANENT),
    ([errors.DestinationPausedError], SendFailure.PAUSED),
    ([errors.ResourceAllocationError], SendFailure.FULL),
    ([ROLLBACK, errors.ResourceAllocationError], SendFailure.FULL),
    ([ROLLBACK, errors.DestinationPausedError], SendFailure.FULL),
    ([ROLLBACK], SendFailure.ROLLED_BACK),
    ([errors.JmsClientError], SendFailure.UNKNOWN),
    ([ROLLBACK, errors.JmsClientError], SendFailure.OTHER),
    ([ROLLBACK, errors.ConnectionLostError], SendFailure.OTHER),
    ([errors.ConnectionLostError], SendFailure.OTHER),
    ([errors.RequestTimeoutError], SendFailure.OTHER),
    ([errors.IllegalStateError], SendFailure.OTHER),
]


@pytest.mark.parametrize(("links", "reason"), REASONS)
def test_send_error_has_the_reason_of_its_cause(links, reason):
    unconfirmed = chain(errors.SendError("failed", in_doubt=["1"]), *links)
    assert classify(chain(*links)) is classify(chain(errors.SendError, *links)) is classify(unconfirmed) is reason
    assert is_outage(unconfirmed)


def test_send_error_without_a_cause_is_a_rejection_unless_a_message_is_in_doubt():
    assert classify(errors.SendError("failed", confirmed=["1"], unsent=["2"])) is SendFailure.REJECTED
    assert classify(errors.SendError("failed", in_doubt=["1"])) is SendFailure.OTHER


def test_bug_in_a_backend_is_permanent():
    assert classify(KeyError()) is SendFailure.PERMANENT
