"""Tests prefetched messages whose delivery count rises after a connection loss, while the history is in cautious mode.

No handler has received these messages, so they are New (TR-53).
"""

from __future__ import annotations

import secrets
import socket
import threading
from typing import Any

import pytest

import jmsclient
from jmsclient import Delivery, Worker
from jmsclient.events import Event
from jmsclient.history import open_history
from jmsclient.history.redis.encoding import LOSS_MARK_KEY
from jmsclient.worker.worker import current_run
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker
COUNT = 6


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize("lost_again", [False, True], ids=["unchanged", "lost again meanwhile"])
def test_connection_loss_does_not_park_prefetched_messages(
    broker_j_url: str, redis_url: str, events: list[Event], lost_again: bool
) -> None:
    """The prefetched messages run as New, unless the history loses its data again before they are redelivered."""
    url = f"{redis_url}{'&' if '?' in redis_url else '?'}may_forget=yes"  # or else the loss would hold the trigger
    history: Any = open_history(url, namespace=secrets.token_hex(6))
    forget = lambda: history._servers._client.delete(LOSS_MARK_KEY)  # noqa: E731  # simulates a new server
    forget()
    queue = f"queue:///live.unseen.{secrets.token_hex(6)}"
    counts: dict[str, int] = {}
    running, resume = threading.Event(), threading.Event()
    worker = Worker(broker_j_url, history=history)

    def decided() -> int:
        return len(counts) + sum(event.name == "in_doubt" for event in events)

    @worker.trigger(queue, prefetch=10)
    def book(body: str, delivery: Delivery) -> None:
        counts[body] = delivery.delivery_count
        if body == "0":
            running.set()
            assert resume.wait(60)

    with jmsclient.connect(broker_j_url) as connection, worker:
        connection.create_session().create_producer(queue).send_many(map(str, range(COUNT)))
        assert running.wait(60)
        (trigger,) = worker.triggers.values()
        wait_until(lambda: trigger.buffer["buffered"] == COUNT - 1)
        link: Any = current_run(worker).transport._first
        link.present.context.loop._connection.shutdown(socket.SHUT_RDWR)
        wait_until(lambda: trigger.buffer["released"] == COUNT - 1)
        if lost_again:
            forget()
        resume.set()
        wait_until(lambda: decided() == COUNT)
    names = [event.name for event in events]
    if lost_again:
        assert names.count("in_doubt") == COUNT - 1
    else:
        assert counts == {"0": 1} | {str(number): 2 for number in range(1, COUNT)}
        assert names.count("count_explained") == COUNT - 1
