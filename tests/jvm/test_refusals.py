"""The record of the sends that a broker has refused at a commit."""

import pytest

from jmsclient.errors import ConnectionLostError, IllegalStateError, MessageTooLargeError
from jmsclient.testing import ManualClock
from jmsclient_jvm.errors import AddressMissingError, CreationDeniedError, standard_error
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


def test_missing_permission_to_create_has_its_own_class():
    exception = type("jakarta.jms.JMSSecurityException", (), {"getCause": lambda _: None})()
    error = standard_error(exception, "AMQ229032: User: app does not have permission='CREATE_ADDRESS' on address replies")
    assert isinstance(error, CreationDeniedError)
