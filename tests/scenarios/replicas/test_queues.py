"""An election neither purges a queue nor leaves messages behind, whatever the broker lets a replica find out."""

import json
import secrets
import threading
from contextlib import ExitStack, contextmanager

import pytest

from jmsclient import Worker, connect
from jmsclient.trigger.election import election
from tests.jvm.deployment import Deployment
from tests.support.amqp.rabbitmq import channel_to
from tests.support.brokers.artemis import UNBROWSABLE, VISITOR
from tests.support.brokers.fixtures import started
from tests.support.brokers.jms_providers import ArtemisCore, QpidJms
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.rule("TR-71"),
    pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated"),
]

ADDRESS_SETTINGS = """<address-setting match="purging.#"><default-purge-on-no-consumers>true</default-purge-on-no-consumers>
 <default-address-routing-type>ANYCAST</default-address-routing-type></address-setting>
 <address-setting match="rebalancing.#"><default-group-rebalance>true</default-group-rebalance></address-setting>
 <address-setting match="pausing.#"><default-group-rebalance>true</default-group-rebalance>
 <default-group-rebalance-pause-dispatch>true</default-group-rebalance-pause-dispatch></address-setting>
 <address-setting match="tidy.#"><auto-delete-queues>true</auto-delete-queues></address-setting>
 <address-setting match="ungrouped.#"><default-group-buckets>0</default-group-buckets></address-setting>"""
ROLES_WITH_GROUPS = {
    "": [None, None],
    "pausing.": [None, None],
    "rebalancing.": ["active", "standby"],
    "ungrouped.": ["active", "standby"],
}
"""The roles of two replicas that order by group, by the prefix of their Artemis queue."""


class Purging:
    """Makes an Artemis's queues under `purging.` lose their messages when their last consumer closes, and sets groups."""

    def prepare(self):
        super().prepare()
        self.edit_settings({"</address-settings>": f"{ADDRESS_SETTINGS}</address-settings>"})


class PurgingArtemis(Purging, ArtemisCore):
    pass


class PurgingQpidJms(Purging, QpidJms):
    pass


@pytest.fixture(scope="module")
def purging_artemis(tmp_path_factory):
    yield from started(PurgingArtemis, tmp_path_factory)


