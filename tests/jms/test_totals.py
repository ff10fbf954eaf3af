"""A connection's buffer counters, per destination and in total (RA-26, RA-27)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jmsclient import BufferCounters, Connection
from jmsclient.jms.receiving.totals import ZERO_COUNTERS, sum_counters
from tests.support.jms import fill
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]


@pytest.mark.rule("RA-27")
def test_counters_are_summed_per_destination_and_overall(connection: Connection, put: Put) -> None:
    assert connection.read_ahead.total == ZERO_COUNTERS
    put("a", "b", "c", "d", queue="Q1")
    put("e", queue="Q2")
    session = connection.create_session()
    first = session.create_consumer("queue:///Q1?readAheadAllowed=YES", prefetch=2)
    second = session.create_consumer("Q2")
    third = connection.create_session().create_consumer("Q1", prefetch=2)
    for consumer in (first, second, third):
        consumer._core.intake.request_window()
    wait_until(lambda: connection.read_ahead.total.buffered == 5)
    totals = connection.read_ahead
    assert {address: counters.buffered for address, counters in totals.destinations.items()} == {"queue:///Q1": 4, "queue:///Q2": 1}
    assert first.receive(10) is not None
    second.close()  # the totals still include closed consumers
    del third
    totals = connection.read_ahead
    assert totals.destinations["queue:///Q1"].delivered == 1
    assert totals.destinations["queue:///Q2"].released == 1
    assert totals.total == sum_counters(totals.destinations.values())


@pytest.mark.rule("RA-27")
def test_totals_remain_available_after_close(connection: Connection, put: Put) -> None:
    put("a", "b", "c", persistent=False)
    consumer = connection.create_session().create_consumer("queue:///Q?readAheadAllowed=YES")
    fill(consumer, 3, taken=True)
    assert consumer.receive(10) is not None
    connection.close()
    total = connection.read_ahead.total
    assert (total.fetched, total.delivered, total.discarded, total.buffered) == (3, 1, 2, 0)


def test_sum_of_no_counters_is_zero() -> None:
    assert sum_counters([]) == ZERO_COUNTERS
    assert isinstance(sum_counters([ZERO_COUNTERS]), BufferCounters)
