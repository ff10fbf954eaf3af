"""Tests quotas: which messages count, changes to a quota, and exemptions (IF-31)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, connect
from jmsclient.errors import (
    ConfigurationError,
    DestinationPausedError,
    IllegalStateError,
    JmsClientError,
    ResourceAllocationError,
)
from jmsclient.message import PlainContent
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RETRY
from tests.support.embedded.client import Background, Client, Connect, content
from tests.support.embedded.invariants import check
from tests.support.waiting import run_while_ticking, wait_until

BODY = "x" * 100
KINDS = {"messages": {"messages_maximum": 5}, "bytes": {"bytes_maximum": 500}}


@pytest.fixture(params=KINDS)
def maximum(request: pytest.FixtureRequest) -> dict[str, int]:
    """Return quota settings for five messages of 100 bytes, as a message limit or as a byte limit."""
    return KINDS[request.param]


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


# -- through the public API -----------------------------------------------------------------------------------------


def test_send_to_full_queue_times_out_without_enqueuing(
    timed_client: Client, timed_connection: Connection, clock: ManualClock, maximum: dict[str, Any]
) -> None:
    timed_connection.administration.create_queue("q", **maximum)
    fill(timed_client)
    with timed_connection.create_session() as session:
        producer = session.create_producer("q", send_timeout=0.3)
        sending = Background(lambda: producer.send("m6".ljust(100, ".")))
        wait_for_blocked(timed_client, 1)
        clock.advance(0.25)
        stats = timed_client.stats()
        assert (stats.messages_current, stats.messages_pending, stats.messages_received, stats.blocked_senders) == (5, 0, 5, 1)
        clock.advance(0.1)
        with pytest.raises(ResourceAllocationError):
            sending.result()
    consume(timed_client)
    assert names(timed_client) == ["m2", "m3", "m4", "m5"]
    assert timed_client.stats().blocked_senders == 0


@pytest.mark.slow_except(1)
def test_blocked_senders_are_admitted_in_fifo_order(
    client: Client, connection: Connection, url: str, maximum: dict[str, Any]
) -> None:
    client.admin.create_queue("q", **maximum)
    fill(client)
    with connection.create_session() as session, connect(url) as other, other.create_session() as second:
        m6 = Background(lambda: session.create_producer("q", send_timeout=10).send("m6".ljust(100, ".")))
        wait_for_blocked(client, 1)
        m7 = Background(lambda: second.create_producer("q", send_timeout=0.5).send("m7".ljust(100, ".")))
        wait_for_blocked(client, 2)
        consume(client)
        m6.result()
        with pytest.raises(ResourceAllocationError):
            m7.result()
    assert names(client) == ["m2", "m3", "m4", "m5", "m6"]


@pytest.mark.parametrize("what", ["connection", "session"])
def test_close_from_another_thread_aborts_blocked_send(
    client: Client, connection: Connection, maximum: dict[str, Any], what: str
) -> None:
    client.admin.create_queue("q", **maximum)
    fill(client)
    session = connection.create_session()
    producer = session.create_producer("q", send_timeout=30)
    sending = Background(lambda: producer.send(BODY))
    wait_for_blocked(client, 1)
    start = time.monotonic()
    (connection if what == "connection" else session).close()
    with pytest.raises(JmsClientError):
        sending.result()
    assert time.monotonic() - start < 10
    assert client.stats().blocked_senders == 0
    consume(client)
    assert client.counts() == (4, 0)


def test_message_larger_than_quota_is_rejected_immediately(client: Client, connection: Connection) -> None:
    client.admin.create_queue("q", bytes_maximum=500)
    client.admin.create_queue("nothing", messages_maximum=0)
    client.admin.create_queue("no bytes", bytes_maximum=0)
    with connection.create_session() as session:
        for queue, body in (("q", "x" * 501), ("nothing", "x"), ("no bytes", "")):
            start = time.monotonic()
            with pytest.raises(ResourceAllocationError, match="never fit"):
                session.create_producer(queue, send_timeout=30).send(body)
            assert time.monotonic() - start < 10
            assert client.counts(queue) == (0, 0)
        session.create_producer("q").send("x" * 500)


def test_transaction_reserves_quota_until_rollback(client: Client, connection: Connection, maximum: dict[str, Any]) -> None:
    client.admin.create_queue("q", **maximum)
    fill(client, 4)
    with connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        producer = session.create_producer("q", send_timeout=0.05)
        producer.send(BODY)
        for _ in range(2):
            with pytest.raises(ResourceAllocationError):
                producer.send(BODY)
        assert client.counts() == (4, 1)
        session.rollback()
        assert client.counts() == (4, 0)
        producer.send(BODY)
        session.commit()
        assert client.counts() == (5, 0)


@pytest.mark.rule("IF-31")
def test_default_send_timeout_fails_quickly_on_full_queue(
    timed_client: Client, timed_connection: Connection, clock: ManualClock
) -> None:
    timed_client.admin.create_queue("q", messages_maximum=1)
    fill(timed_client, 1)
    with timed_connection.create_session() as session:
        with pytest.raises(ResourceAllocationError):
            run_while_ticking(clock, lambda: session.create_producer("q").send("a"))
        with pytest.raises(ResourceAllocationError):
            session.create_producer("q", send_timeout=0).send("a")


# -- messages that count towards a quota -----------------------------------------------------------------------------


@pytest.mark.rule("IF-31")
def test_pending_messages_count_towards_quota(timed_client: Client, connect: Connect, url: str) -> None:
    timed_client.admin.create_queue("q", messages_maximum=4)
    transacted = connect(url, timed_client.clock, transacted=True)
    transacted.send("uncommitted")
    timed_client.send("held", content("unborn", delivery_time=timed_client.clock.wall() + 100), "visible")
    timed_client.take(1)
    assert timed_client.counts() == (1, 3)
    with pytest.raises(ResourceAllocationError):
        timed_client.send("one too many", room=0)
    assert timed_client.counts() == (1, 3)


REMOVALS: dict[str, Callable[[Client, ManualClock], None]] = {
    "acknowledged": lambda client, clock: consume(client),
    "expired": lambda client, clock: clock.advance(40),
    "deleted": lambda client, clock: _while_paused(client, lambda: client.admin.delete("q", "1 = 1")),
    "drained": lambda client, clock: _while_paused(client, lambda: client.admin.drain("q")),
    "moved": lambda client, clock: _while_paused(client, lambda: client.admin.move("q", "elsewhere")),
    "dead-lettered": lambda client, clock: _fail_once(client),
    "sent settled": lambda client, clock: client.receiver(demand=1, pre_settled=True)[1].wait(1) and None,
}


def _while_paused(client: Client, call: Callable[[], object]) -> None:
    client.admin.pause_consumption("q")
    call()


def _fail_once(client: Client) -> None:
    receiver, arrivals = client.take(1, hand_over=True)
    receiver.settle(arrivals, RETRY)


@pytest.mark.rule("IF-31")
@pytest.mark.parametrize("how", REMOVALS)
def test_any_message_removal_admits_blocked_sender(
    timed_client: Client, connect: Connect, url: str, clock: ManualClock, how: str
) -> None:
    """The blocked sender is admitted immediately (T2)."""
    timed_client.admin.create_queue("q", messages_maximum=1, redelivery_limit=0)
    timed_client.admin.create_queue("elsewhere")
    timed_client.send(content("a", expiration=clock.wall() + 20))
    other = connect(url, clock)
    sending = Background(lambda: other.send("b"))
    wait_for_blocked(timed_client, 1)
    REMOVALS[how](timed_client, clock)
    sending.result()
    assert timed_client.bodies() == ["b"]
    assert timed_client.stats().messages_received == 2
    assert timed_client.stats().blocked_senders == 0


@pytest.mark.rule("IF-31")
def test_rollback_admits_blocked_sender(client: Client, connect: Connect) -> None:
    """A rollback frees the capacity that the transaction's sends reserved (T6)."""
    client.admin.create_queue("q", messages_maximum=1)
    transacted = connect(transacted=True)
    transacted.send("a")
    sending = Background(lambda: client.send("b"))
    wait_until(lambda: client.admin.statistics("q").blocked_senders == 1)
    transacted.rollback()
    sending.result()
    assert client.bodies() == ["b"]


