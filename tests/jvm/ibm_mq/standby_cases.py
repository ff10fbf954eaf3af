"""What the inquiries cost if the first host is dead. Their connections are imitated, and a manual clock counts the timeouts."""

from types import SimpleNamespace

import jpype
import pytest

from jmsclient import Worker
from jmsclient.testing import ManualClock
from jmsclient_jvm.profiles import ibm_mq_inquiry
from jmsclient_jvm.profiles.ibm_mq import IbmMqProfile, connection_factory
from jmsclient_jvm.profiles.ibm_mq_inquiry import FAILED_SEARCH_TTL, Inquirer, backout_threshold
from tests.jvm.ibm_mq.fixtures import URL
from tests.support.waiting import wait_until


def failure(reason):
    return jpype.JClass("com.ibm.mq.MQException")(2, reason, "test")


class Hosts:
    """Answers for the hosts `first` and `standby`. With a channel table, IBM's client tries both within one call."""

    def __init__(self):
        self.clock = ManualClock()
        self.endpoint = SimpleNamespace(username="app", password=None, clock=self.clock)
        self.is_first_dead, self.refuses_login, self.next_failure = True, False, None
        self.timeouts = self.connections = self.open_connections = self.open_queues = 0

    def connect(self, _name, properties, table=None):
        if self.is_first_dead and properties.get("hostname") != "standby":
            self.timeouts += 1
            self.clock.advance(10)
            if table is None:
                raise failure(2538)
        if self.refuses_login:
            raise failure(2035)
        self.connections += 1
        self.open_connections += 1
        return SimpleNamespace(accessQueue=self.open_queue, disconnect=self.disconnect)

    def disconnect(self):
        self.open_connections -= 1
        self.open_queues = 0

    def open_queue(self, *_):
        self.open_queues += 1
        return SimpleNamespace(inquire=self.inquire, close=self.close_queue)

    def close_queue(self):
        self.open_queues -= 1

    def inquire(self, _selectors, values, _characters):
        reason, self.next_failure = self.next_failure, None
        if reason:
            raise failure(reason)
        values[0] = 7


@pytest.fixture
def hosts(manager, monkeypatch):
    hosts = Hosts()
    monkeypatch.setattr(ibm_mq_inquiry, "_connect", hosts.connect)
    return hosts


@pytest.fixture(params=["list", "table"])
def inquire(hosts, request, tmp_path):
    factory, inquirer = connection_factory(), Inquirer()
    if request.param == "list":
        factory.setConnectionNameList("first,standby")
    else:
        factory.setCCDTURL(jpype.java.net.URL((tmp_path / "ccdt.json").as_uri()))
    yield lambda: backout_threshold(factory, "Q", hosts.endpoint, inquirer)
    inquirer.close()
    wait_until(lambda: hosts.open_connections == 0)


def test_dead_host_costs_one_timeout(hosts, inquire):
    assert [inquire() for _ in range(10)] == [7] * 10
    assert (hosts.timeouts, hosts.open_connections, hosts.open_queues) == (1, 1, 0)


def test_no_connection_is_kept_without_a_dead_host(hosts, inquire):
    hosts.is_first_dead = False
    assert [inquire(), inquire()] == [7, 7]
    assert (hosts.connections, hosts.open_connections) == (2, 0)


def test_counts_of_consumers_share_one_connection_until_it_is_lost(hosts):
    hosts.is_first_dead = False
    profile, queue = IbmMqProfile(), jpype.JClass("com.ibm.mq.jms.MQQueue")("Q")
    profile.configure(connection_factory())
    profile.connected(SimpleNamespace(getClass=queue.getClass, getStringProperty=lambda _: "QM1"))

    def count():
        return profile.source_status(None, queue, None, None, hosts.endpoint).consumers

    assert ([count(), count(), count()], hosts.connections, hosts.open_queues) == ([7, 7, 7], 1, 0)
    hosts.next_failure = 2009
    assert ([count(), count()], hosts.connections, hosts.open_connections) == ([7, 7], 2, 1)
    profile.disconnected()
    wait_until(lambda: hosts.open_connections == 0)


def test_refused_login_costs_one_timeout_and_is_tried_again_later(hosts, inquire):
    hosts.refuses_login = True
    assert ([inquire() for _ in range(10)], hosts.timeouts) == ([None] * 10, 1)
    hosts.refuses_login = False
    hosts.clock.advance(FAILED_SEARCH_TTL)
    assert inquire() == 7


@pytest.mark.parametrize(("reason", "answer", "connections"), [(2068, None, 1), (2009, 7, 2)], ids=["alias queue", "lost"])
def test_only_a_lost_connection_is_replaced(hosts, inquire, reason, answer, connections):
    inquire()
    hosts.next_failure = reason
    assert [inquire(), inquire()] == [answer, 7]
    assert (hosts.connections, hosts.open_connections, hosts.open_queues) == (connections, 1, 0)


def test_ten_triggers_share_one_search_until_the_worker_stops(hosts, monkeypatch, caplog):
    monkeypatch.setattr(ibm_mq_inquiry, "SLOW_SEARCH", 0)  # the worker has the real clock
    monkeypatch.setattr(IbmMqProfile, "connected", lambda profile, _: setattr(profile, "_is_direct", True))
    worker = Worker(URL.replace("unused.invalid", "first,standby"))
    for number in range(10):
        worker.trigger(f"Q{number}")(lambda: None)
    with worker:
        wait_until(lambda: caplog.text.count("after 7 deliveries") == 10)
    assert hosts.timeouts == 1
    wait_until(lambda: hosts.open_connections == 0)
