"""Replicas with the same settings elect one, and hand their queue over."""

import threading
import time
from dataclasses import replace

import pytest

from jmsclient import InDoubtError, Status, TransientError, Worker
from jmsclient.errors import ConnectionLostError, InvalidDestinationError, RequestTimeoutError, ResourceAllocationError
from jmsclient.history.replica_leases import LEASE_TTL
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.trigger.election import election
from jmsclient.trigger.election.gate import ConsumerGate
from jmsclient.trigger.election.rules import PROBE_INTERVAL, UNCOUNTED_TIMEOUT
from jmsclient.trigger.election.source import SourceInspector
from jmsclient.worker.worker import config_of
from jmsclient_embedded.local.transport import simulate_connection_loss
from tests.support.elections import Deployment, describe_sources, ignore, replica_of
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-71")


@pytest.fixture
def deployment():
    with Deployment() as deployment:
        yield deployment


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"order_by": True},
        {"order_by": None, "concurrency": 1, "ordered": True},
        {"selector": "customer = 'Ada'"},
        {"source": "topic:///orders", "subscription": "billing"},
    ],
    ids=str,
)
@pytest.mark.slow_except(1)
def test_standby_takes_nothing_until_the_active_replica_stops(deployment, settings):
    first, second = (deployment.start(name, **settings) for name in "ab")
    assert (first.role, second.role, second.state, second.running) == ("active", "standby", "enabled", True)
    assert second.active_replica == first.active_replica is not None
    deployment.send(range(5), settings.get("source", "orders"))
    deployment.run_for(6)
    deployment.workers["a"].stop()
    deployment.send(range(5, 10), settings.get("source", "orders"))
    deployment.run_until(lambda: len(deployment.runs) == 10)
    assert deployment.runs == [("a" if number < 5 else "b", number) for number in range(10)]


@pytest.mark.parametrize(
    "settings",
    [{"ordered": False}, {"order_by": None}, {"order_by": None, "concurrency": 1}, {"history_unavailable": "run"}],
    ids=str,
)
def test_all_replicas_consume_without_an_election(deployment, settings):
    assert [deployment.start(name, **settings).role for name in "ab"] == [None, None]
    assert deployment.consumers() == 2
    assert deployment.history.lease_calls == []


def test_order_by_with_ordered_false_keeps_the_order_within_the_process(deployment):
    deployment.send(range(6))
    deployment.start("a", lambda order: time.sleep(0.01 * (order == 0)), ordered=False)
    wait_until(lambda: len(deployment.runs) == 6)
    assert [order for _, order in deployment.runs] == list(range(6))


def test_other_selectors_brokers_and_queues_have_their_own_leases(deployment):
    variants = [{}, {"selector": "a = 1"}, {"url": "embedded:other?private=yes"}, {"source": "returns"}]
    triggers = [deployment.start(str(variant), **variant) for variant in variants]
    deployment.run_for(3)
    assert [trigger.role for trigger in triggers] == ["active"] * 4


@pytest.mark.slow
def test_consumer_with_another_selector_does_not_prolong_the_wait_for_a_dead_replica(deployment):
    deployment.start("other", selector="customer = 'Grace'")
    first, second = (deployment.start(name, selector="customer = 'Ada'") for name in "ab")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica_of(first), "release", lambda: None)
        deployment.workers["a"].stop()
    deployment.run_for(UNCOUNTED_TIMEOUT + 3)
    assert second.role == "active"


def test_consumer_of_another_program_does_not_prolong_the_wait_for_a_dead_replica(deployment):
    deployment.connection.create_session().create_consumer("orders", selector="customer = 'Grace'")
    first, second = (deployment.start(name) for name in "ab")
    deployment.run_for(3)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica_of(first), "release", lambda: None)
        deployment.workers["a"].stop()
    deployment.run_for(6)
    assert second.role == "active"


def test_frozen_replica_is_not_overtaken_after_the_consumer_of_another_program_has_left(deployment, monkeypatch):
    consumer = deployment.connection.create_session().create_consumer("orders")
    first, second = (deployment.start(name) for name in "ab")
    consumer.close()
    deployment.run_for(3)
    monkeypatch.setattr(replica_of(first), "step", lambda: None)
    deployment.run_for(8)
    assert second.role == "standby"


