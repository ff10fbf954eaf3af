"""Replicas whose URL, trigger name or spelling of the selector differs still elect one on each broker."""

import threading
from contextlib import ExitStack
from dataclasses import replace

import pytest

from jmsclient.errors import HistoryUnavailableError, InDoubtError
from jmsclient.history.notices import Notice
from jmsclient.history.replica_leases import Lease, StoredLease
from jmsclient.transport.servers import broker_servers
from jmsclient.trigger.election import election
from jmsclient.trigger.election.lease_client import LeaseClient
from jmsclient.trigger.election.lease_scope import LeaseScope
from jmsclient.trigger.election.lease_search import ANNOUNCE_INTERVAL, ANNOUNCEMENTS
from jmsclient.trigger.election.replica import Replica
from jmsclient.trigger.election.rules import UNCOUNTED_TIMEOUT, deciding_lease
from jmsclient.worker import run
from jmsclient_embedded.local import transport
from tests.support.elections import Deployment, describe_sources, replica_of
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.rule("TR-71")

FIRST = {"servers": ["localhost:5672"], "selector": "customer='Ada'"}
CHANGES = {
    "added_server": {"servers": ["localhost:5672", "standby:5672"]},
    "loopback": {"servers": ["127.0.0.1:5672"]},
    "other_address": {"servers": ["balancer:5672"]},
    "name": {"names": ["enter"]},
    "spacing": {"selector": "(customer = 'Ada')"},
    "everything": {"servers": ["balancer:5672"], "names": ["enter"], "selector": "customer = 'Ada'"},
}
each_change = pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
each_url = pytest.mark.parametrize("server", ["broker:5672", "balancer:5672"], ids=["same_url", "other_url"])
each_broker = pytest.mark.parametrize("status", [{}, {"consumers": None}], ids=["counting", "browsing"])


class Board:
    """Notices that age with the deployment's clock."""

    def __init__(self, clock):
        self._clock = clock
        self._posts = {}

    def post(self, subject, name, text, ttl):
        self._posts[subject, name] = text, self._clock.monotonic(), ttl

    def read(self, subject):
        posts, now = self._posts.copy(), self._clock.monotonic()
        return [
            Notice(name, text, now - at) for (each, name), (text, at, ttl) in posts.items() if each == subject and now < at + ttl
        ]


class Rollout(Deployment):
    def __init__(self):
        super().__init__()
        self.history.notices = Board(self.clock)

    def start(self, name, *arguments, servers=None, **settings):
        """Start a replica whose URL seems to have these servers."""
        with pytest.MonkeyPatch.context() as patch:
            for module in (election, run):
                patch.setattr(module, "broker_servers", lambda urls: servers or broker_servers(urls))
            return super().start(name, *arguments, **settings)

    def second_broker(self):
        connection = self.connect(f"{self.url}-second")
        connection.administration.create_queue("orders")
        return connection


@pytest.fixture
def rollout():
    with Rollout() as rollout:
        yield rollout


def roles(*triggers):
    return sorted(trigger.role for trigger in triggers)


@each_change
@pytest.mark.slow_except(1)
def test_changed_replica_stands_by_until_the_earlier_one_stops(rollout, change, caplog):
    first = rollout.start("a", **FIRST)
    second = rollout.start("b", **FIRST | change)
    assert (second.role, second.active_replica) == ("standby", first.active_replica)
    if "names" not in change:  # entries under the old name would need an accepted rename
        rollout.send(range(3))
    rollout.run_for(7)
    rollout.workers["a"].stop()
    rollout.send([3])
    rollout.run_until(lambda: ("b", 3) in rollout.runs)
    assert {name for name, _ in rollout.runs[:-1]} <= {"a"}
    assert "replica_apart" not in [getattr(record, "event", None) for record in caplog.records]


@each_change
@pytest.mark.slow
def test_earlier_and_changed_standbys_elect_one_successor(rollout, change):
    rollout.start("a", **FIRST)
    standbys = [rollout.start("b", **FIRST), *(rollout.start(name, **FIRST | change) for name in "cd")]
    rollout.workers["a"].stop()
    rollout.run_for(7)
    assert roles(*standbys) == ["active", "standby", "standby"]