@pytest.mark.rule("IF-31")
def test_byte_quota_can_be_filled_exactly(client: Client) -> None:
    client.admin.create_queue("q", bytes_maximum=10, messages_maximum=3)
    client.send("12345")
    client.send("67890")
    client.send("", room=0)
    with pytest.raises(ResourceAllocationError):
        client.send("", room=0)
    assert client.stats().bytes_current == 10


# -- changing a quota ------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-31")
@pytest.mark.parametrize("shared", [False, True], ids=["own", "shared"])
def test_lowering_quota_blocks_sends_and_raising_admits_them(client: Client, connect: Connect, shared: bool) -> None:
    admin = client.admin

    def set_maximum(number: int) -> None:
        if shared:
            admin.create_quota("shared", messages_maximum=number)
            admin.create_queue("q", quota="shared")
        else:
            admin.create_queue("q", messages_maximum=number)

    set_maximum(3)
    client.send("a", "b", "c")
    set_maximum(1)
    assert client.counts() == (3, 0)
    sending = Background(lambda: connect().send("d"))
    wait_for_blocked(client, 1)
    consume(client)
    assert client.stats().blocked_senders == 1
    set_maximum(3)
    sending.result()
    assert client.bodies() == ["b", "c", "d"]
    set_maximum(-1)
    client.send("e", "f", room=0)


