"""Each stored entry has one state. The stored values are written out, because those of every release must keep their meaning."""

import pytest

from jmsclient.history import Entry, State
from jmsclient.history.key_states import has_failed, state_of


@pytest.mark.parametrize(
    ("stored", "fields", "state", "may_be_corrected"),
    [
        ("completed", {"outcome": "done"}, "completed", False),
        ("completed", {"outcome": "dead_lettered"}, "dead-lettered", True),
        ("completed", {"outcome": "failed"}, "failed", True),
        ("completed", {"outcome": "given_up"}, "discarded", True),
        ("completed", {"outcome": "delivery_limit"}, "discarded", True),
        ("completed", {"outcome": "corrected"}, "corrected", True),
        ("completed", {"outcome": "moved_to_key"}, "moved", False),
        ("completed", {"outcome": "decided: duplicate", "decision": "duplicate", "reason": "failed"}, "discarded", True),
        ("completed", {"outcome": "decided: duplicate", "decision": "duplicate", "reason": "abandoned"}, "completed", False),
        ("completed", {"outcome": "done", "version": 2}, "unknown", False),
        ("processing", {"lease_left": 1.0}, "running", False),
        ("processing", {}, "abandoned", False),
        ("retrying", {}, "retrying", False),
        ("retrying", {"reason": "forgotten", "decided_by": "ada"}, "forgotten", False),
        ("retrying", {"reason": "forgotten", "decided_by": "ada (drop)"}, "dropped", False),
        ("failed", {}, "failed", True),
        ("in_doubt", {"reason": "timeout"}, "parked", True),
        ("in_doubt", {"reason": "behind"}, "behind", True),
        ("in_doubt", {"reason": "behind", "decision": "new"}, "decided", True),
        ("in_doubt", {"reason": "timeout", "decision": "duplicate"}, "decided", False),
        ("in_doubt", {"decision": "join"}, "joining", True),
        ("joined", {"outcome": "joined"}, "joined", False),
    ],
)
def test_entry_has_one_state(stored, fields, state, may_be_corrected):
    entry = Entry(state=State(stored), **fields)
    assert (state_of(entry), has_failed(entry)) == (state, may_be_corrected)


def test_key_without_an_entry_has_no_record():
    assert state_of(None) == "no record"