@pytest.mark.slow
def test_successor_holds_both_leases_against_later_replicas(rollout):
    changed = FIRST | CHANGES["added_server"]
    rollout.start("a", **FIRST)
    successor = rollout.start("b", **changed)
    rollout.workers["a"].stop()
    rollout.run_until(lambda: successor.role == "active" and rollout.consumers() == 1)
    late = [rollout.start("c", **FIRST), rollout.start("d", **changed)]
    rollout.run_for(6)
    assert (successor.role, roles(*late)) == ("active", ["standby", "standby"])


@each_change
@pytest.mark.slow
def test_replicas_that_start_together_elect_one(rollout, monkeypatch, change):
    """The second one starts after the first has searched, and before it takes its lease."""
    begin, triggers = Replica.begin, []

    def begin_after_the_other(replica, *arguments, **options):
        monkeypatch.setattr(Replica, "begin", begin)
        triggers.append(rollout.start("b", **FIRST | change))
        begin(replica, *arguments, **options)

    monkeypatch.setattr(Replica, "begin", begin_after_the_other)
    triggers.append(rollout.start("a", **FIRST))
    assert roles(*triggers) == ["active", "standby"]
    rollout.run_for(7)
    assert roles(*triggers) == ["active", "standby"]


@pytest.mark.parametrize("identity", [{"instance": "node:1"}, {"name": "QM1"}], ids=["id", "name"])
@pytest.mark.slow
def test_changed_replica_that_starts_just_after_a_kill_needs_the_earlier_lease(rollout, monkeypatch, identity):
    monkeypatch.setattr(transport, "PEER", replace(transport.PEER, **identity))
    killed, standby = (rollout.start(name, **FIRST) for name in "ab")
    replica_of(killed).release = lambda: None
    rollout.workers["a"].stop()
    changed = rollout.start("c", **FIRST | CHANGES["other_address"])
    rollout.run_for(9)
    assert roles(standby, changed) == ["active", "standby"]
    assert replica_of(standby).client.watch.lease.holder == replica_of(changed).client.watch.lease.holder


@pytest.mark.slow
def test_active_replica_runs_the_decided_message_of_a_standby_with_another_url(rollout):
    def doubt(order):
        raise InDoubtError("the bank did not answer")

    first, second = rollout.start("a", doubt, **FIRST), rollout.start("b", **FIRST | CHANGES["other_address"])
    rollout.send([0], uuid="1")
    rollout.run_until(lambda: rollout.history.in_doubt("book"))
    first.suspend()
    rollout.run_until(lambda: (first.role, second.role) == ("standby", "active"))
    first.resume()
    rollout.history.decide("book", "1", "new", "ada", source="uuid")
    decided_at = rollout.clock.monotonic()
    rollout.run_until(lambda: rollout.runs or rollout.clock.monotonic() > decided_at + 60)  # the standby's run is still alive
    assert rollout.runs == [("b", 0)]


def test_unnamed_embedded_brokers_of_two_processes_share_no_source():
    first, second = (LeaseScope("book", [], None, "queue:///orders", None, None, process) for process in ("host:1", "host:2"))
    assert not first.has_source_of(second)


@pytest.mark.slow
def test_changed_replica_that_starts_during_an_outage_stands_by_after_it(rollout):
    first = rollout.start("a", **FIRST)
    rollout.history.is_down = True
    second = rollout.start("b", **FIRST | CHANGES["other_address"])
    rollout.history.is_down = False
    rollout.run_for(7)
    assert (first.role, second.role) == ("active", "standby")


@pytest.mark.slow
def test_suspended_replica_hands_over_to_a_changed_one_and_takes_over_again(rollout):
    first, second = rollout.start("a", **FIRST), rollout.start("b", **FIRST | CHANGES["other_address"])
    for holder, standby in ((first, second), (second, first)):
        holder.suspend()
        rollout.run_until(lambda holder=holder, standby=standby: (holder.role, standby.role) == ("standby", "active"))
        holder.resume()
    rollout.run_for(6)
    assert (first.role, second.role) == ("active", "standby")


@pytest.mark.slow
def test_replica_announces_its_lease_again_after_the_history_has_lost_it(rollout):
    rollout.start("a", servers=["broker:5672"])
    for notice in rollout.history.notices.read(ANNOUNCEMENTS):
        rollout.history.notices.post(ANNOUNCEMENTS, notice.name, "", 0)
    rollout.clock.advance(ANNOUNCE_INTERVAL)
    rollout.run_for(3)
    assert rollout.start("b", servers=["balancer:5672"]).role == "standby"


