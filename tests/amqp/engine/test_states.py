"""Connections, sessions and links by their one table: every state, every frame (AMQP 1.0 sections 2.4.6, 2.5.5, 2.6)."""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient_amqp.engine.states import (
    CLOSED,
    DISCARD,
    FRESH,
    ILLEGAL,
    NEXT_STATE,
    OPEN,
    PROCESS,
    VERDICTS,
    AmqpEndpoint,
    EndpointState,
    FrameRole,
)


def test_the_table_answers_every_frame_in_every_state() -> None:
    assert set(VERDICTS) == set(product(EndpointState, EndpointState))
    assert all(len(row) == len(FrameRole) for row in VERDICTS.values())


@pytest.mark.parametrize("ours", EndpointState)
def test_each_side_opens_once_and_closes_once(ours: EndpointState) -> None:
    assert VERDICTS[ours, FRESH][FrameRole.OPENS] is PROCESS
    assert VERDICTS[ours, OPEN][FrameRole.OPENS] is VERDICTS[ours, CLOSED][FrameRole.OPENS] is ILLEGAL
    assert VERDICTS[ours, CLOSED][FrameRole.CLOSES] is DISCARD


def test_what_was_on_its_way_when_we_closed_is_discarded_until_the_peer_closes_too() -> None:
    """DISCARDING, CLOSE_SENT, END_SENT."""
    assert VERDICTS[CLOSED, OPEN] == (ILLEGAL, DISCARD, PROCESS)


@given(st.lists(st.tuples(st.booleans(), st.sampled_from(FrameRole))))
def test_neither_side_ever_goes_back(moves: list[tuple[bool, FrameRole]]) -> None:
    one = AmqpEndpoint()
    for says, step in moves:
        before = (one.local_state, one.remote_state)
        if not says:
            verdict = one.advance_remote(step)
            assert (one.remote_state is not before[1]) == (verdict is PROCESS and step in NEXT_STATE)
        elif step in NEXT_STATE:
            assert one.advance_local(step) == (one.local_state is not before[0])
        assert one.local_state >= before[0]
        assert one.remote_state >= before[1]
    assert one.fully_closed == (one.local_state is CLOSED and one.remote_state is CLOSED)
