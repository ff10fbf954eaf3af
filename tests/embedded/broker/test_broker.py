"""Tests the in-memory broker through its transport: message owners, delivery counts, error destinations, delays and dispatch."""

from __future__ import annotations

import threading
import time

import pytest

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.destination import Queue
from jmsclient.errors import ConfigurationError, ConnectionLostError, IllegalStateError
from jmsclient.events import Event, subscribe
from jmsclient.options import DefaultReadAhead
from jmsclient.testing.manual_clock import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, RETRY_ELSEWHERE, Arrival, Outcome, Verb
from jmsclient_embedded.registry import open_broker, release_broker
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.embedded.client import Client, Connect, content, in_thread, mark_handed_over
from tests.support.embedded.invariants import check
from tests.support.waiting import TIMEOUT, wait_until

# -- owners and counts ---------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-8")
def test_dispatched_message_is_listed_with_its_consumer_and_an_unchanged_delivery_count(client: Client) -> None:
    client.send("a", "b")
    client.take(1)
    assert client.states() == [("visible", 0), ("receive", 0)]
    owner = client.admin.messages("q")[1].owner
    assert owner is not None
    assert owner.startswith("consumer-")


@pytest.mark.rule("IF-9")
def test_closed_consumer_passes_unsettled_messages_to_session(client: Client) -> None:
    client.send("a", "b", "c")
    receiver, arrivals = client.take(2, hand_over=True)
    receiver.close(None)
    assert {info.owner for info in client.admin.messages("q")} == {None, client.session.broker_session.name}
    receiver.settle(arrivals[:1], ACCEPT)  # the session can still settle the message
    client.session.close(None)
    assert client.states() == [("visible", 1), ("visible", 0)]
    receiver.settle(arrivals[1:], ACCEPT)  # ignored, because the session is closed
    assert client.states() == [("visible", 1), ("visible", 0)]


@pytest.mark.rule("IF-9")
def test_close_requeues_messages_not_yet_pushed_to_sink(client: Client) -> None:
    entered, proceed = threading.Event(), threading.Event()

    def block(batch: list[Arrival]) -> None:
        entered.set()
        assert proceed.wait(TIMEOUT)

    receiver, sink = client.receiver(on_batch=block)
    pusher = threading.Thread(target=lambda: receiver.request(9))
    client.send("first")
    wait_until(lambda: not client.broker.executor.backlog)  # so that the pusher thread delivers the message itself
    pusher.start()
    assert entered.wait(TIMEOUT)
    in_thread(lambda: client.send("second", "third"))  # dispatched, but queued behind the batch that is in the sink
    closer = threading.Thread(target=lambda: receiver.close(None))
    closer.start()
    wait_until(lambda: [info.state for info in client.admin.messages("q")] == ["visible", "visible", "receive"])
    assert closer.is_alive()  # a batch is still inside the sink
    proceed.set()
    closer.join(TIMEOUT)
    pusher.join(TIMEOUT)
    assert sink.bodies == ["first"]
    assert client.states() == [("visible", 0), ("visible", 0), ("receive", 0)]


@pytest.mark.rule("IF-11")
def test_retry_increments_delivery_count_but_release_does_not(client: Client) -> None:
    client.send("a")
    seen = []
    for outcome in (RELEASE, RETRY, RELEASE, RETRY, RETRY_ELSEWHERE, RELEASE):
        receiver, (arrival,) = client.take(1)
        seen.append(arrival.delivery_count)
        receiver.settle([arrival], outcome)
    assert seen == [1, 1, 2, 2, 3, 4]


@pytest.mark.rule("RA-14")
def test_repeated_prefetch_leaves_delivery_counts_unchanged(client: Client) -> None:
    client.send(*(str(number) for number in range(10)))
    for _ in range(20):
        session = client.transport.open_session(transacted=False, deadline=None)
        client.session, kept = session, client.session
        client.take(10)
        session.close(None)
        client.session = kept
    assert client.states() == [("visible", 0)] * 10


@pytest.mark.rule("IF-10")
def test_connection_loss_requeues_messages_immediately(connect: Connect) -> None:
    clock = ManualClock()
    client, other = connect(clock=clock), connect(clock=clock)
    client.send("seen", "unseen", "new")
    receiver, sink = client.receiver(demand=2)
    arrivals = sink.wait(2)
    mark_handed_over(receiver, arrivals[:1])
    simulate_connection_loss(client.transport)
    assert client.listener.connection_lost.wait(TIMEOUT)
    assert other.states() == [("visible", 1), ("visible", 0), ("visible", 0)]
    assert other.take(3)[1][0].delivery_count == 2
    assert len(client.listener.errors) == 1
    receiver.settle(arrivals, ACCEPT)
    receiver.request(5)
    receiver.close(None)
    client.session.close(None)
    client.transport.close(None)
    assert other.states() == [("receive", 1), ("receive", 0), ("receive", 0)]
    with pytest.raises(ConnectionLostError):
        client.transport.open_session(transacted=False, deadline=None)
    with pytest.raises(ConnectionLostError):
        client.send("too late")


