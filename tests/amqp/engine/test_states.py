"""Tests the state table that connections, sessions and links share (AMQP 1.0 sections 2.4.6, 2.5.5 and 2.6)."""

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


def test_state_table_covers_every_state_and_frame() -> None:
    assert set(VERDICTS) == set(product(EndpointState, EndpointState))
    assert all(len(row) == len(FrameRole) for row in VERDICTS.values())


@pytest.mark.parametrize("ours", EndpointState)
def test_each_side_opens_once_and_closes_once(ours: EndpointState) -> None:
    assert VERDICTS[ours, FRESH][FrameRole.OPENS] is PROCESS
    assert VERDICTS[ours, OPEN][FrameRole.OPENS] is VERDICTS[ours, CLOSED][FrameRole.OPENS] is ILLEGAL
    assert VERDICTS[ours, CLOSED][FrameRole.CLOSES] is DISCARD


def test_frames_after_local_close_are_discarded_until_peer_closes() -> None:
    """The specification calls these states DISCARDING, CLOSE_SENT and END_SENT."""
    assert VERDICTS[CLOSED, OPEN] == (ILLEGAL, DISCARD, PROCESS)


@given(st.lists(st.tuples(st.booleans(), st.sampled_from(FrameRole))))
def test_endpoint_states_only_advance(moves: list[tuple[bool, FrameRole]]) -> None:
    endpoint = AmqpEndpoint()
    for is_local, step in moves:
        before = (endpoint.local_state, endpoint.remote_state)
        if not is_local:
            verdict = endpoint.advance_remote(step)
            assert (endpoint.remote_state is not before[1]) == (verdict is PROCESS and step in NEXT_STATE)
        elif step in NEXT_STATE:
            assert endpoint.advance_local(step) == (endpoint.local_state is not before[0])
        assert endpoint.local_state >= before[0]
        assert endpoint.remote_state >= before[1]
    assert endpoint.fully_closed == (endpoint.local_state is CLOSED and endpoint.remote_state is CLOSED)