def test_replica_that_finds_no_election_possible_consumes_despite_a_lease(deployment, monkeypatch):
    deployment.start("a").suspend()
    deployment.run_for(2)
    describe_sources(monkeypatch, consumers=None)
    monkeypatch.setattr(SourceInspector, "can_browse", lambda *_: False)
    assert deployment.start("b").role is None
    deployment.send([0])
    wait_until(lambda: deployment.runs == [("b", 0)])


def test_replica_whose_consumer_is_interrupted_lets_its_lease_lapse(deployment, monkeypatch, caplog):
    describe_sources(monkeypatch, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ConsumerGate, "is_interrupted", property(lambda gate: gate is replica_of(first)._gate))
        deployment.run_until(lambda: second.role == "active")
    deployment.run_until(lambda: first.role == "standby" and deployment.consumers() == 1)
    assert "stands by, because another replica has taken over" in caplog.text


def test_replica_that_stops_without_its_broker_does_not_release_the_lease(deployment, monkeypatch):
    describe_sources(monkeypatch, consumers=None)
    _, second = (deployment.start(name) for name in "ab")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ConsumerGate, "is_interrupted", True)
        deployment.workers["a"].stop()
    deployment.run_for(3)
    assert second.role == "standby"  # the broker may still hold messages for the lost consumer