@pytest.mark.slow
def test_replica_announces_its_lease_right_after_an_outage(rollout):
    rollout.start("a", servers=["broker:5672"])
    rollout.history.is_down = True
    rollout.run_for(2)
    rollout.history.notices._posts.clear()
    rollout.history.is_down = False
    rollout.run_for(5)
    assert rollout.history.notices.read(ANNOUNCEMENTS)


@pytest.mark.slow
@pytest.mark.parametrize("servers", [("first:5672", "second:5672"), ("second:5672", "first:5672")])
def test_replicas_take_their_leases_in_one_order(rollout, monkeypatch, servers):
    rollout.start("a", servers=[servers[0]])
    rollout.workers["a"].stop()
    write, written = LeaseClient._write, []
    monkeypatch.setattr(LeaseClient, "_write", lambda self, ids, *rest: written.extend(ids) or write(self, ids, *rest))
    rollout.start("b", servers=[servers[1]])
    assert written[0] < written[1]


def test_replica_that_has_lost_one_lease_holds_none():
    leases = {"own": StoredLease(Lease(holder="a"), "1", age=0.0), "earlier": StoredLease(Lease(holder="b"), "2", age=0.5)}
    assert deciding_lease(leases, "a") == "earlier"


@each_url
@pytest.mark.parametrize("consumers", [1, 0, None])
@pytest.mark.slow
def test_standby_waits_for_a_paused_holder(rollout, monkeypatch, server, consumers):
    monkeypatch.setattr("jmsclient.trigger.election.rules.state_to_report", lambda *_, **__: "paused")
    monkeypatch.setattr(Replica, "_browse_head", lambda _: 7)
    first = rollout.start("a", servers=["broker:5672"])
    rollout.run_until(lambda: replica_of(first).client.held.state == "paused")
    describe_sources(monkeypatch, consumers=consumers)
    second = rollout.start("b", servers=[server])
    rollout.run_for(UNCOUNTED_TIMEOUT + 12)
    assert (first.role, second.role) == ("active", "standby")


@each_url
@pytest.mark.slow
def test_standby_without_a_count_waits_for_a_slow_holder_with_a_backlog(rollout, monkeypatch, server):
    describe_sources(monkeypatch, consumers=None)
    may_end = threading.Event()
    first = rollout.start("a", lambda _: may_end.wait(2 * TIMEOUT), servers=["broker:5672"], prefetch=4)
    rollout.callback(may_end.set)
    rollout.send(range(20))
    second = rollout.start("b", servers=[server])
    rollout.run_for(UNCOUNTED_TIMEOUT + 12)
    assert (first.role, second.role) == ("active", "standby")
    may_end.set()
    rollout.run_until(lambda: len(rollout.runs) == 20)
    assert rollout.runs == [("a", number) for number in range(20)]


@pytest.mark.slow
def test_standby_that_counts_a_consumer_waits_although_its_queue_is_paused(rollout):
    first, second = rollout.start("a"), rollout.start("b")
    rollout.connection.administration.pause_consumption("orders")
    rollout.send(range(3))
    rollout.run_for(12)
    assert (first.role, second.role, rollout.consumers()) == ("active", "standby", 1)


def test_replica_is_active_although_announcements_are_damaged_or_refused(rollout, monkeypatch):
    def refuse(*_):
        raise HistoryUnavailableError("no such table")

    for number, text in enumerate(["", "7", "{}", '{"servers": 7}']):
        rollout.history.notices.post(ANNOUNCEMENTS, str(number), text, 60)
    assert rollout.start("a").role == "active"
    monkeypatch.setattr(rollout.history.notices, "post", refuse)
    assert rollout.start("b", source="returns").role == "active"


@pytest.mark.parametrize("selector", [None, "customer IN ('Ada', 'Grace')"])
def test_triggers_with_different_selectors_both_consume_and_warn(rollout, caplog, selector):
    assert roles(rollout.start("a", **FIRST), rollout.start("b", **FIRST | {"selector": selector})) == ["active", "active"]
    assert caplog.text.count("beside a running trigger 'book', which has the selector \"customer='Ada'\"") == 1


@pytest.mark.slow
def test_two_triggers_of_one_application_each_elect_a_replica(rollout):
    rollout.start("former", names=["post"])
    rollout.workers["former"].stop()
    for name in "ab":
        rollout.start(name, names=["book", "enter"])
    rollout.run_for(3)
    assert [roles(*rollout.workers[name].triggers.values()) for name in "ab"] == [["active"] * 2, ["standby"] * 2]