def test_stale_settlements_are_counted_and_reported(client: Client) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    client.send("a")
    receiver, arrivals = client.take(1)
    client.session.close(None)
    arrivals[0].settled = False  # simulates a settlement that raced with the close
    receiver.settle(arrivals, ACCEPT)
    check(client.broker)
    unsubscribe()
    assert client.broker.settler.stale == 1
    assert [event.fields for event in events if event.name == "stale_settlement"] == [{"queue": "q", "count": 1}]


# -- limits and the error destination --------------------------------------------------------------------------------------


@pytest.mark.rule("IF-13")
def test_redelivery_limit_moves_message_to_error_destination_with_reason(client: Client) -> None:
    client.admin.create_queue("q", redelivery_limit=1, error_destination="errors")
    client.send(content("poison", properties={"uuid": "u-1"}, expiration=time.time() + 60, correlation_id="c"))
    for _ in range(2):
        receiver, arrivals = client.take(1, hand_over=True)
        receiver.settle(arrivals, Outcome(verb=Verb.RETRY, reason="ValueError"))
    assert client.states() == []
    _, (dead,) = client.take(1, "errors")
    assert dead.content.body() == "poison"
    properties = dict(dead.content.properties())
    assert abs(properties.pop("JMS_jmsclient_failed_at") - SYSTEM_CLOCK.wall()) < TIMEOUT
    assert properties == {
        "uuid": "u-1",
        "JMS_jmsclient_original_destination": "queue:///q",
        "JMS_jmsclient_reason": "redelivery limit reached: ValueError",
        "JMS_jmsclient_deliveries": 2,
    }
    assert dead.content.message_id == arrivals[0].content.message_id
    assert dead.content.header("correlation_id") == "c"
    assert dead.expires_at is None  # IF-33: a redirect drops the expiry
    assert dead.delivery_count == 1
    assert client.admin.statistics("q").messages_moved == 1


@pytest.mark.rule("IF-13")
def test_url_redelivery_limit_does_not_apply_to_error_destination(connect: Connect, url: str) -> None:
    client = connect(f"{url}?redelivery_limit=0")
    client.send("a")
    for _ in range(2):
        receiver, arrivals = client.take(1)
        receiver.settle(arrivals, RETRY)
        if client.states() == []:
            break
    for _ in range(3):
        receiver, arrivals = client.take(1, "DLQ")
        receiver.settle(arrivals, RETRY)
    assert client.states("DLQ") == [("visible", 3)]


def test_dead_letter_moves_message_to_dlq_with_properties(client: Client) -> None:
    client.send("a", "b", "c")
    receiver, sink = client.receiver(demand=2)
    arrivals = sink.wait(2)
    mark_handed_over(receiver, arrivals[:1])
    receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER, reason="unreadable", properties={"trigger": "t", "n": 3}))
    _, dead = client.take(2, "DLQ")
    assert [arrival.content.body() for arrival in dead] == ["a", "b"]
    assert [arrival.content.properties()["JMS_jmsclient_deliveries"] for arrival in dead] == [1, 0]
    assert all(arrival.content.properties()["JMS_jmsclient_reason"] == "unreadable" for arrival in dead)
    assert all(arrival.content.properties()["trigger"] == "t" for arrival in dead)
    assert client.states() == [("visible", 0)]


def test_message_is_discarded_without_error_destination(client: Client) -> None:
    client.admin.create_queue("q", redelivery_limit=0, error_destination=None)
    client.send("a")
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, RETRY)
    assert client.states() == []
    assert client.admin.statistics("q").messages_discarded == 1


def test_message_dead_lettered_from_the_dlq_stays_in_the_dlq(client: Client) -> None:
    client.send("a", queue="DLQ")
    receiver, arrivals = client.take(1, "DLQ")
    receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER))
    assert client.states("DLQ") == [("visible", 0)]


def test_retry_elsewhere_delivers_to_another_consumer(client: Client) -> None:
    receiver, sink = client.receiver(demand=5)
    client.send("a")
    receiver.settle(sink.wait(1), RETRY_ELSEWHERE)
    assert client.states() == [("visible", 1)]
    _, other = client.receiver(demand=1)
    assert other.wait(1)[0].delivery_count == 2
    client.send("b")
    assert [arrival.content.body() for arrival in sink.wait(2)] == ["a", "b"]


