"""Which stopping triggers leave their unstarted messages to the receiver's close."""

import threading
from dataclasses import replace

import pytest

from jmsclient import Retry, Worker
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.transport.contract import Verb
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-66")
Q = "queue:///orders"


@pytest.fixture
def backend():
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, transactions=True)) as scripted:
        yield scripted


@pytest.fixture
def calls(monkeypatch):
    """Make the receivers defer their releases for the sake of order, and return their calls with the queues' names."""
    calls, close = [], ScriptedReceiver.close

    def defer_releases(receiver):
        if receiver.spec.starts_in_any_order:
            return False
        calls.append(("defer", receiver.spec.destination.name))
        return True

    def recording_close(receiver, deadline):
        close(receiver, deadline)
        calls.append(("close", receiver.spec.destination.name))

    monkeypatch.setattr(ScriptedReceiver, "defer_releases", defer_releases)
    monkeypatch.setattr(ScriptedReceiver, "close", recording_close)
    return calls


@pytest.mark.parametrize(
    ("settings", "defers"),
    [
        ({}, True),
        ({"transacted": True}, True),
        ({"micro_batch": 4}, True),
        ({"concurrency": 2, "order_by": "key"}, True),
        ({"concurrency": 2}, False),
        ({"concurrency": 2, "transacted": True}, False),
        ({"ordered": False}, False),
    ],
    ids=str,
)
def test_only_ordered_triggers_defer_their_releases(backend, calls, settings, defers):
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, **settings)
    def book(order: str): ...

    with worker:
        assert calls == []
    assert (("defer", "orders") in calls) is defers
    assert calls[-1] == ("close", "orders")


@pytest.mark.usefixtures("fixed_read_ahead")
@pytest.mark.parametrize("taken", [1, 2], ids=["retry", "buffered"])
@pytest.mark.parametrize(("policy", "defers"), [("DELIVER_ALL", False), ("DELIVER_CURRENT", True)])
def test_kept_messages_do_not_wait_for_taken_ones(backend, calls, taken, policy, defers):
    backend.deliver(Q, ["price"] * taken, persistent=False)
    [kept] = backend.deliver(Q, ["order"], persistent=True)
    worker, started, gate = Worker(backend.url, history=None), threading.Event(), threading.Event()

    @worker.trigger(f"{Q}?readAheadAllowed=YES&readAheadClosePolicy={policy}", name="book", retry=Retry(1, first=TIMEOUT))
    def book(order: str):
        if taken == 1:
            raise ConnectionRefusedError
        started.set()
        gate.wait(TIMEOUT)

    with worker:
        trigger = worker.triggers["book"]
        wait_until(lambda: trigger.buffer["fetched"] == taken + 1 and (started.is_set() or trigger.counters["retrying"]))
        worker.request_stop()
        wait_until(lambda: any(each.message_id == kept and each.verb is not Verb.ACCEPT for each in backend.settlements))
        gate.set()
        worker.request_stop(0)
    assert (("defer", "orders") in calls) is defers


def test_receiver_closes_when_its_own_calls_have_ended(backend, calls):
    backend.deliver("queue:///reports", ["report"])
    worker, started, gate = Worker(backend.url), threading.Event(), threading.Event()

    @worker.trigger("reports")
    def report(text: str):
        started.set()
        gate.wait(2 * TIMEOUT)

    @worker.trigger(Q)
    def book(order: str): ...

    with worker:
        assert started.wait(TIMEOUT)
        worker.request_stop(2 * TIMEOUT)
        wait_until(lambda: ("close", "orders") in calls)
        assert ("close", "reports") not in calls
        gate.set()
    assert calls.count(("close", "orders")) == calls.count(("close", "reports")) == 1


def test_stop_without_a_grace_period_defers_its_releases(backend, calls):
    worker = Worker(backend.url)

    @worker.trigger(Q)
    def book(order: str): ...

    worker.start()
    worker.stop(0)
    assert (calls[0], calls[-1]) == (("defer", "orders"), ("close", "orders"))
