"""Which messages are suspected of killing the worker (TR-58)."""

from types import SimpleNamespace

import pytest

from jmsclient.history.commands import Entry, State
from jmsclient.history.owner import this_process
from jmsclient.trigger.policies.crash_suspects import SUSPECT_DELIVERY_COUNT, is_suspect


@pytest.mark.rule("TR-58")
@pytest.mark.parametrize(("lease_left", "is_serial", "expected"), [(30.0, False, False), (30.0, True, True), (0.0, False, True)])
def test_repeated_run_with_a_live_lease_is_suspect_only_in_a_serial_trigger(lease_left, is_serial, expected):
    entry = Entry(state=State.PROCESSING, attempt=2, lease_left=lease_left, owner=this_process())
    assert is_suspect(SimpleNamespace(delivery_count=SUSPECT_DELIVERY_COUNT), entry, is_serial=is_serial) is expected
