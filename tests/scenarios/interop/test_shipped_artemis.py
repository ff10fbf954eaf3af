"""proton and stomp.py programs call a worker on Artemis with its shipped settings, where their own addresses are topics."""

import secrets
from contextlib import closing, suppress
from uuid import uuid4

import pytest

from jmsclient import Delivery, InvalidDestinationError, Message, Queue, Topic, Worker, connect
from tests.support.brokers.other_clients import StompProgram, run_proton
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]
CALLER = """
requests = connection.create_sender({queue!r})
for number, address in enumerate({addresses!r}):
    replies = connection.create_receiver(address, dynamic=address is None, name=f"replies{{number}}")
    requests.send(Message(id=f"request{{number}}", body="tea", reply_to=replies.remote_source.address))
    print(replies.receive().body)
"""


@pytest.fixture
def name():
    return f"n{secrets.token_hex(4)}"


@pytest.fixture(params=[{}, {"outbox": True}, {"transacted": True}], ids=["plain", "outbox", "transacted"])
def service(request, shipped_artemis, name, tmp_path):
    worker = Worker(shipped_artemis.url, history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.trigger(name, **request.param)
    def quote(message: Message, delivery: Delivery):
        delivery.reply(f"quote from {message.destination and message.destination.name}")

    with worker:
        yield


@pytest.mark.usefixtures("service")
def test_proton_caller_gets_its_reply_on_any_address(shipped_artemis, name):
    addresses = [f"{name}.replies", str(uuid4()), None]
    assert run_proton(shipped_artemis, CALLER.format(queue=name, addresses=addresses)) == ["quote from None"] * 3


@pytest.mark.usefixtures("service")
def test_stomp_caller_gets_its_reply_on_a_named_address(shipped_artemis, name):
    with closing(StompProgram(shipped_artemis)) as caller:
        caller.subscribe(f"/queue/{name}.replies")
        caller.send(name, {}, reply_to=f"/queue/{name}.replies", uuid="17")
        assert caller.receive() == f"quote from {name}"


@pytest.mark.usefixtures("service")
@pytest.mark.parametrize("is_uuid", [False, True])
def test_reply_to_a_missing_queue_is_stored(shipped_artemis, name, is_uuid):
    missing = str(uuid4()) if is_uuid else f"{name}.missing"
    with connect(shipped_artemis.url) as connection, connection.create_session() as session:
        connection.send(name, "tea", reply_to=missing)
        wait_until(lambda: depth(connection, missing))  # a consumer would create the queue
        assert session.create_consumer(missing).receive(TIMEOUT).text == f"quote from {name}"


@pytest.mark.usefixtures("service")
@pytest.mark.parametrize(("kind", "other_kind"), [(Queue, Topic), (Topic, Queue)])
def test_other_kind_with_the_name_of_the_reply_address_gets_no_copy(shipped_artemis, name, kind, other_kind):
    address = f"{name}.both"
    with connect(shipped_artemis.url) as connection, connection.create_session() as session:
        session.create_consumer(address).close()
        connection.send(Topic(address), "this adds a topic to the address")
        replies, bystander = session.create_consumer(kind(address)), session.create_consumer(other_kind(address))
        connection.send(name, "tea", reply_to=kind(address))
        assert replies.receive(TIMEOUT).text == f"quote from {name}"
        connection.send(other_kind(address), "news")
        assert bystander.receive(TIMEOUT).text == "news"


@pytest.mark.parametrize("outbox", [False, True])
def test_caller_of_a_topic_gets_its_reply_on_a_queue_or_a_topic(shipped_artemis, name, tmp_path, outbox):
    worker = Worker(shipped_artemis.url, history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.trigger(Topic(name), subscription=None, outbox=outbox)
    def quote(article: str, delivery: Delivery):
        delivery.reply("450")

    queues = [f"{name}.queue", str(uuid4())]
    with worker, connect(shipped_artemis.url) as connection:
        for queue in queues:
            connection.create_session().create_consumer(queue).close()
        assert run_proton(shipped_artemis, CALLER.format(queue=name, addresses=[*queues, f"{name}.topic", None])) == ["450"] * 4


def depth(connection, queue):
    with suppress(InvalidDestinationError):
        return connection.administration.statistics(queue).messages_current
    return 0
