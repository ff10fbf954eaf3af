"""A trigger dead-letters a message that expires in its buffer, if the broker cannot take it back."""

import time

import pytest

from jmsclient import Worker
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.dead_letter import REASON
from jmsclient.testing.scripted.links import ScriptedReceiver
from tests.support.waiting import wait_until

Q, ERRORS = "queue:///orders", "queue:///errors"


@pytest.mark.rule("RA-11")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 2, "order_by": "key"}])
def test_expired_message_is_dead_lettered_and_is_no_failure(backend, monkeypatch, clock, with_manual_clock, settings):
    monkeypatch.setattr(ScriptedReceiver, "expire", lambda _, arrivals: arrivals)
    worker, ran, expiration = with_manual_clock(Worker(backend.url, history="memory:")), [], time.time() + 3600
    clock.advance(max(0, expiration + 1 - clock.wall()))

    @worker.trigger(Q, error_destination=ERRORS, suspend_after=1, **settings)
    def book(order: str):
        ran.append(order)

    backend.deliver(Q, [PlainContent(kind=MessageKind.TEXT, body="old", expiration=expiration), "new"])
    with worker:
        wait_until(lambda: len(backend.settlements) == 2)
        assert (ran, worker.triggers[Q].state, worker.triggers[Q].counters["failed"]) == (["new"], "enabled", 0)
    (letter,) = backend.waiting(ERRORS)
    assert (letter.body(), letter.properties()[REASON], letter.expiration) == ("old", "expired", None)
