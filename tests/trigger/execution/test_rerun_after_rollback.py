"""Tests that a transacted handler can detect a rerun after a lost connection rolled back its transaction."""

import secrets

import pytest

import jmsclient
from jmsclient import Delivery, Worker
from tests.support.waiting import wait_until


@pytest.mark.real
def test_delivery_has_rerun_after_rollback_set_after_a_broker_crash(artemis, events):
    queue, runs = f"rerun.{secrets.token_hex(6)}", []
    worker = Worker(f"{artemis.url}?max_reconnect_delay=0.5", history="memory:")

    @worker.trigger(queue, transacted=True)
    def book(delivery: Delivery) -> None:
        runs.append((delivery.attempt, delivery.rerun_after_rollback))
        wait_until(lambda: any(event.name == "link_lost" for event in events))

    with jmsclient.connect(artemis.url) as connection:
        connection.create_session().create_producer(queue).send("order")
    with worker:
        wait_until(lambda: runs)
        artemis.kill()
        artemis.start()
        wait_until(lambda: len(runs) == 2)
    assert runs == [(1, False), (2, True)]
    assert [event.name for event in events].count("rerun_after_rollback") == 1