# -- delays and expiry -----------------------------------------------------------------------------------------------


@pytest.mark.rule("TR-67")
def test_delayed_release_keeps_the_delivery_count_and_the_queue_position(connect: Connect) -> None:
    clock = ManualClock()
    client = connect(clock=clock)
    client.send("a", "b")
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, Outcome(verb=Verb.RELEASE, delay=30.0))
    assert client.states() == [("visible", 0), ("delayed", 0)]
    clock.advance(29.9)
    assert client.states() == [("visible", 0), ("delayed", 0)]
    clock.advance(0.2)
    wait_until(lambda: client.states() == [("visible", 0), ("visible", 0)])
    assert [arrival.content.body() for arrival in client.take(2)[1]] == ["a", "b"]


@pytest.mark.rule("IF-2")
def test_redelivery_delay_ignores_wall_clock(connect: Connect) -> None:
    clock = ManualClock()
    client = connect(clock=clock)
    client.send("a")
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, Outcome(verb=Verb.RETRY, delay=10.0))
    assert client.states() == [("delayed", 1)]
    clock.jump_wall(3600)
    clock.advance(1)
    assert client.states() == [("delayed", 1)]
    clock.advance(9.1)
    wait_until(lambda: client.states() == [("visible", 1)])


@pytest.mark.rule("IF-3")
def test_forward_clock_jump_delivers_a_delayed_message_and_a_backward_jump_has_no_effect(connect: Connect) -> None:
    clock = ManualClock()
    client = connect(clock=clock)
    _, sink = client.receiver(demand=5)
    client.send(content("later", delivery_time=clock.wall() + 3600))
    assert client.states() == [("delayed", 0)]
    clock.jump_wall(3600)
    clock.advance(1)
    sink.wait(1)
    clock.jump_wall(-7200)
    clock.advance(1)
    assert client.states() == [("receive", 0)]


@pytest.mark.rule("IF-33")
def test_messages_expire_at_dispatch_and_during_scan(connect: Connect) -> None:
    clock = ManualClock()
    client = connect(clock=clock)
    client.send(content("dies", expiration=clock.wall() + 5), "lives", content("dies too", expiration=clock.wall() + 5))
    clock.advance(6)
    assert [arrival.content.body() for arrival in client.take(1)[1]] == ["lives"]
    assert client.admin.statistics("q").messages_expired == 1
    clock.advance(30)
    wait_until(lambda: client.admin.statistics("q").messages_expired == 2)


# -- dispatch, drain and calls from a sink ---------------------------------------------------------------------------


def test_consumers_are_served_round_robin(client: Client) -> None:
    sinks = [client.receiver(demand=100)[1] for _ in range(3)]
    client.send(*(str(number) for number in range(90)))
    for sink in sinks:
        sink.wait(30)
    for _ in range(6):
        client.send("x")
    for sink in sinks:
        sink.wait(32)
    check(client.broker)
    assert [len(sink.arrivals) for sink in sinks] == [32, 32, 32]


@pytest.mark.rule("IF-18")
def test_drain_clears_demand(client: Client) -> None:
    receiver, sink = client.receiver(demand=10)
    client.send("a")
    receiver.drain(None)
    assert sink.bodies == ["a"]
    client.send("b")
    assert client.states() == [("visible", 0), ("receive", 0)]
    receiver.request(1)
    sink.wait(2)


@pytest.mark.rule("IF-5")
def test_closed_consumer_receives_no_messages(client: Client) -> None:
    receiver, sink = client.receiver(demand=10)
    receiver.close(None)
    client.send("a")
    assert client.states() == [("visible", 0)]
    assert sink.arrivals == []


@pytest.mark.parametrize("thread", ["main", "other"])
def test_sink_can_settle_and_request_without_reordering(client: Client, thread: str) -> None:
    receivers = []

    def take_on_arrival(batch: list[Arrival]) -> None:
        receivers[0].settle(batch, ACCEPT)
        receivers[0].request(len(batch))

    receiver, sink = client.receiver(on_batch=take_on_arrival)
    receivers.append(receiver)
    bodies = [str(number) for number in range(300)]

    def work() -> None:
        client.send(*bodies[:100])
        receiver.request(3)
        for body in bodies[100:]:
            client.send(body)

    if thread == "main":
        work()
    else:
        in_thread(work)
    sink.wait(300)
    assert sink.bodies == bodies
    assert client.states() == []


def test_batch_is_delivered_in_single_push(client: Client) -> None:
    _, sink = client.receiver(demand=1000)
    client.send(*(str(number) for number in range(500)))
    sink.wait(500)
    assert sink.batches == [500]


