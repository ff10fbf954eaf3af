"""Tests which messages a suspended trigger keeps on a broker that counts returns, and for how long."""

import sqlite3
import threading
from contextlib import ExitStack
from dataclasses import replace

import pytest

from jmsclient import Delivery, Message, Status, TransientError, TriggerOptions, Worker
from jmsclient.buffer.intake import Intake
from jmsclient.history import HistoryTransaction, SqlHistory, State, open_history
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.contract import Verb
from jmsclient.trigger.pipeline.suspension import Suspension
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-57")

Q = "queue:///orders"
ORDERS = list("012345")
FORMS = [{}, {"concurrency": 2}, {"concurrency": 2, "order_by": "key", "ordered": False}, {"batch": 3}]


@pytest.fixture
def backend(request):
    changes = {"release_without_count": False, "transactions": True, **getattr(request, "param", {})}
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, **changes)) as scripted:
        yield scripted
        assert scripted.violations == []


@pytest.fixture
def durable(tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        history.complete("shop", "earlier", token="a")  # a new history would doubt the redeliveries
        yield history


class Shop:
    """A worker whose handler fails for the orders in `failing`."""

    def __init__(self, backend, history, failing=ORDERS, **settings):
        self.failing, self.tried, self.charged = set(failing), [], []
        self.worker = Worker(backend.url, history=history)

        def charge_all(orders: list[str], deliveries: list[Delivery]):
            self.tried += orders
            if self.failing.intersection(orders):
                raise TransientError("503")
            assert {delivery.status for delivery in deliveries} == {Status.NEW}
            self.charged += orders

        def charge(order: str, delivery: Delivery):
            charge_all([order], [delivery])

        handler = charge_all if "batch" in settings else charge
        self.worker.trigger(Q, name="shop", on_retry_failure="suspend", prefetch=10, **settings)(handler)

    @property
    def trigger(self):
        return self.worker.triggers["shop"]

    def run_loop(self):
        """Wait until the pipeline has made a whole iteration."""
        for _ in range(2):
            self.trigger.pipeline.post((done := threading.Event()).set)
            assert done.wait(TIMEOUT)

    def wait_until_suspended(self):
        self.run_loop()
        wait_until(lambda: self.trigger.state == "suspended" and not self.trigger.active_messages)
        self.run_loop()

    def resume_in_vain(self, times=1):
        for _ in range(times):
            self.trigger.resume()
            self.wait_until_suspended()

    def recover(self, count):
        self.failing.clear()
        self.trigger.resume()
        wait_until(lambda: len(self.charged) >= count)


@pytest.fixture
def suspended(backend, with_manual_clock, durable):
    """Return a function that starts a `Shop`, and waits for its first suspension. The workers stop before `durable` closes."""
    with ExitStack() as stack:

        def suspended(history, **settings):
            shop = Shop(backend, history, **settings)
            stack.enter_context(with_manual_clock(shop.worker))
            shop.wait_until_suspended()
            return shop

        yield suspended


def send(backend, orders=ORDERS, count=1):
    backend.deliver(Q, [Message(order, properties={"key": "a", "uuid": f"u{order}"}) for order in orders], count)


@pytest.mark.rule("TR-30")
def test_first_process_runs_the_backlog_that_it_has_returned(backend, suspended, tmp_path):
    send(backend)
    with open_history(f"sqlite:{tmp_path}/new.db") as history:
        shop = suspended(history, concurrency=2)
        wait_until(lambda: returns(backend) == len(ORDERS))
        shop.recover(len(ORDERS))
        shop.worker.stop()
        assert history.in_doubt() == []


def returns(backend):
    return sum(settlement.outcome.verb is Verb.RELEASE for settlement in backend.settlements)


def waiting(backend):
    return [content.body() for content in backend.waiting(Q)]


@pytest.mark.parametrize("has_history", [True, False])
@pytest.mark.parametrize("form", FORMS, ids=str)
@pytest.mark.slow_except(2)
def test_early_resumes_return_each_message_at_most_once(backend, suspended, durable, form, has_history):
    send(backend)
    shop = suspended(durable if has_history else None, **form)
    shop.resume_in_vain(8)
    assert returns(backend) <= (len(ORDERS) if has_history else 0)
    shop.recover(len(ORDERS))
    assert (sorted(shop.charged) if form == {"concurrency": 2} else shop.charged) == ORDERS


def test_kept_message_holds_no_lease(backend, suspended, durable):
    send(backend, count=2)
    suspended(durable)
    entry = durable.lookup("shop", "u0", source="uuid")
    assert (returns(backend), entry.state, entry.lease_alive) == (0, State.RETRYING, False)


@pytest.mark.parametrize("settings", [{"in_doubt": "run"}, {"resolver": lambda request: Status.NEW}], ids=["run", "resolver"])
def test_message_that_can_run_again_without_a_history_is_returned_once(backend, suspended, settings):
    send(backend, "0")
    suspended(None, **settings).resume_in_vain(3)
    assert returns(backend) == 1


def test_first_delivery_is_returned_beside_a_kept_message(backend, suspended, durable):
    send(backend, "0", count=2)
    send(backend, "1")
    shop = suspended(durable, concurrency=2)
    assert (sorted(shop.tried), waiting(backend)) == (["0", "1"], ["1"])


def test_batch_and_buffer_stay_with_a_kept_message(backend, suspended, durable):
    send(backend, "0", count=2)
    send(backend, "12345")
    shop = suspended(durable, batch=3, ordered=False)
    assert (shop.tried, returns(backend)) == (["0", "1", "2"], 0)


@pytest.mark.parametrize(
    ("backend", "count", "settings"),
    [({"release_without_count": True}, 2, {}), ({}, -1, {}), ({}, 2, {"transacted": True})],
    indirect=["backend"],
    ids=["returns do not count", "no delivery count", "transacted"],
)
def test_other_sources_and_triggers_keep_nothing(backend, suspended, durable, count, settings):
    send(backend, "0", count)
    suspended(durable, **settings).resume_in_vain(2)
    assert waiting(backend) == ["0"]


@pytest.mark.parametrize("form", FORMS, ids=str)
def test_two_sick_workers_hand_over_to_the_third(backend, suspended, durable, clock, form):
    send(backend)
    suspended(durable, **form)
    second = suspended(durable, **form)
    clock.advance(599)
    second.resume_in_vain()
    clock.advance(599)
    second.run_loop()
    assert "0" not in waiting(backend)
    clock.advance(1)
    wait_until(lambda: sorted(waiting(backend)) == ORDERS)
    healthy = Shop(backend, durable, failing=())
    with healthy.worker:
        wait_until(lambda: sorted(healthy.charged) == ORDERS)


def test_keys_without_a_failed_message_are_handed_over_too(backend, suspended, durable, clock):
    backend.deliver(Q, [Message(order, properties={"key": order}) for order in ORDERS])
    suspended(durable, concurrency=2, order_by="key")
    assert backend.unsettled(Q)
    clock.advance(600)
    wait_until(lambda: sorted(waiting(backend)) == ORDERS)


def test_split_transaction_batch_is_released_before_the_buffer(backend, tmp_path):
    ids = backend.deliver(Q, ORDERS)
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        worker = Worker(backend.url, history=history)

        @worker.trigger(Q, batch=3, prefetch=10, on_retry_failure="suspend")
        def charge(orders: list[str], transaction: HistoryTransaction):
            raise TransientError("503")

        with worker:
            wait_until(lambda: returns(backend) == len(ORDERS))
    assert [settlement.message_id for settlement in backend.settlements] == ids


@pytest.mark.parametrize("history", [None, "memory:"])
def test_messages_stay_without_a_durable_history(backend, suspended, clock, history):
    send(backend, "0")
    shop = suspended(history)
    shop.resume_in_vain()
    clock.advance(7200)
    shop.run_loop()
    assert waiting(backend) == []


@pytest.mark.rule("RA-15")
@pytest.mark.parametrize("backend", [{"hold_limit": 100}], indirect=True)
@pytest.mark.parametrize("ordered", [True, False])
def test_hold_limit_returns_a_kept_message_despite_resumes(backend, suspended, clock, ordered):
    send(backend, "0")
    shop = suspended(None, ordered=ordered)
    clock.advance(40)
    shop.resume_in_vain()
    assert waiting(backend) == []
    clock.advance(10)
    wait_until(lambda: waiting(backend) == ["0"])
    shop.resume_in_vain(2)
    shop.recover(1)
    assert (shop.charged, returns(backend)) == (["0"], 1)


@pytest.mark.rule("TR-58")
@pytest.mark.parametrize("limit", [2, 4])
@pytest.mark.parametrize("has_history", [True, False])
@pytest.mark.parametrize("action", ["dead_letter", "acknowledge"])
@pytest.mark.slow_except(2)
def test_max_deliveries_ends_only_the_message_that_always_fails(backend, suspended, durable, limit, has_history, action):
    send(backend)
    options = TriggerOptions(on_max_deliveries=action)
    shop = suspended(durable if has_history else None, failing="0", max_deliveries=limit, options=options)
    wait_until(lambda: shop.trigger.resume() or shop.charged == ORDERS[1:])
    counters = shop.trigger.counters
    assert (shop.tried.count("0"), counters["dead_lettered"], counters["in_doubt"]) == (limit, action == "dead_letter", 0)


@pytest.mark.rule("TR-58")
def test_failed_resumes_still_count_after_a_timed_return(backend, suspended, durable, clock):
    send(backend, "0")
    shop = suspended(durable, max_deliveries=6)
    shop.resume_in_vain(3)
    clock.advance(600)
    wait_until(lambda: waiting(backend))
    shop.resume_in_vain(2)
    assert (len(shop.tried), shop.trigger.counters["dead_lettered"]) == (6, 1)


def test_failing_resolver_uses_up_no_limit(backend, suspended):
    answers = []

    def resolver(request):
        if not answers:
            raise TransientError("503")
        return answers[0]

    send(backend, "0", count=2)
    shop = suspended(None, resolver=resolver, max_deliveries=3)
    shop.resume_in_vain(5)
    assert (shop.tried, returns(backend)) == ([], 0)
    answers.append(Status.NEW)
    shop.recover(1)


@pytest.mark.parametrize("ending", ["stop", "disable"])
def test_stop_and_disable_return_kept_messages(backend, suspended, durable, ending):
    send(backend, count=2)
    shop = suspended(durable)
    shop.worker.stop() if ending == "stop" else shop.trigger.disable()
    assert (shop.tried, waiting(backend)) == (["0"], ORDERS)


@pytest.mark.parametrize("moment", ["in the handler", "while kept"])
def test_message_of_a_lost_connection_is_not_kept(backend, moment):
    send(backend, "0", count=2)
    worker, counts = Worker(f"failover:({backend.url})", history=None), []

    @worker.trigger(Q, on_retry_failure="suspend", in_doubt="run")
    def charge(message: Message):
        counts.append((message.text, message.delivery_count))
        if len(counts) == 1:
            if moment == "in the handler":
                backend.lose_link()
                wait_until(lambda: worker.triggers[Q].buffer["fetched"] == 2)
            raise TransientError("503")

    with worker:
        trigger = worker.triggers[Q]
        wait_until(lambda: trigger.state == "suspended" and not trigger.active_messages)
        if moment == "while kept":
            backend.lose_link()
            wait_until(lambda: trigger.buffer["released"])
        send(backend, "1")
        wait_until(lambda: trigger.resume() or counts[-1][0] == "1")
    assert [text for text, _ in counts] == ["0", "0", "1"]


def test_first_delivery_is_returned_without_a_history_if_the_broker_hides_returns(backend, suspended, monkeypatch):
    monkeypatch.setattr("jmsclient.testing.scripted.links.ScriptedReceiver.hides_returns", True)
    send(backend, "0")
    suspended(None)
    assert waiting(backend) == ["0"]


def test_timed_return_leaves_no_timer_due(backend, suspended, durable, clock):
    send(backend, "0", count=2)
    shop = suspended(durable)
    clock.advance(600)
    wait_until(lambda: waiting(backend))
    shop.run_loop()
    assert shop.trigger.pipeline._parts.failure_returns.deadlines() == []  # a past deadline would make the loop spin


def test_next_outage_returns_a_first_delivery_again(backend, suspended, durable):
    send(backend, "0", count=2)
    shop = suspended(durable)
    shop.recover(1)
    shop.failing.add("1")
    send(backend, "1")
    shop.wait_until_suspended()
    assert waiting(backend) == ["1"]


@pytest.mark.rule("RA-16")
def test_deliver_current_does_not_discard_a_kept_message(backend, monkeypatch):
    delivered = Intake.delivered

    def keep_unacknowledged(intake, batch):
        for arrival in batch:
            arrival.persistent = True
        delivered(intake, batch)

    monkeypatch.setattr(Intake, "delivered", keep_unacknowledged)
    worker = Worker(backend.url, history=None)
    source = f"{Q}?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_CURRENT"

    @worker.trigger(source, name="shop", on_retry_failure="suspend")
    def charge(order: str):
        raise TransientError("503")

    backend.deliver(Q, "0", persistent=False)
    with worker:
        trigger = worker.triggers["shop"]
        wait_until(lambda: trigger.state == "suspended" and not trigger.active_messages)
    assert waiting(backend) == ["0"]


@pytest.mark.rule("TR-58")
def test_message_is_kept_even_if_the_resume_overtakes_its_history_write(backend, durable, monkeypatch):
    shop, suspend = Shop(backend, durable, max_deliveries=6), Suspension.suspend_all_lanes
    monkeypatch.setattr(Suspension, "suspend_all_lanes", lambda self, reason: (suspend(self, reason), shop.trigger.resume()))
    with shop.worker:
        send(backend, "0")
        wait_until(lambda: shop.trigger.counters["dead_lettered"])
    assert (len(shop.tried), returns(backend)) == (6, 1)
