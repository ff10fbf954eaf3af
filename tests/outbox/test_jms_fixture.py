"""Tests how the `jms` fixture relays an application outbox."""

from jmsclient import Worker
from jmsclient.worker.worker import config_of


def test_fixture_relays_only_the_outbox_that_the_test_passes(jms, outbox, database):
    worker, bodies = Worker(outbox=outbox), []

    @worker.trigger("orders")
    def book(body: str):
        bodies.append(body)

    with database:
        outbox.send("orders", "order 7", connection=database)
    for passed_outbox, expected in [(None, []), (outbox, ["order 7"])]:
        jms.run(worker, outbox=passed_outbox)
        jms.settled()
        assert bodies == expected
        jms.stop()
        assert config_of(worker).outbox is outbox


def test_delay_counts_from_the_time_that_the_test_has_reached(jms, outbox, database):
    jms.run(Worker(), outbox=outbox)
    jms.clock.advance(86400)
    with database:
        outbox.send("reminders", "pay", connection=database, delivery_delay=600)
    jms.settled()
    assert jms.messages("reminders") == []
    jms.clock.advance(600)
    assert jms.receive("reminders").body == "pay"
