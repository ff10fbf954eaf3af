"""`Connection.send`, `Connection.request` and `Delivery.reply`, from threads and tasks."""

import asyncio
import gzip
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

import jmsclient
from jmsclient import Delivery, Retry, Worker, aio, connect
from tests.support.brokers.proxy import Proxy

pytestmark = pytest.mark.timeout(300)  # the first test that uses a broker may have to download it


@pytest.fixture(params=["embedded", pytest.param("artemis_url", marks=pytest.mark.real)])
def url(request):
    return f"embedded:{uuid4().hex}" if request.param == "embedded" else request.getfixturevalue(request.param)


@pytest.fixture
def queue():
    return f"requests-{uuid4().hex}"


def in_threads(url, call, values):
    with connect(url) as connection, ThreadPoolExecutor(40) as pool:
        return list(pool.map(lambda value: call(connection, value), values))


def in_tasks(url, call, values):
    async def run():
        async with aio.connect(url) as connection:
            return await asyncio.gather(*(call(connection, value) for value in values))

    return asyncio.run(run())


from_threads_and_tasks = pytest.mark.parametrize("concurrently", [in_threads, in_tasks])
TEXTS = [str(number) for number in range(200)]


@from_threads_and_tasks
def test_concurrent_sends_all_arrive(url, queue, concurrently):
    def send(connection, text):
        return connection.send(queue, gzip.compress(text.encode()), content_type="text/csv", content_encoding="gzip")

    ids = concurrently(url, send, TEXTS)
    with connect(url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        received = [consumer.receive(30) for _ in TEXTS]
    assert sorted(message.message_id for message in received) == sorted(set(ids))
    assert {(message.content_type, message.content_encoding) for message in received} == {("text/csv", "gzip")}


@from_threads_and_tasks
def test_send_reaches_many_destinations_through_one_session(jms, concurrently, monkeypatch):
    monkeypatch.setattr("jmsclient.jms.core.connection_core.MAX_SESSIONS", 1)
    concurrently(jms.url, lambda connection, text: connection.send(text, text), TEXTS[:70])
    assert [jms.receive(text).body for text in TEXTS[:70]] == TEXTS[:70]


@from_threads_and_tasks
@pytest.mark.parametrize("by_message_id", [False, True])
def test_each_request_gets_its_own_reply(url, queue, concurrently, by_message_id):
    worker = Worker(url)

    @worker.trigger(queue, concurrency=4, retry=Retry(1, first=0))
    def echo(text: str, delivery: Delivery):
        if text == "7" and delivery.attempt == 1:
            delivery.reply("from the failed attempt")
            raise jmsclient.TransientError("busy")
        delivery.reply("stray", correlation_id="unknown")
        delivery.reply(text, correlation_id=delivery.message.message_id if by_message_id else None)

    with worker:
        replies = concurrently(url, lambda connection, text: connection.request(queue, text), TEXTS[:60])
    assert [reply.body for reply in replies] == TEXTS[:60]


@from_threads_and_tasks
@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"timeout": 0.05}, jmsclient.RequestTimeoutError, "no reply from q within 0.05 s"),
        ({"timeout": -1}, jmsclient.ConfigurationError, "timeout=-1"),
        ({"reply_to": "mine"}, jmsclient.ConfigurationError, "sets reply_to itself"),
        ({"priority": 10}, jmsclient.ConfigurationError, "priority=10"),
    ],
)
def test_request_raises_on_timeout_or_invalid_arguments(jms, concurrently, arguments, error, text):
    with pytest.raises(error, match=text):
        concurrently(jms.url, lambda connection, body: connection.request("q", body, **arguments), ["a"])


def test_close_ends_a_waiting_request(url, queue):
    with ThreadPoolExecutor() as pool, connect(url) as connection:
        waiting = pool.submit(connection.request, queue, "a", timeout=200)
        assert connection.create_session().create_consumer(queue).receive(30)
        connection.close()
        assert isinstance(waiting.exception(30), jmsclient.JmsClientError)
    with pytest.raises(jmsclient.IllegalStateError, match="closed"):
        connection.send(queue, "b")


@pytest.mark.real
def test_reconnect_fails_the_waiting_request_and_the_next_one_works(artemis_url, queue):
    with Proxy(artemis_url) as proxy, ThreadPoolExecutor() as pool, connect(proxy.url) as client, connect(artemis_url) as server:
        requests = server.create_session().create_consumer(queue)
        waiting = pool.submit(client.request, queue, "a", timeout=200)
        assert requests.receive(30).body == "a"
        proxy.cut()
        assert isinstance(waiting.exception(30), jmsclient.ConnectionLostError | jmsclient.SendError)
        waiting = pool.submit(client.request, queue, "b")
        request = requests.receive(30)
        server.send(request.reply_to, "B", correlation_id=request.correlation_id)
        assert waiting.result().body == "B"


KILLED_SENDER = """
import os, sys, jmsclient
from concurrent.futures import ThreadPoolExecutor
connection = jmsclient.connect(sys.argv[1])
list(ThreadPoolExecutor(8).map(lambda number: connection.send(sys.argv[2], str(number)), range(40)))
os._exit(9)
"""


@pytest.mark.slow
def test_completed_sends_survive_a_sender_crash(url, queue, tmp_path):
    if url.startswith("embedded:"):
        url += f"?store={tmp_path / 'store.db'}"
    assert subprocess.run([sys.executable, "-c", KILLED_SENDER, url, queue], timeout=60, check=False).returncode == 9
    with connect(url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        assert sorted(int(consumer.receive(30).body) for _ in range(40)) == list(range(40))


@pytest.mark.slow
def test_after_a_crash_each_request_is_either_answered_in_order_or_in_doubt(jms):
    worker = Worker(history="sqlite:replaced-by-the-fixture.db")

    @worker.trigger("requests", concurrency=2, order_by="customer")
    def echo(text: str, delivery: Delivery):
        delivery.reply(text)

    def check(scenario):
        replies = [message.body for message in scenario.sent("replies")]
        assert replies == sorted(set(replies))
        assert {*replies, *(message.body for message in scenario.in_doubt)} == {"a", "b"}

    requests = [("requests", jmsclient.Message(text, reply_to="replies", properties={"customer": 1})) for text in "ab"]
    assert jms.crash_everywhere(worker, requests, check=check) > 3


@pytest.mark.slow
def test_program_exits_without_closing_its_connection():
    program = "import jmsclient; connection = jmsclient.connect('embedded:'); connection.request('q', 'a', timeout=0.1)"
    assert b"no reply" in subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=30, check=False).stderr


def test_reply_correlates_by_message_id():
    delivery = Delivery.of("a", reply_to="replies")
    delivery.reply("b", content_type="text/csv")
    (reply,) = delivery.sent
    assert (reply.message.correlation_id, reply.message.content_type) == (delivery.message.message_id, "text/csv")


@pytest.mark.parametrize("reply_to", [None, "queue:///a,b"])
def test_reply_without_a_usable_reply_to_is_dropped_and_fails_nothing(jms, caplog, reply_to):
    worker = Worker()

    @worker.trigger("payments")
    async def authorise(payment: str, delivery: Delivery) -> None:
        delivery.message.reply_to = reply_to
        await delivery.reply("approved")
        delivery.send("receipts", payment)

    jms.run(worker)
    jms.send("payments", "17")
    assert ([message.body for message in jms.sent("receipts")], list(jms.dead_letters)) == (["17"], [])
    assert [record.event for record in caplog.records if record.levelname == "WARNING"] == ["reply_dropped"]