@pytest.mark.rule("IF-31")
@pytest.mark.parametrize("to", ["another", "own", "none", "deleted"])
def test_switching_quota_fails_blocked_senders(client: Client, connect: Connect, to: str) -> None:
    admin = client.admin
    admin.create_quota("first", messages_maximum=1)
    admin.create_quota("second", messages_maximum=1000)
    admin.create_queue("q", quota="first")
    admin.create_queue("other", quota="first")
    client.send("a", queue="other")
    sending = Background(lambda: connect().send("b"))
    others = Background(lambda: connect().send("c", queue="other"))
    wait_for_blocked(client, 1)
    wait_for_blocked(client, 1, "other")
    if to == "another":
        admin.create_queue("q", quota="second")
    elif to == "own":
        admin.create_queue("q", messages_maximum=5)
    elif to == "none":
        admin.create_queue("q")
    else:
        admin.delete_destination("q")
    with pytest.raises(ResourceAllocationError):
        sending.result()
    assert others.running  # the sender to the other queue still waits for the first quota
    consume(client, queue="other")
    others.result()
    assert client.bodies("other") == ["c"]
    assert client.bodies("q") == []
    check(client.broker)


@pytest.mark.rule("IF-31")
def test_unknown_or_conflicting_quota_is_rejected(client: Client) -> None:
    client.admin.create_queue("q", messages_maximum=7)
    with pytest.raises(ConfigurationError, match="no such quota"):
        client.admin.create_queue("q", quota="nobody's")
    client.admin.create_quota("one")
    with pytest.raises(ConfigurationError, match="only one of them"):
        client.admin.create_queue("q", quota="one", messages_maximum=1)
    with pytest.raises(ConfigurationError, match="only one of them"):
        client.admin.create_queue("new", quota="one", bytes_maximum=1)
    client.send(*map(str, range(7)), room=0)
    with pytest.raises(ResourceAllocationError):
        client.send("8", room=0)
    assert [destination.name for destination in client.admin.destinations()] == ["q"]


@pytest.mark.rule("IF-31")
def test_url_quota_applies_to_each_queue_separately(connect: Connect, url: str) -> None:
    client = connect(f"{url}?messages_maximum=1")
    client.send("a", queue="q1")
    client.send("a", queue="q2")
    for queue in ("q1", "q2"):
        with pytest.raises(ResourceAllocationError):
            client.send("b", queue=queue, room=0)


# -- exemptions from a quota -----------------------------------------------------------------------------------------


@pytest.mark.rule("IF-31")
def test_dead_lettering_and_moves_ignore_target_quota(timed_client: Client, clock: ManualClock) -> None:
    admin = timed_client.admin
    admin.create_queue("DLQ", messages_maximum=1)
    admin.create_queue("q", redelivery_limit=0, expiration_policy="redirect")
    timed_client.send("full", queue="DLQ")
    timed_client.send("failing", content("expiring", expiration=clock.wall() + 1), "moved")
    receiver, arrivals = timed_client.take(1, hand_over=True)
    receiver.settle(arrivals, RETRY)
    receiver.close(None)
    clock.advance(40)
    wait_until(lambda: timed_client.counts("DLQ") == (3, 0))
    admin.pause_consumption("q")
    admin.move("q", "DLQ")
    assert timed_client.bodies("DLQ") == ["full", "failing", "expiring", "moved"]
    with pytest.raises(ResourceAllocationError):
        timed_client.send("refused", queue="DLQ", room=0)


@pytest.mark.rule("IF-31")
def test_requeued_messages_ignore_quota(client: Client) -> None:
    client.admin.create_queue("q", messages_maximum=2)
    client.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    client.admin.create_queue("q", messages_maximum=1)
    receiver.settle(arrivals, RETRY)
    client.session.flush(None)
    assert client.bodies() == ["a", "b"]


def test_insertion_pause_keeps_senders_blocked_until_resume(client: Client, connect: Connect) -> None:
    client.admin.create_queue("q", messages_maximum=1)
    client.send("a")
    sending = Background(lambda: connect().send("b"))
    wait_for_blocked(client, 1)
    client.admin.pause_insertion("q")
    consume(client)
    assert client.stats().blocked_senders == 1
    with pytest.raises(DestinationPausedError):
        client.send("c")
    client.admin.resume_insertion("q")
    sending.result()
    assert client.bodies() == ["b"]


@pytest.mark.rule("IF-31")
def test_send_on_closed_session_fails_without_blocking(client: Client) -> None:
    client.admin.create_queue("q", messages_maximum=1)
    client.send("a")
    sender = client.session.open_sender(client.admin.destinations()[0], None)
    client.session.close(None)
    with pytest.raises(IllegalStateError):
        sender.send([content("b")], room_deadline=None, confirm_timeout=None)
    assert client.stats().blocked_senders == 0
