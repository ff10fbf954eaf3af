"""Tests that an exception from a signal handler ends a send that waits for credit, and cancels its messages (IF-4)."""

from __future__ import annotations

import math
import time

import pytest

import jmsclient
from tests.support.amqp.peer import TRANSFER, Link, Peer, grant
from tests.support.signals import THREAD_TIMEOUT, inject_signals

pytestmark = THREAD_TIMEOUT


def sending_link(peer: Peer) -> Link:
    attached: Link = peer.last.wait_for(
        lambda: next((link for link in peer.last.links.values() if not link.is_receiver), None), "no sender was attached"
    )
    return attached


@pytest.mark.parametrize("many", [False, True], ids=["send", "send_many"])
def test_signal_interrupts_send_waiting_for_credit(peer: Peer, many: bool) -> None:
    peer.credit = 0
    with jmsclient.connect(peer.url, request_timeout=60.0) as connection:
        producer = connection.create_session().create_producer("q", send_timeout=math.inf)
        with inject_signals(0.2, 0.4) as injector:
            start = time.monotonic()
            assert injector.interrupts_call(lambda: producer.send_many(["a", "b"]) if many else producer.send("a"))
            assert time.monotonic() - start < 20.0, "it was left when the signal came"
        connection.create_session()  # waits until the I/O thread has run its earlier calls
        grant(peer.last, sending_link(peer), 5)
        producer.send("later")
        assert len(peer.last.frames_of(TRANSFER)) == 1, "what was not on its way then never goes"
        assert b"later" in peer.last.frames_of(TRANSFER)[0].payload
