"""Tests senders that a quota blocks: the order of admission and the ways a wait ends (IF-31, T1 to T3)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient import Connection
from jmsclient.errors import (
    ConnectionLostError,
    JmsClientError,
    ResourceAllocationError,
    SendError,
    StoreError,
)
from jmsclient.message import PlainContent
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT
from tests.support.embedded.client import Background, Client, Connect, content
from tests.support.signals import IGNORE_UNRAISABLE, THREAD_TIMEOUT, inject_signals
from tests.support.waiting import wait_until


def sized(name: str) -> PlainContent:
    return content(name.ljust(100, "."))


def names(client: Client, queue: str = "q") -> list[str]:
    return [str(body).rstrip(".") for body in client.bodies(queue)]


def fill(client: Client, number: int = 5, queue: str = "q") -> None:
    client.send(*(sized(f"m{index}") for index in range(1, number + 1)), queue=queue)


def wait_for_blocked(client: Client, number: int, queue: str = "q") -> None:
    wait_until(lambda: client.stats(queue).blocked_senders == number)


def consume(client: Client, number: int = 1, queue: str = "q") -> None:
    receiver, arrivals = client.take(number, queue)
    receiver.settle(arrivals, ACCEPT)
    receiver.close(None)
    client.session.flush(None)


# -- order of admission ----------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-31")
def test_fifo_policy_keeps_small_sends_behind_large_send(client: Client, connect: Connect) -> None:
    client.admin.create_queue("q", bytes_maximum=500)
    fill(client)
    large = Background(lambda: connect().send(content("L" * 200)))
    wait_for_blocked(client, 1)
    small = Background(lambda: connect().send(sized("small")))
    wait_for_blocked(client, 2)
    with pytest.raises(ResourceAllocationError):
        client.send("", room=0)  # the message fits, but FIFO puts it behind the blocked senders
    consume(client)
    assert client.stats().blocked_senders == 2
    consume(client)
    large.result()
    consume(client)
    small.result()
    assert names(client) == ["m4", "m5", "L" * 200, "small"]


@pytest.mark.rule("IF-31")
def test_preemptive_policy_admits_any_send_that_fits(client: Client, connect: Connect) -> None:
    client.admin.create_quota("small", bytes_maximum=500, policy="preemptive")
    client.admin.create_queue("q", quota="small")
    fill(client)
    large = Background(lambda: connect().send(content("L" * 200)))
    wait_for_blocked(client, 1)
    small = Background(lambda: connect().send(sized("small")))
    wait_for_blocked(client, 2)
    consume(client)
    small.result()
    assert large.running
    consume(client)
    client.send("", room=0)  # a new send that fits is admitted too
    consume(client)
    large.result()
    assert names(client) == ["m4", "m5", "small", "", "L" * 200]


@pytest.mark.rule("IF-31")
def test_shared_quota_limits_total_of_its_queues(client: Client, connect: Connect) -> None:
    client.admin.create_quota("both", messages_maximum=2)
    for queue in ("q1", "q2"):
        client.admin.create_queue(queue, quota="both")
    client.send("a", queue="q1")
    client.send("b", queue="q2")
    sending = Background(lambda: connect().send("c", queue="q1"))
    wait_for_blocked(client, 1, "q1")
    assert client.stats("q2").blocked_senders == 0
    consume(client, queue="q2")
    sending.result()
    assert (client.bodies("q1"), client.bodies("q2")) == (["a", "c"], [])


def test_capacity_freed_during_admission_is_reused(client: Client, connect: Connect) -> None:
    """A pre-settled consumer empties the queue while a batch of ten is being admitted, so all ten messages are enqueued (T2)."""
    client.admin.create_queue("q", messages_maximum=2)
    client.send("a", "b")
    sending = Background(lambda: connect().send(*map(str, range(10))))
    wait_for_blocked(client, 1)
    _, sink = client.receiver(demand=100, pre_settled=True)
    sending.result()
    sink.wait(12)
    assert sink.bodies == ["a", "b", *map(str, range(10))]


# -- ending a wait ---------------------------------------------------------------------------------------------------


def test_timed_out_send_is_not_enqueued_later(timed_client: Client, connect: Connect, url: str, clock: ManualClock) -> None:
    timed_client.admin.create_queue("q", messages_maximum=1)
    timed_client.send("a")
    other = connect(url, clock)
    sending = Background(lambda: other.send("b", room=0.5))
    wait_for_blocked(timed_client, 1)
    clock.advance(0.4)
    assert timed_client.stats().blocked_senders == 1
    clock.advance(0.2)
    with pytest.raises(ResourceAllocationError):
        sending.result()
    consume(timed_client)
    assert timed_client.counts() == (0, 0)
    assert timed_client.stats().messages_received == 1


@pytest.mark.parametrize("way", ["time", "close", "lost"])
def test_aborted_send_unblocks_next_sender(timed_client: Client, connect: Connect, url: str, clock: ManualClock, way: str) -> None:
    """Under the FIFO policy, a large send that is aborted no longer blocks the sends behind it."""
    timed_client.admin.create_queue("q", bytes_maximum=500)
    timed_client.send(sized("a"))
    first, second = connect(url, clock), connect(url, clock)
    large = Background(lambda: first.send(content("L" * 500), room=1.0))
    wait_for_blocked(timed_client, 1)
    small = Background(lambda: second.send(sized("b"), room=100.0))
    wait_for_blocked(timed_client, 2)
    if way == "time":
        clock.advance(1.5)
    elif way == "close":
        first.session.close(None)
    else:
        first.transport.lose()
    with pytest.raises((ResourceAllocationError, JmsClientError)):
        large.result()
    small.result()
    assert names(timed_client) == ["a", "b"]


@pytest.mark.rule("IF-31")
def test_partly_admitted_batch_reports_confirmed_and_unsent_ids(
    timed_client: Client, connect: Connect, url: str, clock: ManualClock
) -> None:
    timed_client.admin.create_queue("q", messages_maximum=3)
    messages = [content(str(index)) for index in range(5)]
    ids = [str(message.message_id) for message in messages]
    with pytest.raises(SendError) as raised:
        timed_client.send(*messages, room=0)
    assert (list(raised.value.confirmed), list(raised.value.unsent), list(raised.value.in_doubt)) == (ids[:3], ids[3:], [])
    assert timed_client.bodies() == ["0", "1", "2"]
    other = connect(url, clock)
    more = [content(str(index)) for index in range(5, 9)]
    sending = Background(lambda: other.send(*more, room=2.0))
    wait_for_blocked(timed_client, 1)
    consume(timed_client, 2)
    wait_until(lambda: timed_client.counts() == (3, 0))
    assert timed_client.stats().blocked_senders == 1  # two of the four messages are still blocked
    clock.advance(3)
    with pytest.raises(SendError) as raised:
        sending.result()
    assert (len(raised.value.confirmed), len(raised.value.unsent)) == (2, 2)
    assert timed_client.bodies() == ["2", "5", "6"]


@pytest.mark.rule("IF-31")
def test_send_many_reports_confirmed_and_unsent_messages(client: Client, connection: Connection) -> None:
    client.admin.create_queue("q", messages_maximum=2)
    with connection.create_session() as session, pytest.raises(SendError) as raised:
        session.create_producer("q").send_many(["a", "b", "c"])
    assert (len(raised.value.confirmed), len(raised.value.unsent)) == (2, 1)
    assert client.bodies() == ["a", "b"]


@pytest.mark.rule("IF-40")
@THREAD_TIMEOUT
@IGNORE_UNRAISABLE
def test_interrupt_cancels_blocked_send_on_main_thread(client: Client, connection: Connection) -> None:
    """The exception propagates immediately, the message is never enqueued, and the next send succeeds (IF-31, IF-40)."""
    client.admin.create_queue("q", messages_maximum=1)
    client.send("a")
    with connection.create_session() as session:
        producer = session.create_producer("q", send_timeout=30)
        with inject_signals(0.1, 0.1) as injector:
            assert injector.interrupts_call(lambda: producer.send("never"))
        wait_until(lambda: client.stats().blocked_senders == 0)
        consume(client)
        assert client.counts() == (0, 0)
        producer.send("b")
    assert client.bodies() == ["b"]


# -- with a store --------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-31")
def test_blocked_persistent_send_is_stored_when_admitted(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url)
    client.admin.create_queue("q", messages_maximum=2)
    client.send("a", "b")
    other = connect(url)
    sending = Background(lambda: other.send("c", "d"))
    wait_for_blocked(client, 1)
    consume(client, 2)
    sending.result()
    assert client.bodies() == ["c", "d"]
    for connection in (other, client):
        connection.transport.close(None)
    again = connect(url)
    assert again.bodies() == ["c", "d"]
    with pytest.raises(ResourceAllocationError):
        again.send("e", room=0)


@pytest.mark.rule("IF-31")
def test_store_failure_aborts_rest_of_blocked_send(connect: Connect, tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """If one part of a batch cannot be stored, the blocked remainder is not sent. The parts stored earlier are confirmed."""
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client, other = connect(url), connect(url)
    client.admin.create_queue("q", messages_maximum=2)
    client.send("x")
    receiver, arrivals = client.take(1)
    messages = [content(str(index)) for index in range(5)]
    ids = [str(message.message_id) for message in messages]
    sending = Background(lambda: other.send(*messages))
    wait_until(lambda: client.counts() == (1, 1))
    store = client.broker.store
    assert store is not None
    write = store.write

    def full(changes: Any) -> None:
        if changes.inserts:
            raise StoreError("no space left")
        write(changes)

    monkeypatch.setattr(store, "write", full)
    receiver.settle(arrivals, ACCEPT)
    with pytest.raises(SendError) as raised:
        sending.result()
    assert (list(raised.value.confirmed), list(raised.value.unsent)) == (ids[:1], ids[1:])
    assert client.stats().blocked_senders == 0
    monkeypatch.undo()
    assert client.bodies() == ["0"]


@pytest.mark.rule("IF-31")
def test_paused_queue_does_not_block_queue_sharing_its_quota(client: Client, connect: Connect) -> None:
    client.admin.create_quota("both", messages_maximum=1)
    for queue in ("q", "other"):
        client.admin.create_queue(queue, quota="both")
    client.send("a")
    first = Background(lambda: connect().send("b"))
    wait_for_blocked(client, 1)
    second = Background(lambda: connect().send("c", queue="other"))
    wait_for_blocked(client, 1, "other")
    client.admin.pause_insertion("q")
    consume(client)
    second.result()
    client.admin.resume_insertion("q")
    consume(client, queue="other")
    first.result()
    assert (client.bodies("q"), client.bodies("other")) == (["b"], [])


def test_connection_loss_fails_blocked_send(client: Client, connect: Connect) -> None:
    client.admin.create_queue("q", messages_maximum=1)
    client.send("a")
    other = connect()
    sending = Background(lambda: other.send("b"))
    wait_for_blocked(client, 1)
    other.transport.lose()
    with pytest.raises(ConnectionLostError):
        sending.result()
    assert client.stats().blocked_senders == 0


@pytest.mark.rule("IF-31")
def test_shared_and_topic_quotas_survive_restart(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url, client_id="c")
    client.admin.create_quota("both", messages_maximum=3, policy="preemptive")
    client.admin.create_queue("q1", quota="both")
    client.admin.create_queue("q2", quota="both")
    client.admin.create_topic("t", bytes_maximum=2)
    client.receiver("topic:///t", kind="durable", name="s")[0].close(None)
    client.send("a", queue="q1")
    client.send("b", "c", queue="q2")
    client.send("12", queue="topic:///t")
    client.transport.close(None)
    client = connect(url, client_id="c")
    assert client.broker.catalogue.quotas["both"].policy == "preemptive"
    for queue in ("q1", "q2", "topic:///t"):
        with pytest.raises(ResourceAllocationError):
            client.send("d", queue=queue, room=0)
    consume(client, queue="q2")
    client.send("d", queue="q1", room=0)
    client.session.unsubscribe("s", None)
    client.receiver("topic:///t", kind="durable", name="s")
    client.send("34", queue="topic:///t", room=0)


@pytest.mark.rule("IF-31")
def test_transacted_accept_frees_quota_only_at_commit(client: Client, connect: Connect) -> None:
    client.admin.create_queue("q", messages_maximum=2)
    client.send("a", "b")
    transacted = connect(transacted=True)
    receiver, arrivals = transacted.take(1, hand_over=True)
    receiver.settle(arrivals, ACCEPT)
    with pytest.raises(ResourceAllocationError):
        transacted.send("c", room=0)
    sending = Background(lambda: client.send("d"))
    wait_for_blocked(connect(), 1)
    transacted.commit()
    sending.result()
    assert connect().bodies() == ["b", "d"]
