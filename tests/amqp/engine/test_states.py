"""Connections, sessions and links by their one table: every state, every frame (AMQP 1.0 sections 2.4.6, 2.5.5, 2.6)."""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient_amqp.engine.states import AFTER, CLOSED, DISCARD, FRESH, HEARD, OPEN, TAKE, WRONG, AmqpEndpoint, Side, Step


def test_the_table_answers_every_frame_in_every_state() -> None:
    assert set(HEARD) == set(product(Side, Side))
    assert all(len(row) == len(Step) for row in HEARD.values())


@pytest.mark.parametrize("ours", Side)
def test_each_side_opens_once_and_closes_once(ours: Side) -> None:
    assert HEARD[ours, FRESH][Step.OPENS] is TAKE
    assert HEARD[ours, OPEN][Step.OPENS] is HEARD[ours, CLOSED][Step.OPENS] is WRONG
    assert HEARD[ours, CLOSED][Step.CLOSES] is DISCARD


def test_what_was_on_its_way_when_we_closed_is_discarded_until_the_peer_closes_too() -> None:
    """DISCARDING, CLOSE_SENT, END_SENT."""
    assert HEARD[CLOSED, OPEN] == (WRONG, DISCARD, TAKE)


@given(st.lists(st.tuples(st.booleans(), st.sampled_from(Step))))
def test_neither_side_ever_goes_back(moves: list[tuple[bool, Step]]) -> None:
    one = AmqpEndpoint()
    for says, step in moves:
        before = (one.ours, one.theirs)
        if not says:
            verdict = one.hear(step)
            assert (one.theirs is not before[1]) == (verdict is TAKE and step in AFTER)
        elif step in AFTER:
            assert one.say(step) == (one.ours is not before[0])
        assert one.ours >= before[0]
        assert one.theirs >= before[1]
    assert one.over == (one.ours is CLOSED and one.theirs is CLOSED)