@each_broker
def test_consumer_of_another_program_does_not_delay_a_start(rollout, monkeypatch, status):
    describe_sources(monkeypatch, **status)
    rollout.start("a", servers=["broker:5672"])
    rollout.workers["a"].stop()
    rollout.enter_context(rollout.connection.create_session().create_consumer("orders"))
    rollout.clock.advance(4)
    assert rollout.start("b", servers=["balancer:5672"]).role == "active"


# -- two brokers with a queue of the same name ------------------------------------------------------------------------


@pytest.mark.parametrize("obstacle", ["no_count", "other_consumer", "paused_holder", "uncounted_paused_holder"])
@pytest.mark.slow
def test_replicas_on_a_second_broker_elect_their_own_once_the_holder_cannot_be_on_it(rollout, monkeypatch, caplog, obstacle):
    second_broker = rollout.second_broker()
    if obstacle in ("no_count", "uncounted_paused_holder"):
        describe_sources(monkeypatch, consumers=None)
    obstacles = rollout.enter_context(ExitStack())
    if obstacle == "other_consumer":
        rollout.enter_context(second_broker.create_session().create_consumer("orders", selector="customer = 'Grace'"))
    if "paused" in obstacle:
        patch = obstacles.enter_context(pytest.MonkeyPatch.context())
        patch.setattr("jmsclient.trigger.election.rules.state_to_report", lambda *_, **__: "paused")
    first = rollout.start("a")
    rollout.run_for(2)
    rollout.send(range(3), connection=second_broker)
    others = [rollout.start(name, url=f"{rollout.url}-second") for name in "bc"]
    if "paused" in obstacle:
        rollout.run_for(UNCOUNTED_TIMEOUT + 7)
        assert (roles(*others), rollout.runs) == (["standby", "standby"], [])
        obstacles.close()
    rollout.run_for(12)
    rollout.run_until(lambda: len(rollout.runs) == 3)
    assert [order for _, order in rollout.runs] == [0, 1, 2]
    assert (first.role, roles(*others)) == ("active", ["active", "standby"])
    assert "seems to use another broker" in caplog.text


@pytest.mark.slow
def test_standby_on_a_second_broker_waits_only_for_its_own_holder(rollout, caplog):
    rollout.second_broker()
    rollout.start("a")
    _, standby = (rollout.start(name, url=f"{rollout.url}-second") for name in "bc")
    rollout.workers["b"].stop()
    rollout.run_until(lambda: standby.role == "active")
    assert "seems to use another broker" not in caplog.text


@pytest.mark.parametrize(
    ("instance", "server", "role"),
    [
        ("node:2", "second:5672", "active"),
        ("node:1", "first:5672/tenant", "active"),
        ("node:1", "second:5672", "standby"),
        ("container:2", "second:5672", "standby"),
        ("node:2", "first:5672", "standby"),
    ],
)
@pytest.mark.slow_except(1)
def test_replica_starts_at_once_if_its_broker_has_another_id(rollout, monkeypatch, instance, server, role):
    monkeypatch.setattr(transport, "PEER", replace(transport.PEER, instance="node:1"))
    rollout.start("a", servers=["first:5672"], names=["enter"])
    monkeypatch.setattr(transport, "PEER", replace(transport.PEER, instance=instance))
    rollout.enter_context(rollout.second_broker().create_session().create_consumer("orders"))
    assert rollout.start("b", servers=[server], url=f"{rollout.url}-second").role == role


@each_broker
@pytest.mark.slow
def test_replica_takes_its_lease_back_from_a_second_broker(rollout, monkeypatch, status):
    describe_sources(monkeypatch, **status)
    second_broker = rollout.second_broker()
    rollout.start("a")
    rollout.workers["a"].stop()
    far = rollout.start("far", url=f"{rollout.url}-second")  # it takes the lease that was just released too
    near = [rollout.start(name) for name in "bc"]
    rollout.send([0])
    rollout.run_until(lambda: rollout.runs)
    rollout.run_for(7)
    assert (far.role, roles(*near)) == ("active", ["active", "standby"])

    rollout.workers["far"].stop()
    assert rollout.start("restarted", url=f"{rollout.url}-second").role == "active"  # the lease has kept what they found out
    rollout.send([1], connection=second_broker)
    rollout.run_until(lambda: ("restarted", 1) in rollout.runs)
