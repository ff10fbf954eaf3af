"""Tests that a poll does not take an empty drain for an empty queue while Artemis is still finishing an earlier drain."""

import asyncio
from contextlib import suppress

import pytest

import jmsclient
from jmsclient import Queue, aio
from jmsclient.operations.dead_letter_queue import PREFETCH, DeadLetterQueue
from jmsclient.operations.paged_queues import PagedQueue
from jmsclient_amqp.links.drain import DOUBTED_DRAINS
from jmsclient_amqp.primitives import described, text
from tests.support.amqp.peer import FLOW, flow, record_credit
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("IF-18")


class Backlog:
    """Delivers messages only to a drain. After messages have used up a drain's credit, it ends the next `misses` drains at once."""

    def __init__(self, peer, count, misses=DOUBTED_DRAINS):
        self.texts = [str(number) for number in range(count)]
        self.drains = 0
        self.granted = 0
        """The sum of all credit that the client has granted."""
        self.waiting = list(self.texts)
        self._misses = misses
        self._misses_left = 0
        peer.on[FLOW] = self._on_flow

    def _on_flow(self, conversation, frame):
        if (link := record_credit(conversation, frame)) is None:
            return
        self.granted = max(self.granted, link.limit)
        if frame[8] and link.credit > 0:
            self.drains += 1
            self._drain(conversation, frame, link)

    def _drain(self, conversation, frame, link):
        if self._misses_left:
            self._misses_left -= 1
        else:
            while link.credit and self.waiting:
                conversation.transfer(link, described(0x77, text(self.waiting.pop(0))))
        if link.credit:
            flow(conversation, frame)
        else:
            self._misses_left = self._misses


@pytest.fixture
def connection(peer):
    with jmsclient.connect(peer.url) as connection:
        yield connection


@pytest.mark.parametrize(("prefetch", "timeout"), [(0, 0), (2, 0), (0, 0.001)])
def test_polls_take_the_whole_backlog(peer, connection, prefetch, timeout):
    backlog = Backlog(peer, 5)
    consumer = connection.create_session().create_consumer("q", prefetch=prefetch)
    assert [message.text for message in iter(lambda: consumer.receive(timeout), None)] == backlog.texts


@pytest.mark.parametrize("tasks", [1, 5])
def test_asyncio_polls_take_the_whole_backlog(peer, tasks):
    backlog = Backlog(peer, 5)

    async def poll():
        async with aio.connect(peer.url) as connection:
            consumer = await (await connection.create_session()).create_consumer("q", prefetch=0)
            messages = []
            for _ in range(5 // tasks):
                messages += await asyncio.gather(*(consumer.receive_no_wait() for _ in range(tasks)))
            assert await consumer.receive_no_wait() is None
            return sorted(message.text for message in messages if message)

    assert asyncio.run(poll()) == backlog.texts


def test_search_of_dead_letters_sees_the_whole_queue(peer, connection, monkeypatch):
    monkeypatch.setattr(PagedQueue, "_statistics", lambda _: None)  # the peer answers no management request
    backlog = Backlog(peer, PREFETCH + 1)
    with DeadLetterQueue(connection, Queue("q")) as letters:
        assert [message.text for message in letters.find(lambda _: True, None)] == backlog.texts


def test_browser_waits_before_it_repeats_a_doubted_drain(peer, connect):
    Backlog(peer, 2, misses=1)
    client = connect(peer.url)
    receiver, sink = client.receive(kind="browse")
    for _ in range(2):
        receiver.request(1)
        receiver.drain(client.deadline())
    assert sink.bodies == ["0", "1"]
    *_, credit, drain = peer.last.frames_of(FLOW)
    assert (bool(credit[8]), bool(drain[8])) == (False, True)


@pytest.mark.parametrize(
    ("product", "count", "prefetch", "repeats"),
    [
        ("apache-activemq-artemis", 5, 0, DOUBTED_DRAINS),
        ("apache-activemq-artemis", 0, 0, 0),
        ("apache-activemq-artemis", 1, 10, 0),  # the broker has answered the drain that brought the message
        ("Apache Qpid Broker-J", 5, 0, 0),
    ],
)
def test_only_the_first_empty_poll_after_a_used_up_drain_on_artemis_takes_more_round_trips(peer, product, count, prefetch, repeats):
    peer.product = product
    backlog = Backlog(peer, count, misses=0)
    with jmsclient.connect(peer.url) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=prefetch)
        polls = [consumer.receive_no_wait() for _ in range(count + 3)]
        assert (polls.count(None), backlog.drains) == (3, len(polls) + repeats)


@pytest.mark.parametrize("end", ["stop", "quiesce", "close"])
def test_consumer_that_ends_grants_no_new_credit(peer, connection, end):
    backlog = Backlog(peer, 5)
    consumer = connection.create_session().create_consumer("q", prefetch=1)
    assert consumer.receive_no_wait().text == "0"
    wait_until(lambda: backlog.granted == 2)  # the prefetch was requested again
    getattr(connection if end == "stop" else consumer, end)()
    if end != "close":
        assert consumer.receive_no_wait() is None
    connection.close()
    assert (backlog.granted, len(backlog.waiting)) == (2, 4)


def test_stopped_consumer_has_no_doubts_left(peer, connection):
    Backlog(peer, 5)
    consumer = connection.create_session().create_consumer("q", prefetch=0)
    assert consumer.receive_no_wait().text == "0"
    consumer.quiesce()
    assert consumer._core.intake.doubt_empty_drain() is None


def test_browser_that_closes_during_an_empty_drain_grants_no_new_credit(peer, connect):
    drains = []
    peer.on[FLOW] = lambda conversation, frame: drains.append(frame) if frame[8] else record_credit(conversation, frame)
    client = connect(peer.url)
    receiver, _ = client.receive(kind="browse")
    receiver.request(1)
    with pytest.raises(jmsclient.RequestTimeoutError):
        receiver.drain(client.deadline(0))
    wait_until(lambda: drains)
    with suppress(jmsclient.RequestTimeoutError):
        receiver.close(client.deadline(0))
    client.session.flush(client.deadline())
    flows, peer.on[FLOW] = len(peer.last.frames_of(FLOW)), flow
    flow(peer.last, drains[0])
    for _ in range(2):
        client.session.flush(client.deadline())
    assert [frame for frame in peer.last.frames_of(FLOW)[flows:] if frame[6]] == []


def test_cancelled_poll_grants_no_new_credit(peer):
    backlog = Backlog(peer, 5)
    respond = peer.on[FLOW]

    async def cancel_during_drain():
        async with aio.connect(peer.url) as connection:
            consumer = await (await connection.create_session()).create_consumer("q", prefetch=0)
            await consumer.receive_no_wait()
            loop, task = asyncio.get_running_loop(), asyncio.ensure_future(consumer.receive_no_wait())

            async def cancel():
                task.cancel()
                await asyncio.wait([task])

            def cancel_and_respond(conversation, frame):
                if frame[8] and not task.done():
                    asyncio.run_coroutine_threadsafe(cancel(), loop).result()
                respond(conversation, frame)

            peer.on[FLOW] = cancel_and_respond
            with suppress(asyncio.CancelledError):
                await task

    asyncio.run(cancel_during_drain())
    assert (backlog.granted, len(backlog.waiting)) == (2, 4)