def test_replica_that_loses_its_broker_during_a_hand_over_does_not_release_the_lease(deployment, monkeypatch):
    describe_sources(monkeypatch, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    holder = replica_of(first)

    def is_interrupted(gate):
        return gate is holder._gate and (holder.role == "standby" or holder.client.watch.lease.has_successor)

    monkeypatch.setattr(ConsumerGate, "is_interrupted", property(is_interrupted))
    first.suspend()
    deployment.run_until(lambda: first.role == "standby")
    deployment.run_for(3)
    assert second.role == "standby"  # the broker may still hold messages for the lost consumer


@pytest.mark.parametrize("is_joint_start", [False, True])
def test_replica_waits_after_a_reconnect_until_the_broker_has_dropped_its_old_consumer(deployment, is_joint_start):
    with deployment.connection.create_session() as other_replica:
        if is_joint_start:  # each starting replica opens a consumer, which the winner may count
            other_replica.create_consumer("orders")
        trigger = deployment.start("a", url=f"{deployment.url}?reconnect=yes")
    deployment.run_until(lambda: not replica_of(trigger).client.held.other_consumers)
    replica = replica_of(trigger)
    # The embedded broker drops a lost consumer at once, so this one stands in for it.
    old_consumer = deployment.connection.create_session().create_consumer("orders", selector="customer = 'Grace'")
    term = replica.client.held.term
    simulate_connection_loss(replica._gate.present._session.transport)
    deployment.send([0])
    deployment.run_until(lambda: replica.client.held.term > term)
    deployment.run_for(3)
    assert (deployment.runs, deployment.consumers(), trigger.role) == ([], 1, "active")
    old_consumer.close()
    deployment.run_until(lambda: deployment.runs == [("a", 0)])


def fail_counts(monkeypatch, trigger, error):
    def fail(*_):
        raise error("no count")

    monkeypatch.setattr(replica_of(trigger)._source._transport, "source_status", fail)


@pytest.mark.parametrize("error", [ConnectionLostError, RequestTimeoutError])
@pytest.mark.parametrize("fails_at_once", [False, True])
def test_failed_count_does_not_end_the_wait_for_the_old_consumer(deployment, monkeypatch, error, fails_at_once):
    trigger = deployment.start("a", url=f"{deployment.url}?reconnect=yes")
    replica = replica_of(trigger)
    old_consumer = deployment.connection.create_session().create_consumer("orders", selector="customer = 'Grace'")
    if fails_at_once:
        fail_counts(monkeypatch, trigger, error)
    simulate_connection_loss(replica._gate.present._session.transport)
    deployment.send([0])
    deployment.run_until(lambda: replica._gate.has_reconnected or replica._gate.consumer is None or deployment.runs)
    deployment.run_for(3)
    fail_counts(monkeypatch, trigger, error)
    deployment.run_for(3)
    assert (replica._gate.present, deployment.runs) == (None, [])
    monkeypatch.undo()
    old_consumer.close()
    deployment.run_until(lambda: deployment.runs == [("a", 0)])


def test_standby_that_loses_its_connection_during_a_count_takes_nothing_over(deployment, monkeypatch):
    first, second = (deployment.start(name) for name in "ab")
    monkeypatch.setattr(replica_of(first), "step", lambda: None)
    fail_counts(monkeypatch, second, ConnectionLostError)
    deployment.run_for(UNCOUNTED_TIMEOUT + 5)
    assert second.role == "standby"


def test_replica_that_took_over_without_a_count_learns_that_it_is_the_sole_consumer(deployment, monkeypatch):
    _, second = (deployment.start(name) for name in "ab")
    fail_counts(monkeypatch, second, RequestTimeoutError)
    deployment.workers["a"].stop()
    deployment.run_until(lambda: second.role == "active")
    monkeypatch.undo()
    deployment.run_for(3)
    assert replica_of(second).client.held.is_sole_consumer


def test_stop_releases_a_lease_that_the_history_has_just_lost(deployment, monkeypatch):
    describe_sources(monkeypatch, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    monkeypatch.setattr(replica_of(first), "step", lambda: None)
    deployment.clock.advance(LEASE_TTL + 1)
    deployment.workers["a"].stop()
    deployment.run_for(3)
    assert second.role == "active"


def test_standby_fails_at_its_start_if_it_could_not_consume(deployment, monkeypatch):
    def refuse(*_, **__):
        raise InvalidDestinationError("no right to consume")

    deployment.start("a")
    monkeypatch.setattr(ConsumerGate, "open_consumer", refuse)
    with pytest.raises(InvalidDestinationError):
        deployment.start("b")


def test_successor_keeps_trying_a_consumer_that_the_broker_refuses_for_the_moment(deployment, caplog):
    def refuse(*_, **__):
        raise ResourceAllocationError("too many consumers")

    _, second = (deployment.start(name) for name in "ab")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ConsumerGate, "open_consumer", refuse)
        deployment.workers["a"].stop()
        deployment.run_until(lambda: second.role == "active" and second.active_replica is None)
    assert caplog.text.count("keeps trying: too many consumers") == 1
    deployment.send([0])
    deployment.run_until(lambda: deployment.runs == [("b", 0)])


def test_trigger_hands_over_while_its_worker_waits_for_a_slower_trigger(deployment):
    began, may_end = threading.Event(), threading.Event()

    def report(text: str):
        began.set()
        may_end.wait(TIMEOUT)

    old = Worker(deployment.url, history=deployment.history)
    config_of(old).clock = deployment.clock
    old.trigger("reports")(report)
    old.trigger("orders", name="book", order_by="customer")(ignore)
    with old:
        new = deployment.start("new")
        deployment.send([0], "reports")
        assert began.wait(TIMEOUT)
        old.request_stop(3600)
        deployment.run_until(lambda: new.role == "active")
        may_end.set()


def test_disabled_replica_hands_over_and_returns_as_a_standby(deployment):
    first, second = (deployment.start(name) for name in "ab")
    first.disable()
    deployment.run_until(lambda: second.role == "active" and deployment.consumers() == 1)
    assert first.role is None
    first.enable()
    assert first.role == "standby"


def test_suspended_replica_hands_over_only_to_a_healthy_standby(deployment):
    first, second = (deployment.start(name) for name in "ab")
    second.suspend()
    wait_until(lambda: second.state == "suspended")
    first.suspend()
    deployment.run_for(5)
    assert (first.role, second.role) == ("active", "standby")
    second.resume()
    deployment.send(range(3))
    deployment.run_until(lambda: len(deployment.runs) == 3)
    assert (first.role, deployment.runs) == ("standby", [("b", 0), ("b", 1), ("b", 2)])


def test_failures_pass_the_queue_on_only_once_in_ten_minutes(deployment):
    def fail(order):
        raise TransientError("503")

    first, second = (deployment.start(name, fail, on_retry_failure="suspend") for name in "ab")
    deployment.send(range(3))
    deployment.run_until(lambda: second.state == "suspended")
    third = deployment.start("c")
    deployment.run_for(8)
    assert [trigger.role for trigger in (first, second, third)] == ["standby", "active", "standby"]
    deployment.clock.advance(600)
    deployment.run_until(lambda: len(deployment.runs) == 3)
    assert deployment.runs == [("c", 0), ("c", 1), ("c", 2)]


def test_active_replica_keeps_consuming_and_its_lease_through_an_outage(deployment, monkeypatch):
    describe_sources(monkeypatch, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    deployment.history.is_down = True
    deployment.run_until(lambda: second.standstills["history"] is not None)
    deployment.clock.advance(LEASE_TTL + 1)
    deployment.send([0])
    deployment.run_until(lambda: deployment.runs)
    deployment.history.is_down = False
    deployment.run_for(5)
    assert (first.role, second.role, deployment.runs) == ("active", "standby", [("a", 0)])
    assert second.standstills["history"] is None


def test_replica_that_starts_during_an_outage_is_elected_after_it(deployment):
    deployment.history.is_down = True
    trigger = deployment.start("a")
    assert (trigger.role, trigger.active_replica) == ("standby", None)
    deployment.history.is_down = False
    deployment.send([0])
    deployment.run_until(lambda: deployment.runs)


def test_standby_runs_no_decided_message(deployment):
    def doubt(order):
        raise InDoubtError("no answer")

    first = deployment.start("a", doubt)
    deployment.send([0])
    [parked] = wait_until(deployment.history.in_doubt)
    second = deployment.start("b")
    second.suspend()
    first.suspend()
    wait_until(lambda: first.state == second.state == "suspended")
    deployment.history.decide("book", parked.id, Status.NEW, "operator")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("jmsclient.trigger.election.rules.state_to_report", lambda *_, **__: "paused")
        deployment.run_for(2)
        second.resume()
        deployment.run_for(12)
        assert deployment.runs == []
    deployment.run_until(lambda: deployment.runs == [("b", 0)])


def test_all_replicas_consume_while_the_broker_keeps_the_groups(deployment, monkeypatch):
    describe_sources(monkeypatch, keeps_groups=True)
    first, second = (deployment.start(name) for name in "ab")
    deployment.send(range(10), JMSXGroupID="Ada")
    deployment.run_until(lambda: second.role == "shared" and deployment.consumers() == 2)
    deployment.run_until(lambda: deployment.send([0]) or second.role == "standby")
    wait_until(lambda: deployment.consumers() == 1)
    assert first.role == "active"


def test_replicas_keep_sharing_the_groups_after_a_hand_over(deployment, monkeypatch):
    describe_sources(monkeypatch, keeps_groups=True)
    deployment.start("a")
    deployment.send(range(10), JMSXGroupID="Ada")
    second = deployment.start("b")
    deployment.run_until(lambda: second.role == "shared")
    successor = replica_of(second)
    monkeypatch.setattr(successor, "_lead", lambda _: None)  # the lease stays as it was acquired
    deployment.workers["a"].stop()
    deployment.run_until(lambda: second.role == "active")
    assert successor.client.held.has_groups


@pytest.mark.slow
def test_standby_ignores_the_groups_of_a_lease_if_its_broker_does_not_keep_them(deployment, monkeypatch):
    with pytest.MonkeyPatch.context() as patch:
        describe_sources(patch, keeps_groups=True)
        first = deployment.start("a")
    deployment.send(range(10), JMSXGroupID="Ada")
    deployment.run_until(lambda: replica_of(first).client.held.has_groups)
    second = deployment.start("b")
    deployment.run_for(3)
    assert second.role == "standby"
    deployment.workers["a"].stop()
    deployment.run_until(lambda: second.role == "active")
    assert not replica_of(second).client._watch.lease.has_groups


@pytest.mark.slow
def test_count_of_a_queue_that_may_not_have_answered_does_not_end_the_election(deployment, monkeypatch):
    first, second = (deployment.start(name) for name in "ab")
    describe_sources(monkeypatch, consumers=0, is_count_doubtful=True)
    third = deployment.start("c")
    deployment.run_for(12)
    assert (first.role, second.role, third.role) == ("active", "standby", "standby")


def test_groups_that_the_broker_keeps_need_no_election(deployment, monkeypatch):
    describe_sources(monkeypatch, keeps_groups=True)
    assert deployment.start("a", order_by=True).role is None


@pytest.mark.parametrize("changes", [{}, {"consumers": None}], ids=["counting", "browsing"])
def test_one_url_that_leads_to_two_brokers_leaves_no_queue_unconsumed(deployment, monkeypatch, caplog, changes):
    describe_sources(monkeypatch, **changes)
    monkeypatch.setattr(election, "broker_servers", lambda _: ["balancer:5672"])
    with deployment.connect("embedded:second") as second_broker:
        triggers = [deployment.start("a"), deployment.start("b", url="embedded:second")]
        deployment.run_until(lambda: any(trigger.role != "active" for trigger in triggers))
        deployment.send([0])
        deployment.send([1], connection=second_broker)
        deployment.run_until(lambda: sorted(deployment.runs) == [("a", 0), ("b", 1)])
        assert {trigger.role for trigger in triggers} == {"active", "shared"}
    assert "seems to reach another broker" in caplog.text


def test_replica_on_a_second_broker_stands_by_once_the_active_one_is_on_its_broker(deployment, monkeypatch):
    monkeypatch.setattr(election, "broker_servers", lambda _: ["balancer:5672"])
    with deployment.connect("embedded:third"):
        far, near = deployment.start("far", url="embedded:third"), deployment.start("near")
        deployment.run_until(lambda: (far.role, near.role) == ("shared", "active"))
        monkeypatch.setattr(replica_of(far), "_compete", lambda: None)
        deployment.workers["near"].stop()
        successor = deployment.start("successor", url="embedded:third")
        deployment.run_until(lambda: (far.role, successor.role) == ("standby", "active"))


def test_paused_queue_does_not_end_the_election(deployment, monkeypatch):
    describe_sources(monkeypatch, consumers=None)
    _, second = (deployment.start(name) for name in "ab")
    deployment.connection.administration.pause_consumption("orders")
    deployment.send(range(10))
    deployment.run_until(lambda: second.role == "shared")
    deployment.run_until(lambda: second.role == "standby")
    deployment.run_for(12)
    deployment.connection.administration.resume_consumption("orders")
    deployment.run_until(lambda: len(deployment.runs) == 10)
    assert (second.role, deployment.runs) == ("standby", [("a", number) for number in range(10)])


def test_paused_queue_of_a_second_broker_is_consumed_after_its_pause(deployment, monkeypatch):
    describe_sources(monkeypatch, consumers=None)
    monkeypatch.setattr(election, "broker_servers", lambda _: ["balancer:5672"])
    with deployment.connect("embedded:paused") as second_broker:
        deployment.send([0], connection=second_broker)
        second_broker.administration.pause_consumption("orders")
        _, second = deployment.start("a"), deployment.start("b", url="embedded:paused")
        deployment.run_until(lambda: second.role == "shared")
        deployment.run_until(lambda: second.role == "standby")
        second_broker.administration.resume_consumption("orders")
        deployment.clock.advance(PROBE_INTERVAL)
        deployment.run_until(lambda: deployment.runs == [("b", 0)])
        deployment.run_for(6)
        assert second.role == "shared"


def test_queue_that_needs_its_consumers_gets_no_election(deployment, monkeypatch, caplog):
    describe_sources(monkeypatch, needs_consumers=True)
    assert [deployment.start(name).role for name in "ab"] == [None, None]
    assert deployment.consumers() == 2
    assert "elect no active one, because its queue may lose or hold back messages" in caplog.text


def test_standby_keeps_an_idle_consumer_if_the_queue_might_purge(deployment, monkeypatch):
    describe_sources(monkeypatch, needs_consumers=None, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    deployment.send(range(4))
    deployment.run_until(lambda: len(deployment.runs) == 4)
    assert (deployment.consumers(), {name for name, _ in deployment.runs}) == (2, {"a"})
    first.suspend()
    deployment.run_until(lambda: second.role == "active" and deployment.consumers() == 2)


def test_hand_over_opens_the_idle_consumer_before_it_closes_the_old_one(deployment, monkeypatch):
    describe_sources(monkeypatch, needs_consumers=None, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    session = replica_of(first)._gate.session(None)
    close, remaining = session.close, []

    def close_and_count(deadline):
        close(deadline)
        remaining.append(deployment.consumers())

    monkeypatch.setattr(session, "close", close_and_count)
    first.suspend()
    deployment.run_until(lambda: second.role == "active")
    assert remaining == [2]


def test_overtaken_replica_takes_nothing_through_the_consumer_that_it_keeps(deployment, monkeypatch):
    describe_sources(monkeypatch, needs_consumers=None, consumers=None)
    first, second = (deployment.start(name) for name in "ab")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica_of(first), "step", lambda: None)
        deployment.run_until(lambda: second.role == "active")
    deployment.run_until(lambda: first.role == "standby")
    deployment.run_for(1)
    deployment.send(range(6))
    deployment.run_until(lambda: len(deployment.runs) == 6)
    assert (deployment.runs, deployment.consumers()) == ([("b", number) for number in range(6)], 2)


@pytest.mark.parametrize(
    ("browse", "settings", "has_records", "reason"),
    [
        (False, {}, True, "a standby could neither count the consumers of its queue nor browse it"),
        (True, {}, False, "SharedHistory cannot store a lease"),
        (True, {"history": None}, True, "it has no durable history"),
        (True, {"history_unavailable": "run"}, True, "it has history_unavailable='run'"),
        (True, {"order_by": None, "concurrency": 1, "ordered": True, "transacted": True}, True, "it is transacted"),
    ],
)
def test_start_warns_if_no_election_is_possible(deployment, caplog, browse, settings, has_records, reason):
    deployment.history.supports_records = has_records
    backend = deployment.enter_context(ScriptedBackend(replace(DEFAULT_CAPABILITIES, browse=browse)))
    assert deployment.start("a", url=backend.url, **settings).role is None
    backend.deliver("orders", ["1"])
    wait_until(lambda: deployment.runs)
    [warning] = [record for record in caplog.records if "in order within this worker" in record.message]
    assert warning.levelname == "WARNING"
    assert f"because {reason}; change that" in warning.message
    assert warning.message.endswith("remove ordered=True" if "ordered" in settings else "set ordered=False")


def test_worker_combines_the_calls_of_its_triggers(deployment):
    for _ in range(2):
        worker = Worker(f"{deployment.url}?private=yes", history=deployment.history)
        for number in range(5):
            worker.trigger(f"queue{number}", order_by="customer")(ignore)
        deployment.enter_context(worker)
    deployment.history.lease_calls.clear()
    wait_until(lambda: 5 in deployment.history.lease_calls)


def test_lease_expires_and_is_no_entry_of_its_trigger(deployment):
    deployment.start("a")
    deployment.workers["a"].stop()
    assert deployment.history.statistics() == {"lease": 1}
    assert deployment.history.triggers_with_entries(["book"]) == set()
    deployment.clock.advance(LEASE_TTL + 1)
    assert deployment.history.statistics() == {}


def test_fixture_reaches_the_election(jms):
    runs = []
    workers = [Worker(history="sqlite:history.db", name="shop") for _ in range(2)]

    def start(name, worker):
        @worker.trigger("orders", order_by="customer")
        def book(order: str):
            runs.append(name)

        jms.run(worker)

    start("a", workers[0])
    start("b", workers[1])
    assert workers[1].triggers["orders"].role == "standby"
    jms.send("orders", "first")
    jms.settled()
    jms.stop(workers[0])
    jms.send("orders", "second")
    jms.settled()
    assert runs == ["a", "b"]


def test_crash_search_restarts_an_elected_trigger(jms):
    runs = []
    worker = Worker(history="sqlite:history.db")

    @worker.trigger("orders", order_by="body.customer", concurrency=2, in_doubt="run")
    def book(order: dict):
        runs.append(order["id"])

    messages = [("orders", {"id": number, "customer": "Ada"}) for number in range(2)]
    scenarios = jms.crash_everywhere(worker, messages, prepare=runs.clear, check=lambda _: runs == sorted(runs) and 1 in runs)
    assert scenarios > 4