class Replicas(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.runs = []
        self.may_run = threading.Event()
        self.workers = []
        self._history = f"sqlite:{folder / 'history.db'}"

    def start(self, url, source, **settings):
        worker = Worker(url, history=self._history)

        @worker.trigger(source, concurrency=2, prefetch=2, **{"name": "book", "order_by": "customer", **settings})
        def book(order: str):
            self.runs.append(int(order))
            self.may_run.wait(TIMEOUT)

        self.workers.append(self.enter_context(worker))
        return worker.triggers["book"]

    def assert_stop_loses_nothing(self, url, destination):
        """Stop the first replica while there is a backlog."""
        send(url, destination, range(20))
        wait_until(lambda: self.runs)
        self.workers[0].request_stop()
        self.may_run.set()
        wait_until(lambda: sorted(self.runs) == list(range(20)), message=lambda: self.runs)


@pytest.fixture
def replicas(tmp_path):
    with Replicas(tmp_path) as replicas:
        yield replicas
        replicas.may_run.set()


def send(url, destination, numbers):
    with connect(url) as connection:
        for number in numbers:
            connection.send(destination, str(number), properties={"customer": "Ada"})


def new_name(prefix=""):
    return f"{prefix}orders{secrets.token_hex(6)}"


def as_visitor(broker, url):
    return url.replace(f"//{broker.user}:", f"//{VISITOR}:", 1)


def test_purging_artemis_queue_gets_no_election(purging_artemis, replicas):
    url, queue = purging_artemis.administrator_url, new_name("purging.")
    assert [replicas.start(url, queue).role for _ in range(2)] == [None, None]
    replicas.assert_stop_loses_nothing(url, queue)


@pytest.mark.parametrize("is_automatic", [False, True])
def test_standby_keeps_a_consumer_on_a_queue_with_its_own_auto_delete(purging_artemis, replicas, is_automatic):
    url, queue = purging_artemis.administrator_url, new_name()
    settings = {"auto-created": is_automatic, "auto-delete": True, "auto-delete-message-count": -1}
    with connect(url) as connection:
        definition = {"name": queue, "routing-type": "ANYCAST", "auto-create-address": True, **settings}
        connection.administration._control.call("broker", "createQueue", json.dumps(definition))
        assert [replicas.start(url, queue).role for _ in range(2)] == ["active", "standby"]
        assert connection.administration.statistics(queue).consumers_current == 2
    replicas.assert_stop_loses_nothing(url, queue)


def test_queue_that_its_address_deletes_only_when_empty_keeps_its_count(purging_artemis, replicas):
    url, queue = purging_artemis.administrator_url, new_name("tidy.")
    assert [replicas.start(url, queue).role for _ in range(2)] == ["active", "standby"]
    with connect(url) as connection:
        assert connection.administration._control.read(f"queue.{queue}", "autoDelete", "consumerCount") == [True, 1]


def test_hand_over_does_not_purge_a_queue_that_the_user_may_not_inspect(purging_artemis, replicas):
    url, queue = as_visitor(purging_artemis, purging_artemis.administrator_url), new_name("purging.")
    assert [replicas.start(url, queue).role for _ in range(2)] == ["active", "standby"]
    replicas.assert_stop_loses_nothing(url, queue)
    assert replicas.runs == list(range(20))


@pytest.mark.parametrize("prefix", ROLES_WITH_GROUPS)
def test_artemis_queue_gets_an_election_unless_it_keeps_its_groups(purging_artemis, replicas, prefix):
    url, queue = purging_artemis.administrator_url, new_name(prefix)
    assert [replicas.start(url, queue, order_by=True).role for _ in range(2)] == ROLES_WITH_GROUPS[prefix]


def test_classic_gets_an_election_despite_groups(classic_url, replicas):
    queue = new_name()
    assert [replicas.start(classic_url, queue, order_by=True).role for _ in range(2)] == ["active", "standby"]


def test_user_who_can_neither_count_nor_browse_gets_no_election(artemis, replicas, caplog):
    url, queue = artemis.as_application(artemis.url), artemis.strict_queue(UNBROWSABLE)
    assert [replicas.start(url, queue).role for _ in range(2)] == [None, None]
    assert "neither count the consumers of its queue nor browse it" in caplog.text
    replicas.assert_stop_loses_nothing(url, queue)


@pytest.mark.parametrize("declaration", [{"auto_delete": True}, {"arguments": {"x-expires": 60_000}}], ids=str)
def test_rabbitmq_queue_that_is_deleted_when_unused_gets_no_election(rabbitmq42_url, replicas, declaration):
    with channel_to(rabbitmq42_url) as channel:
        channel.queue_declare(queue := new_name(), durable=True, **declaration)
    assert [replicas.start(rabbitmq42_url, queue).role for _ in range(2)] == [None, None]
    replicas.assert_stop_loses_nothing(rabbitmq42_url, queue)


@pytest.mark.parametrize("broker", ["artemis", "broker_j", "rabbitmq42"])
def test_shared_subscription_is_handed_over_in_order(broker, request, replicas):
    url, topic = request.getfixturevalue(f"{broker}_url"), f"topic:///{new_name()}"
    subscription = new_name()
    if broker == "broker_j":  # it creates no destination on first use
        with connect(url) as connection:
            connection.administration.create_topic(topic.removeprefix("topic:///"))
    assert [replicas.start(url, topic, subscription=subscription).role for _ in range(2)] == ["active", "standby"]
    replicas.assert_stop_loses_nothing(url, topic)
    assert replicas.runs == list(range(20))


@pytest.mark.parametrize("broker", ["broker_j", "classic"])
@pytest.mark.full
def test_queue_is_handed_over_on_other_brokers(broker, request, replicas):
    url, queue = request.getfixturevalue(f"{broker}_url"), new_name()
    if broker == "broker_j":
        with connect(url) as connection:
            connection.administration.create_queue(queue)
    assert [replicas.start(url, queue).role for _ in range(2)] == ["active", "standby"]
    replicas.assert_stop_loses_nothing(url, queue)


@pytest.mark.parametrize("may_count", [True, pytest.param(False, marks=pytest.mark.full)])
def test_one_url_that_leads_to_two_brokers_leaves_no_queue_unconsumed(artemis, purging_artemis, replicas, monkeypatch, may_count):
    monkeypatch.setattr(election, "broker_servers", lambda _: ["balancer:5672"])
    queue = new_name()
    urls = [broker.administrator_url for broker in (artemis, purging_artemis)]
    triggers = [replicas.start(url if may_count else as_visitor(artemis, url), queue) for url in urls]
    wait_until(lambda: any(trigger.role != "active" for trigger in triggers))
    replicas.may_run.set()
    send(urls[0], queue, range(5))
    send(urls[1], queue, range(5, 10))
    wait_until(lambda: sorted(replicas.runs) == list(range(10)), message=lambda: replicas.runs)
    assert {trigger.role for trigger in triggers} == {"active", "shared"}


def test_replica_stands_by_only_for_its_own_broker_whatever_the_url(artemis, purging_artemis, replicas):
    queue, url, second_url = new_name(), artemis.administrator_url, purging_artemis.administrator_url
    with Proxy(url) as proxy, connect(second_url) as other_program, other_program.create_session().create_consumer(queue), replicas:
        urls = [url, url.replace("127.0.0.1", "localhost"), proxy.url, second_url]
        assert [replicas.start(each, queue).role for each in urls] == ["active", "standby", "standby", "active"]


def test_replica_that_stands_by_again_does_not_purge_the_queue_of_a_second_broker(artemis, purging_artemis, replicas, monkeypatch):
    monkeypatch.setattr(election, "broker_servers", lambda _: ["balancer:5672"])
    queue = new_name("purging.")
    near, far = (as_visitor(artemis, broker.administrator_url) for broker in (artemis, purging_artemis))
    holder, lone = replicas.start(near, queue), replicas.start(far, queue)
    send(far, queue, range(20))
    wait_until(lambda: replicas.runs)
    successor = replicas.start(near, queue)
    holder.disable()
    wait_until(lambda: (successor.role, lone.role) == ("active", "standby"))
    replicas.may_run.set()
    wait_until(lambda: sorted(replicas.runs) == list(range(20)), message=lambda: replicas.runs)


JAVA_REPLICAS = """
import threading, time
from jmsclient import TransientError, TriggerOptions, Worker
from tests.support.waiting import wait_until

runs, failing, pace = [], {"first"}, {}

def start(name, queue=QUEUE, order_by="customer"):
    worker = Worker(URL, history="sqlite:history.db")

    @worker.trigger(queue, name="book", order_by=order_by, concurrency=4, on_retry_failure="suspend")
    def book(order: str):
        if name in failing:
            raise TransientError("503")
        time.sleep(pace.get(name, 0))
        runs.append((name, int(order)))

    worker.start()
    return worker, worker.triggers["book"]

def send(numbers, queue=QUEUE, **properties):
    for number in numbers:
        connection.send(queue, str(number), properties={"customer": "Ada", **properties})
"""
JAVA_SCENES = {
    "hand_over_returns_the_messages_that_a_session_holds": """
(_, first), (_, second) = start("first"), start("second")
send(range(10))
wait_until(lambda: len(runs) == 10, message=lambda: runs)
assert runs == [("second", number) for number in range(10)], runs
assert (first.role, first.state) == ("standby", "suspended")
""",
    "repeated_suspensions_do_not_look_like_another_broker": """
(_, first), (_, second) = start("first"), start("second")
second.suspend()  # so that it accepts no offer, but still watches its queue
failing.clear()
for number in range(12):
    first.suspend()
    time.sleep(0.9)
    first.resume()
    send([number])
    time.sleep(0.2)
    assert second.role == "standby"
wait_until(lambda: runs == [("first", number) for number in range(12)], message=lambda: runs)
""",
    "purging_queue_gets_no_election": """
failing.clear()
(old, first), (_, second) = (start(name, "purging." + QUEUE) for name in ("first", "second"))
assert (first.role, second.role) == (None, None)
send(range(20), "purging." + QUEUE)
old.stop()
wait_until(lambda: len(runs) == 20, message=lambda: runs)
""",
    "queue_gets_an_election_unless_it_keeps_its_groups": f"""
for prefix, roles in {ROLES_WITH_GROUPS}.items():
    started = [start(name, prefix + QUEUE, order_by=True) for name in ("first", "second")]
    assert [trigger.role for _, trigger in started] == roles, prefix
    for worker, _ in started:
        worker.stop()
""",
    "groups_let_all_replicas_consume": """
failing.clear()
(_, first), (_, second) = start("first"), start("second")
send(range(10), JMSXGroupID="Ada")
wait_until(lambda: second.role == "shared")
wait_until(lambda: send([len(runs)], JMSXGroupID=str(time.time())) or any(name == "second" for name, _ in runs))
""",
}


@pytest.mark.parametrize("scene", JAVA_SCENES)
def test_java_client(purging_artemis, tmp_path, scene):
    with Deployment(purging_artemis.url, tmp_path) as deployment:
        deployment.script(JAVA_REPLICAS + JAVA_SCENES[scene])


HAND_OVER_OF_A_PURGING_QUEUE = """
failing.clear()
(old, first), (_, second) = (start(name, "purging." + QUEUE) for name in ("first", "second"))
pace["first"] = 3  # so that it leaves a backlog, however slow the sends are
assert (first.role, second.role) == ("active", "standby")
time.sleep(5)  # longer than an idle consumer would last if the trigger did not keep it
send(range(20), "purging." + QUEUE)
old.stop()
wait_until(lambda: len(runs) == 20, message=lambda: runs)
assert [number for _, number in runs] == list(range(20)) and runs[-1][0] == "second", runs
"""


@pytest.mark.full
def test_hand_over_does_not_purge_a_queue_that_qpid_jms_cannot_inspect(tmp_path_factory, tmp_path):
    with contextmanager(started)(PurgingQpidJms, tmp_path_factory) as broker, Deployment(broker.url, tmp_path) as deployment:
        deployment.script(JAVA_REPLICAS + HAND_OVER_OF_A_PURGING_QUEUE)
