"""The record of the sends that a broker has refused at a commit."""

import pytest

from jmsclient.testing import ManualClock
from jmsclient_jvm.errors import AddressMissingError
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
