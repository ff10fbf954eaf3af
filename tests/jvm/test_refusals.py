"""The record of the sends that a broker has refused at a commit."""

from types import SimpleNamespace

import pytest

from jmsclient.errors import ConnectionLostError, IllegalStateError, InvalidDestinationError, JmsClientError, MessageTooLargeError
from jmsclient.testing import ManualClock
from jmsclient_jvm.errors import AddressMissingError, CreationDeniedError, describe, describe_failed_receive, standard_error
from jmsclient_jvm.refusals import REFUSAL_SECONDS, SendRefusals


def test_refusal_applies_only_to_its_address_and_expires():
    clock = ManualClock()
    refusals = SendRefusals(clock)
    refusals.record(AddressMissingError("Address Does Not Exist: invoices"))
    refusals.check("orders")
    clock.advance(REFUSAL_SECONDS - 1)
    with pytest.raises(AddressMissingError, match="invoices"):
        refusals.check("invoices")
    clock.advance(1)
    refusals.check("invoices")


def test_refused_client_id_is_retried_like_an_outage_and_is_still_an_illegal_state():
    error = standard_error(type("jakarta.jms.InvalidClientIDException", (), {"getCause": lambda _: None})(), "in use")
    assert isinstance(error, ConnectionLostError)
    assert isinstance(error, IllegalStateError)


@pytest.mark.parametrize(("code", "is_too_large"), [("AMQ149005", True), ("AMQ149007", False)])
def test_only_the_size_error_of_the_artemis_journal_means_too_large(code, is_too_large):
    error = standard_error(type("jakarta.jms.JMSException", (), {"getCause": lambda _: None})(), code)
    assert isinstance(error, MessageTooLargeError) == is_too_large


def test_refusal_of_a_topics_bare_name_shows_the_topics_uri():
    exception = type("jakarta.jms.InvalidDestinationException", (), {"getCause": lambda _: None})()
    error = standard_error(exception, "Destination news exists, but does not support ANYCAST routing")
    assert isinstance(error, InvalidDestinationError)
    assert "send to topic:///news," in str(error)


def test_missing_permission_to_create_has_its_own_class():
    exception = type("jakarta.jms.JMSSecurityException", (), {"getCause": lambda _: None})()
    error = standard_error(exception, "AMQ229032: User: app does not have permission='CREATE_ADDRESS' on address replies")
    assert isinstance(error, CreationDeniedError)


WILDCARD = "AMQ229260: Wildcard addresses are not supported on producers. Please send to a real address. replies.*, code:GENERIC"


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (WILDCARD, InvalidDestinationError),
        ("AMQ229216: Invalid queue name: ", InvalidDestinationError),
        ("Encountered a String value that is too long to encode.", MessageTooLargeError),
        ("encoded string too long: 70000 bytes [condition = failed]", MessageTooLargeError),
        ("encoded string (xxxxxxxx...xxxxxxxx) too long: 70000 bytes", MessageTooLargeError),
    ],
)
def test_name_or_header_that_can_never_work_has_a_permanent_class(text, kind):
    assert type(standard_error(type("jakarta.jms.JMSException", (), {"getCause": lambda _: None})(), text)) is kind


def test_wildcard_that_has_failed_a_commit_fails_its_next_send():
    refusals = SendRefusals(ManualClock())
    refusals.record(InvalidDestinationError(WILDCARD))
    with pytest.raises(InvalidDestinationError):
        refusals.check("replies.*")


@pytest.mark.parametrize(
    ("text", "in_any_error", "in_failed_receive"),
    [
        ("AMQ229028: Consumer 2 doesn't exist on the server", 1, 1),
        ("AMQ219017: Consumer is closed", 0, 1),  # a lost connection also closes its consumers
        ("AMQ219019: Session is closed", 0, 0),
    ],
)
def test_consumer_that_artemis_has_closed_gets_the_likely_cause_and_remedy(text, in_any_error, in_failed_receive):
    described = describe(SimpleNamespace(toString=lambda: text, getCause=lambda: None))
    warning = describe_failed_receive(JmsClientError(described))
    assert (described.count("cannot convert"), warning.count("through amqp://")) == (in_any_error, in_failed_receive)
