"""The WebLogic profile against `WebLogicStandIn.java`. No code of Oracle's runs, and no socket is opened."""

from collections import Counter

import jpype
import pytest

from jmsclient import ConfigurationError, InvalidDestinationError, Worker, connect, events
from jmsclient.destination import Queue
from jmsclient.message.copies import ORIGINAL_ID
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.trigger.state.work_item import history_id
from tests.support.waiting import wait_until

URL = "t3://app:s3cret@unused.invalid?jndi.java.naming.factory.initial=WebLogicStandIn&sessions=8"


def helper():
    return jpype.JClass("weblogic.jms.extensions.JMSDestinationAvailabilityHelper")


@pytest.fixture(scope="module")
def connection():
    with connect(URL) as connection:
        yield connection
    stand_in = jpype.JClass("WebLogicStandIn")
    assert (stand_in.reconnectPolicy, stand_in.anonymousCalls) == ("none", 0)
    assert not helper().registrations


@pytest.fixture
def session(connection):
    with connection.create_session() as session:
        yield session


def test_unit_of_order_and_time_to_deliver_apply_to_one_message(session):
    producer, consumer = session.create_producer("jms/Units"), session.create_consumer("jms/Units")
    producer.send("first", properties={"JMS_BEA_UnitOfOrder": "customer-7"}, delivery_delay=60)
    producer.send("second")
    (unit, delay), second = [consumer.receive(30).properties["sentWith"].split() for _ in range(2)]
    assert (unit, second) == ("customer-7", ["default", "-1"])
    assert 30_000 < int(delay) <= 60_000


def test_reply_needs_no_jndi_name(session):
    session.create_producer("jms/Requests").send("question", reply_to="jms/Replies")
    session.create_producer(session.create_consumer("jms/Requests").receive(30).reply_to).send("answer")
    assert session.create_consumer("jms/Replies").receive(30).body == "answer"


def test_unknown_jndi_name_is_rejected(session):
    with pytest.raises(InvalidDestinationError, match="JNDI name"):
        session.create_consumer("Orders")


def test_wrong_password_is_neither_retried_nor_shown():
    with pytest.raises(ConfigurationError) as raised:
        connect(URL.replace("s3cret", "hunter2"))
    assert "hunter2" not in str(raised.value)


def test_dead_letters_keep_their_identity_and_may_outnumber_the_sessions(connection, session):
    session.create_producer("jms/Orders").send_many(map(str, range(20)))
    identities = {message.body: history_id(message.content) for message in session.create_browser("jms/Orders")}
    worker = Worker(URL, history="memory:")

    @worker.trigger("jms/Orders", concurrency=4, error_destination="jms/Failed")
    def book(order: str):
        raise ValueError(order)

    with worker:
        wait_until(lambda: len(list(session.create_browser("jms/Failed"))) == 20)
    with DeadLetterQueue(connection, Queue("jms/Failed")) as letters:
        letters.drop(letters.find(lambda message: message.body == "0", None))
        letters.requeue(letters.find(lambda message: message.body != "1", None), Queue("jms/Orders"))
    remaining, requeued = session.create_consumer("jms/Failed").receive(30), list(session.create_browser("jms/Orders"))
    assert (remaining.body, remaining.delivery_count, len(requeued)) == ("1", 1, 18)
    assert all(history_id(message.content) == identities[message.body] for message in (remaining, *requeued))
    session.create_producer("jms/Forwarded").send(remaining)
    assert ORIGINAL_ID not in session.create_consumer("jms/Forwarded").receive(30).properties


def fill(session, name, servers, count):
    """Start members of the distributed queue `jms/NAME`, and give each `count` messages that name its server."""
    for server in servers:
        session.create_producer(f"Module!{server}@{name}").send_many([server] * count)
        helper().startMember(f"jms/{name}", server)


@pytest.mark.parametrize("options", [{"concurrency": 1}, {"concurrency": 4}, {"transacted": True}], ids=str)
def test_trigger_serves_every_member_of_a_distributed_queue(session, options):
    name = "Spread" + "".join(map(str, options.values()))
    worker, done = Worker(URL), []
    fill(session, name, "ab", 5)

    @worker.trigger(f"jms/{name}", error_destination="jms/Unused", **options)
    def book(server: str):
        done.append(server)

    with worker:
        wait_until(lambda: len(done) == 10)
        helper().stopMember(f"jms/{name}", "a")
        fill(session, name, "c", 5)
        wait_until(lambda: len(done) == 15)
    assert Counter(done) == {"a": 5, "b": 5, "c": 5}


def test_busy_member_does_not_starve_other_queue_members(session):
    fill(session, "Fair", "ab", 20)
    assert Counter(message.body for message in session.create_browser("jms/Fair")) == {"a": 20, "b": 20}
    consumer = session.create_consumer("jms/Fair")
    assert {consumer.receive(30).body for _ in range(15)} == {"a", "b"}


def test_failing_member_is_reported_once_and_consumed_after_recovery(session, request):
    stand_in, emitted = jpype.JClass("WebLogicStandIn"), []
    fill(session, "Partly", "ab", 3)
    stand_in.unreachable = "a@Partly"
    request.addfinalizer(events.subscribe(emitted.append))
    consumer = session.create_consumer("jms/Partly")
    assert [consumer.receive(30).body for _ in range(3)] == ["b"] * 3
    stand_in.unreachable = "none"
    assert [consumer.receive(30).body for _ in range(3)] == ["a"] * 3
    assert [event.fields["member"] for event in emitted if event.name == "queue_member_failed"] == ["a@jms/Partly"]


def test_consumer_rotates_between_unlisted_queue_members(session):
    for member in "012":
        session.create_producer(f"Module!{member}@Balanced").send(member)
    consumer = session.create_consumer("Module!Balanced")
    assert sorted(consumer.receive(30).body for _ in range(3)) == ["0", "1", "2"]
