"""Tests the consistency of the state, transition and settlement tables in `jmsclient_embedded.states`."""

from __future__ import annotations

import pytest

from jmsclient.transport.contract import Verb
from jmsclient_embedded.states import CURRENT, PENDING, SETTLEMENT, TRANSITIONS, MessageState, allowed


def test_each_stable_state_is_either_current_or_pending() -> None:
    transient = {MessageState.EXPIRED, MessageState.REDELIVERY_COUNT_EXCEEDED}
    assert set(MessageState) - transient - {MessageState.GONE} == CURRENT | PENDING
    assert not CURRENT & PENDING


def test_gone_state_is_final_and_receive_state_is_entered_from_the_visible_state() -> None:
    assert not [transition for transition in TRANSITIONS if transition.source is MessageState.GONE]
    into = {
        transition.source for transition in TRANSITIONS if transition.target is MessageState.RECEIVE and transition.rule != "T11"
    }
    assert into == {MessageState.VISIBLE}


@pytest.mark.parametrize("verb", Verb)
def test_settlement_table_matches_transition_table(verb: Verb) -> None:
    rule = SETTLEMENT[verb]
    targets = {
        transition.target
        for transition in TRANSITIONS
        if transition.rule == rule.rule and transition.source is MessageState.RECEIVE
    }
    back = {MessageState.VISIBLE, MessageState.DELAYED, MessageState.PAUSED, MessageState.ORDERED}
    gone = {"T12": MessageState.GONE, "T15": MessageState.REDELIVERY_COUNT_EXCEEDED, "T16": MessageState.EXPIRED}
    assert targets == ({gone[rule.rule]} if rule.leaves else back)


@pytest.mark.rule("IF-11")
def test_only_retry_outcomes_always_increment_delivery_count() -> None:
    assert [verb for verb in Verb if SETTLEMENT[verb].counted] == [Verb.RETRY, Verb.RETRY_ELSEWHERE]
    assert [verb for verb in Verb if SETTLEMENT[verb].excluded] == [Verb.RETRY_ELSEWHERE, Verb.EXPIRE]


def test_no_transition_leads_back_to_send_state() -> None:
    assert not allowed(MessageState.RECEIVE, MessageState.SEND)
    assert not allowed(MessageState.VISIBLE, MessageState.SEND)
    assert allowed(None, MessageState.VISIBLE)
