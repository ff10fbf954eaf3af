"""Tests the states of a handler call, and how a failure in each state affects the call's outgoing messages."""

import pytest

from jmsclient.errors import IllegalStateError
from jmsclient.trigger.state.call_record import TRANSITIONS, CallPhase, CallRecord, CallState


def record_after(states):
    call = CallRecord()
    for state in states.split():
        call.advance(CallState(state))
    call.outgoing = ["invoice"]
    return call


def test_every_state_is_in_transition_table_and_reachable():
    assert set(TRANSITIONS) == set(CallState) == {CallState.CLAIMED}.union(*TRANSITIONS.values())


@pytest.mark.parametrize(
    ("states", "phase"),
    [
        ("", CallPhase.HANDLER),
        ("running", CallPhase.HANDLER),
        ("running returned", CallPhase.HANDLER),
        ("running returned sending", CallPhase.SEND),
        ("running returned committing", CallPhase.TRANSACTION),
    ],
)
def test_failed_call_drops_its_sends_and_only_a_handler_error_can_be_suppressed(states, phase):
    call = record_after(states)
    assert call.fail(KeyError())
    call.overrule(None)
    assert (call.failed_in, call.outgoing, call.error is None) == (phase, (), phase is CallPhase.HANDLER)


@pytest.mark.parametrize("state", ["committed", "recorded"])
def test_committed_call_cannot_fail(state):
    call = record_after(f"running returned committing {state}")
    assert not call.fail(KeyError())
    assert (call.error, call.outgoing) == (None, ["invoice"])


def test_call_cannot_both_return_and_time_out():
    assert not record_after("running returned").fail(TimeoutError(), state=CallState.ABANDONED)
    call = record_after("running")
    assert call.fail(TimeoutError(), state=CallState.ABANDONED)
    with pytest.raises(IllegalStateError, match="abandoned"):
        call.advance(CallState.RETURNED)
