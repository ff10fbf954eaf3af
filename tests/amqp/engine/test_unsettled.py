"""Tests `UnsettledDeliveries`, which stores ranges of delivery numbers, against a plain dictionary."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from jmsclient_amqp.engine.unsettled import UnsettledDeliveries

_MOVES = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.integers(1, 9), st.sampled_from("ab")),
        st.tuples(st.just("decide"), st.integers(-3, 60), st.integers(1, 20)),
        st.tuples(st.just("forget"), st.just(0), st.sampled_from("ab")),
    ),
    max_size=40,
)


@given(_MOVES)
def test_unsettled_deliveries_match_dictionary_model(moves: list[tuple[str, int, object]]) -> None:
    runs: UnsettledDeliveries[str] = UnsettledDeliveries()
    model: dict[int, str] = {}
    number = 0
    for action, first, other in moves:
        if action == "add":
            runs.add(number, first, str(other))
            model |= dict.fromkeys(range(number, number + first), str(other))
            number += first
        elif action == "decide":
            assert isinstance(other, int)
            removed = [
                (delivery, run.link) for run in runs.remove_range(first, first + other) for delivery in range(run.first, run.stop)
            ]
            assert removed == [(delivery, model.pop(delivery)) for delivery in range(first, first + other) if delivery in model]
        else:
            runs.remove_link(str(other))
            model = {delivery: link for delivery, link in model.items() if link != other}
        assert len(runs) == len(model)


def test_in_order_settlement_keeps_a_single_range() -> None:
    runs: UnsettledDeliveries[str] = UnsettledDeliveries()
    for number in range(0, 1000, 10):
        runs.add(number, 10, "link")
    for number in range(990):
        runs.remove_range(number, number + 1)
    assert len(runs._runs) == 1
