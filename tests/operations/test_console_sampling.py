"""The console limits the time of a sample, and browses for a depth only now and then, for a viewer."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from jmsclient.destination import parse_destination
from jmsclient.errors import RequestTimeoutError
from jmsclient.operations.console import destinations
from jmsclient.transport.administration import DestinationStatistics


@pytest.fixture
def console(monkeypatch):
    """Return the metrics of three queues on a Java client, whose queries take a simulated second each."""
    state = SimpleNamespace(now=100.0, asked=[], stuck=None)

    def statistics(queue):
        state.now += 1
        state.asked.append(queue.name)
        if queue.name == state.stuck:
            raise RequestTimeoutError("browsing")
        return DestinationStatistics(messages_current=7)

    def depths():
        return [row["messages_current"] for _, row in sorted(state.metrics.sample().items())]

    state.connection = connection = Mock(administration=Mock(statistics=statistics, destinations=list))
    monkeypatch.setattr(destinations, "time", SimpleNamespace(monotonic=lambda: state.now))
    monkeypatch.setattr(destinations, "default_error_queues", lambda _: [])
    monkeypatch.setattr(destinations, "_configured_addresses", lambda _: frozenset())
    state.metrics = destinations.DestinationMetrics(Mock(connection=lambda: connection, destination=parse_destination))
    state.metrics.consumed, state.depths = frozenset(f"queue:///{name}" for name in "abc"), depths
    return state


def test_slow_queries_continue_in_the_next_sample_and_are_not_repeated_at_once(console):
    console.metrics.add_filter("")
    assert [console.depths() for _ in range(3)] == [[7, 7, None], [7, 7, 7], [7, 7, 7]]
    assert console.asked == ["a", "b", "c"]


def test_without_a_viewer_nothing_is_counted_and_old_depths_become_unknown(console):
    console.metrics.add_filter("")
    console.depths()
    console.now += 60
    assert (console.depths(), console.asked) == ([None] * 3, ["a", "b"])


def test_count_that_times_out_hides_no_other_queue(console):
    console.metrics.add_filter("")
    console.stuck = "a"
    assert [console.depths() for _ in range(2)] == [[None, 7, None], [None, 7, 7]]


def test_without_a_viewer_each_chart_of_a_slow_management_api_gets_its_point(console):
    console.connection.capabilities.depth_inquiry = False
    assert console.depths() == [7, 7, 7]
