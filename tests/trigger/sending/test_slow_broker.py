"""Tests what a trigger does while the broker is slow to take a handler's sends or its commit."""

import pytest

from jmsclient import Delivery, Queue, Worker
from jmsclient.errors import InvalidDestinationError, RequestTimeoutError, ResourceAllocationError
from jmsclient.testing.scripted.links import ScriptedSender
from jmsclient.testing.scripted.session import ScriptedSession
from tests.support.recorded import named
from tests.support.waiting import run_while_ticking, wait_until


def forwarding(backend, runs, **settings):
    """Return a worker that forwards each order, and adds its body to `runs`."""
    worker = Worker(backend.url)

    @worker.trigger("orders", **settings)
    def forward(order: str, delivery: Delivery):
        runs.append(order)
        delivery.send("invoices", order)

    return worker


def invoices(backend):
    return [content.body() for content in backend.waiting("invoices")]


@pytest.mark.rule("TR-76")
def test_call_lasts_until_its_commit_ends_even_after_the_handlers_timeout(backend, clock, with_manual_clock, monkeypatch):
    runs, completed_before_commit, commit = [], [], ScriptedSession.commit
    worker = with_manual_clock(forwarding(backend, runs, transacted=True, timeout=0.005))

    def slow_commit(session, deadline):
        run_while_ticking(clock, lambda: clock.wakeup().wait(0.03))
        completed_before_commit.append(trigger.counters["completed"])
        commit(session, deadline)

    monkeypatch.setattr(ScriptedSession, "commit", slow_commit)
    with worker:
        trigger = worker.triggers["orders"]
        backend.deliver("orders", ["tea", "rum"])
        wait_until(lambda: trigger.counters["completed"] == 2 or trigger.error)
    assert (runs, invoices(backend), completed_before_commit) == (["tea", "rum"], ["tea", "rum"], [0, 1])


def test_transaction_stays_open_while_its_destination_is_full(backend, monkeypatch, events):
    """Each rollback would take the message closer to the broker's delivery limit."""
    runs, send = [], ScriptedSender.send

    def send_after_an_hour(sender, messages, **limits):
        """Like a Java client, give up at the deadline unless the session says to keep waiting."""
        keeps_waiting = sender._session.keeps_waiting
        if len(runs) == 1 and not (keeps_waiting and keeps_waiting(Queue("invoices"), 3600)):
            raise RequestTimeoutError("the queue may be full")
        return send(sender, messages, **limits)

    monkeypatch.setattr(ScriptedSender, "send", send_after_an_hour)
    backend.deliver("orders", "tea")
    with forwarding(backend, runs, transacted=True):
        wait_until(lambda: backend.settlements)
    assert (runs, invoices(backend), len(named(events, "send_delayed"))) == (["tea"], ["tea"], 1)


def test_send_waits_only_briefly_for_room_unless_the_last_attempt_timed_out(backend, clock, with_manual_clock, monkeypatch):
    """A long wait for a full queue would keep one of the few send threads from the other destinations."""
    faults, waits, send = [ResourceAllocationError("full"), RequestTimeoutError("no answer")], [], ScriptedSender.send

    def failing_send(sender, messages, **limits):
        waits.append(clock.remaining(limits["room_deadline"]))
        if faults:
            raise faults.pop(0)
        return send(sender, messages, **limits)

    monkeypatch.setattr(ScriptedSender, "send", failing_send)
    monkeypatch.setattr("jmsclient.trigger.sending.send_queue.next_delay", lambda *_: 0.0)
    backend.deliver("orders", "tea")
    with with_manual_clock(forwarding(backend, [])):
        wait_until(lambda: backend.settlements)
    assert ([seconds <= 1 for seconds in waits], invoices(backend)) == ([True, True, False], ["tea"])


def test_unconfirmed_sends_are_parked_when_the_broker_closes_the_consumer(backend, shop, events):
    backend.hold_confirmations()
    shop.order("invoices")
    with shop.worker():
        wait_until(lambda: backend.sent)
        backend.close_receivers(InvalidDestinationError("the queue was deleted"))
        wait_until(lambda: named(events, "pipeline_failed"))
        backend.release_confirmations()
    assert (shop.ran, shop.stored()) == (["m0"], {"m0": [("invoices", "m0")]})
