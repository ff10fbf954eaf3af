"""Two replicas elect an active one on the IBM MQ double. Its queues are in this process, so kills and freezes are imitated."""

import threading
import time
from contextlib import ExitStack
from types import SimpleNamespace

import jpype
import pytest

from jmsclient import Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.memory import MemoryHistory
from jmsclient.trigger.election.replica import Replica
from jmsclient_jvm.profiles import ibm_mq, ibm_mq_inquiry
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile
from tests.jvm.ibm_mq.fixtures import put
from tests.support.brokers.ibm_mq_double import URL
from tests.support.waiting import TIMEOUT, wait_until

MQIA_OPEN_INPUT_COUNT = 17
KEYS = 6


class History(MemoryHistory):
    is_down = False

    def __init__(self):
        super().__init__()
        self.durable = True

    def exchange(self, commands):
        self._check()
        return super().exchange(commands)

    def lookup_many(self, trigger, ids):
        self._check()
        return super().lookup_many(trigger, ids)

    def _check(self):
        if self.is_down:
            raise HistoryUnavailableError("switched off")


class Replicas(ExitStack):
    def __init__(self):
        super().__init__()
        self.history = self.enter_context(History())
        self.workers, self.runs, self.sent = {}, [], 0
        self.may_run = threading.Event()
        self.may_run.set()
        self.manager_name = "QM1"
        self.inquired_managers = []

    def start(self, name):
        worker = self.workers[name] = Worker(URL, history=self.history)

        @worker.trigger("POLICIES", name="book", id_from="body.number", order_by="body.policy", concurrency=4)
        def book(change: dict):
            self.runs.append((name, change["number"]))
            self.may_run.wait(TIMEOUT)
            time.sleep(0.01 * (change["number"] % 2 == 0))

        self.enter_context(worker)
        return worker.triggers["book"]

    def send(self, count=30):
        for number in range(self.sent, self.sent + count):
            put("POLICIES", f'{{"number": {number}, "policy": {number // 2 % KEYS}}}')
        self.sent += count

    def assert_order_is_kept(self):
        wait_until(lambda: len(self.runs) >= self.sent, message=lambda: self.runs)
        numbers = [number for _, number in self.runs]
        assert sorted(numbers, key=lambda number: number // 2 % KEYS) == sorted(range(self.sent), key=lambda n: n // 2 % KEYS)


@pytest.fixture
def replicas(manager, monkeypatch):
    """Yield replicas whose inquiries reach the double, which IBM's classes for Java cannot."""
    replicas = Replicas()

    def access_queue(queue, _):
        def inquire(selectors, values, _):
            is_count = selectors[0] == MQIA_OPEN_INPUT_COUNT
            values[0] = int(jpype.JClass("DoubleSession").openInputCount(queue)) if is_count else 0

        return SimpleNamespace(inquire=inquire, close=lambda: None)

    def connect(name, *_):
        replicas.inquired_managers.append(str(name))
        return SimpleNamespace(accessQueue=access_queue, disconnect=lambda: None)

    connected = IbmMqProfile.connected
    monkeypatch.setattr(ibm_mq_inquiry, "_connect", connect)
    monkeypatch.setattr(ibm_mq, "_connected_manager", lambda _: replicas.manager_name)
    monkeypatch.setattr(IbmMqProfile, "connected", lambda *given: (connected(*given), setattr(given[0], "_is_direct", True)))
    with replicas:
        yield replicas
        replicas.may_run.set()


def freeze_election(monkeypatch, trigger):
    """Keep a replica from renewing its lease, and return the event that ends that."""
    frozen, thawed, step = trigger._replica, threading.Event(), Replica.step
    monkeypatch.setattr(Replica, "step", lambda replica: step(replica) if replica is not frozen or thawed.is_set() else None)
    return thawed


def test_rolling_update_keeps_the_order(replicas):
    replicas.start("old")
    replicas.send(200)
    assert replicas.start("new").role == "standby"
    replicas.workers["old"].stop()
    replicas.send()
    replicas.assert_order_is_kept()
    assert replicas.runs[-1][0] == "new"


def test_standby_waits_while_a_frozen_replica_has_a_consumer_and_takes_over_when_that_is_gone(replicas, monkeypatch):
    active, standby = replicas.start("active"), replicas.start("standby")
    replicas.may_run.clear()
    replicas.send()
    wait_until(lambda: replicas.runs)
    freeze_election(monkeypatch, active)
    wait_until(lambda: standby._replica.client.watch.silence > 5)
    assert standby.role == "standby"

    monkeypatch.setattr(Replica, "release", lambda *_, **__: None)  # a killed replica leaves its lease behind
    replicas.workers["active"].request_stop()
    replicas.may_run.set()
    wait_until(lambda: standby.role == "active", timeout=15)  # without the count, that would take 30 s
    replicas.assert_order_is_kept()


def test_broken_connections_keep_the_order(replicas, manager):
    replicas.start("active"), replicas.start("standby")
    replicas.send(200)
    wait_until(lambda: len(replicas.runs) > 20)
    manager.breakConnections()
    replicas.assert_order_is_kept()


def test_history_outage_keeps_the_order(replicas):
    _, standby = replicas.start("active"), replicas.start("standby")
    replicas.send(200)
    wait_until(lambda: len(replicas.runs) > 20)
    replicas.history.is_down = True
    wait_until(lambda: (outage := standby.standstills["history"]) and outage.seconds > 4)
    replicas.history.is_down = False
    replicas.assert_order_is_kept()
    assert {name for name, _ in replicas.runs} == {"active"}


def test_each_queue_manager_behind_one_url_has_its_own_active_replica(replicas, manager):
    first = replicas.start("first")
    replicas.manager_name = "QM2"
    second = replicas.start("second")
    assert (first.role, second.role) == ("active", "active")
    assert "QM2" in replicas.inquired_managers

    manager.breakConnections()  # both now reach QM2
    wait_until(lambda: {first.role, second.role} == {"active", "standby"})
    replicas.send()
    replicas.assert_order_is_kept()


def test_name_of_the_queue_manager_is_a_property_of_the_connection(manager):
    name = jpype.JClass("com.ibm.msg.client.wmq.common.CommonConstants").WMQ_RESOLVED_QUEUE_MANAGER
    assert ibm_mq._connected_manager(SimpleNamespace(getStringProperty={name: "QM2   "}.get)) == "QM2"
    assert hasattr(jpype.JClass("com.ibm.mq.jms.MQConnection"), "getStringProperty")
