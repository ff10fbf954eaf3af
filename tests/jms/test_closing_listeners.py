"""A closing connection or session stops all its listeners at once."""

import threading
from uuid import uuid4

import pytest

from jmsclient import Queue, connect
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("RA-18")


@pytest.fixture
def url():
    return f"embedded:{uuid4().hex}"


@pytest.fixture
def observer(url):
    with connect(url) as connection:
        yield connection


@pytest.fixture
def connection(url, observer):
    with connect(url) as connection:
        yield connection


@pytest.mark.parametrize("closes", ["connection", "session"])
def test_no_call_starts_for_a_kept_message_while_another_listener_delays_the_close(connection, observer, closes):
    calls, release = [], threading.Event()
    connection.stop()
    first = connection.create_session()
    second = first if closes == "session" else connection.create_session()
    slow = first.create_consumer("slow", listener=lambda message: (calls.append("slow"), release.wait(TIMEOUT)))
    observer.send("slow", "x")
    other = second.create_consumer("other", listener=lambda message: calls.append("other"))
    connection.start()
    wait_until(lambda: calls)
    (closing := threading.Thread(target=(first if closes == "session" else connection).close)).start()
    wait_until(lambda: slow._core.feed.closing and other._core.feed.closing)
    observer.send("other", "x")
    release.set()
    closing.join()
    assert calls == ["slow"]
    assert observer.create_session().create_consumer("other").receive(TIMEOUT).delivery_count == 1


def test_taken_messages_of_all_sessions_are_delivered_at_the_same_time(connection, observer):
    calls, closing_began, last_call = [], threading.Event(), threading.Barrier(2)

    def listen(message):
        closing_began.wait(TIMEOUT)
        if message.text == "last":
            last_call.wait(TIMEOUT)
        calls.append(message.text)

    queues = [Queue(name, read_ahead_allowed="yes") for name in "ab"]
    consumers = [connection.create_session().create_consumer(queue, listener=listen) for queue in queues]
    for name in "ab":
        for body in ("first", "second", "last"):
            observer.send(name, body, persistent=False)
    wait_until(lambda: all(consumer._core.intake.buffered == 2 for consumer in consumers))
    (closing := threading.Thread(target=connection.close)).start()
    wait_until(lambda: consumers[1]._core.feed.closing)
    closing_began.set()
    closing.join()
    assert sorted(calls) == sorted(["first", "second", "last"] * 2)


def test_running_listener_still_gets_the_reply_to_its_request(connection, observer):
    replies = []
    prices = observer.create_session().create_consumer("prices")
    consumer = connection.create_session().create_consumer(
        "orders", listener=lambda _: replies.append(connection.request("prices", "tea", timeout=TIMEOUT).text)
    )
    observer.send("orders", "x")
    request = prices.receive(TIMEOUT)
    (closing := threading.Thread(target=connection.close)).start()
    wait_until(lambda: consumer._core.feed.closing)
    observer.send(request.reply_to, "17", correlation_id=request.correlation_id)
    closing.join()
    assert replies == ["17"]