def test_sink_exception_does_not_stop_broker(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    def fail(batch: list[Arrival]) -> None:
        raise ValueError("a fault of the sink")

    client.receiver(demand=1, on_batch=fail)
    client.send("a", "b")
    assert client.take(1)[1][0].content.body() == "b"
    assert "failed to accept a batch" in caplog.text


def test_session_close_from_sink_does_not_hang(client: Client) -> None:
    closed = threading.Event()

    def close(batch: list[Arrival]) -> None:
        client.session.close(None)
        closed.set()

    client.receiver(demand=1, on_batch=close)
    sender = client.transport.open_session(transacted=False, deadline=None).open_sender(Queue("q"), None)
    in_thread(lambda: sender.send([content("a")], room_deadline=None, confirm_timeout=None))
    assert closed.wait(TIMEOUT)
    assert client.states() == [("visible", 0)]


# -- settings, errors and broker lifetime ----------------------------------------------------------------------------


@pytest.mark.rule("RA-1")
def test_receiver_exposes_default_read_ahead_of_queue(connect: Connect, url: str) -> None:
    client = connect(f"{url}?default_read_ahead=yes")
    client.admin.create_queue("never", default_read_ahead=DefaultReadAhead.DISABLED)
    assert client.receiver("any")[0].default_read_ahead is DefaultReadAhead.YES
    assert client.receiver("never")[0].default_read_ahead is DefaultReadAhead.DISABLED
    assert client.receiver("DLQ")[0].default_read_ahead is DefaultReadAhead.YES


@pytest.mark.rule("IF-25")
def test_pre_settled_delivery_removes_message(client: Client) -> None:
    client.send("a")
    _, sink = client.receiver(demand=1, pre_settled=True)
    assert sink.wait(1)[0].settled
    assert client.states() == []
    assert client.admin.statistics("q").messages_acknowledged == 1


def test_closed_session_and_transport_raise_illegal_state(client: Client) -> None:
    client.session.close(None)
    client.session.close(None)
    with pytest.raises(IllegalStateError, match="session is closed"):
        client.receiver()
    client.transport.close(None)
    client.transport.close(None)
    with pytest.raises(IllegalStateError, match="transport is closed"):
        client.transport.open_session(transacted=False, deadline=None)
    assert client.listener.errors == []


@pytest.mark.parametrize(
    ("parameters", "named"),
    [
        ("stroe=x", "unknown parameter 'stroe'.*store,.*redelivery_limit,.*default_read_ahead"),
        ("redelivery_limit=many", "redelivery_limit='many'"),
        ("redelivery_limit=-2", "redelivery_limit=-2"),
        ("production_paused=perhaps", "production_paused='perhaps'.*true, false or default"),
        ("default_read_ahead=perhaps", "default_read_ahead='perhaps'.*no, yes, disabled"),
        ("store=", "store=''"),
    ],
)
def test_invalid_parameter_error_lists_allowed_values(connect: Connect, url: str, parameters: str, named: str) -> None:
    with pytest.raises(ConfigurationError, match=named):
        connect(f"{url}?{parameters}")


def test_same_name_shares_broker_and_rejects_conflicting_parameters(connect: Connect, url: str) -> None:
    first, second = connect(f"{url}?redelivery_limit=2"), connect()
    assert first.broker is second.broker
    connect(f"{url}?redelivery_limit=2")
    with pytest.raises(ConfigurationError, match="other parameters"):
        connect(f"{url}?redelivery_limit=3")
    assert open_broker(first.broker.name, clock=SYSTEM_CLOCK) is first.broker


def test_in_memory_broker_outlives_its_connections(connect: Connect) -> None:
    first = connect()
    first.send("a")
    first.transport.close(None)
    assert connect().states() == [("visible", 0)]


def test_broker_assigns_missing_message_ids(client: Client) -> None:
    client.send(content("a", message_id=None), content("b", message_id=None))
    ids = {info.message_id for info in client.admin.messages("q")}
    assert len(ids) == 2
    assert all(message_id is not None and message_id.startswith("ID:") for message_id in ids)


def test_in_memory_content_is_not_copied(client: Client) -> None:
    message = content("a" * 1000, persistent=False)
    client.send(message)
    assert client.take(1)[1][0].content is message


def test_private_broker_stops_with_last_connection() -> None:
    def threads() -> list[str]:
        return [thread.name for thread in threading.enumerate() if "just-for-this" in thread.name]

    first = open_broker("just-for-this", {"private": "yes"})
    assert open_broker("just-for-this") is first
    release_broker(first)
    assert threads()
    release_broker(first)
    assert not threads()
    with pytest.raises(ConfigurationError, match="private='maybe': expected yes or no"):
        open_broker("just-for-this", {"private": "maybe"})
