"""Buffered messages are released on time, wherever the last receive falls between two checks (RA-11, RA-13)."""

from types import SimpleNamespace

import pytest

from jmsclient import ConsumerOptions
from jmsclient.jms.receiving.buffer_sweeper import BufferSweeper
from tests.support.jms import fill


@pytest.mark.parametrize("start", [0, 0.25, 7.75, 44.5])
@pytest.mark.parametrize(
    ("options", "earliest"), [(ConsumerOptions(), 29), (ConsumerOptions(idle_timeout=0, purge_after=30), 30)], ids=["idle", "purge"]
)
def test_buffered_message_is_released_or_purged_within_30_second_limit(
    clocked_connection, clock, put, monkeypatch, options, earliest, start
):
    planned = []

    def manual_sweep(*arguments):
        sweep = BufferSweeper(*arguments)
        sweep._background = SimpleNamespace(post_at=lambda *check: planned.append(check))
        return sweep

    def advance(seconds):
        for _ in range(int(seconds * 4)):
            clock.advance(0.25)
            if planned[0][0] <= clock.monotonic():
                planned.pop()[1]()

    monkeypatch.setattr("jmsclient.jms.receiving.consumer_factory.BufferSweeper", manual_sweep)
    consumer = clocked_connection.create_session().create_consumer("Q", options=options)
    advance(start)
    put("a", "b")
    fill(consumer, 2)
    assert consumer.receive(5).text == "a"
    advance(earliest - 0.25)
    assert consumer.read_ahead.released + consumer.read_ahead.purged == 0
    advance(30.25 - earliest)
    assert consumer.read_ahead.released + consumer.read_ahead.purged == 1
