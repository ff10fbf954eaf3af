"""Regression tests for bugs that the reference model and the random administration calls found."""

from __future__ import annotations

from pathlib import Path

import pytest

from jmsclient.destination import Queue, Topic
from jmsclient.errors import IllegalStateError, InvalidDestinationError, SendError, StoreError, TransactionRolledBackError
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, Outcome, ReceiverSpec, Verb
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.embedded.client import Client, Connect, RecordingSink, content, in_thread, mark_handed_over
from tests.support.embedded.invariants import check
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import wait_until


@pytest.mark.parametrize("verb", Verb)
def test_delivery_listed_twice_in_one_settlement_is_settled_once(client: Client, verb: Verb) -> None:
    client.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    receiver.settle([arrivals[0], arrivals[0]], Outcome(verb=verb))
    numbers = client.admin.statistics("q")
    assert numbers.messages_pending == 1
    requeued = verb not in (Verb.ACCEPT, Verb.DEAD_LETTER)
    assert client.states() == [("visible", int(verb in (Verb.RETRY, Verb.RETRY_ELSEWHERE)))] * requeued + [("receive", 1)]


@pytest.mark.rule("IF-35")
def test_move_keeps_send_order_of_delayed_messages(connect: Connect, url: str) -> None:
    clock = ManualClock()
    client = connect(url, clock)
    client.send(content("1", message_id="ID:1", delivery_time=clock.wall() + 5.0), content("2", message_id="ID:2"))
    client.admin.create_queue("target")
    client.admin.pause_consumption("q")
    assert client.admin.move("q", "target").done == ("ID:1", "ID:2")
    clock.advance(6.0)
    _, arrivals = client.take(2, "target")
    assert [arrival.content.message_id for arrival in arrivals] == ["ID:1", "ID:2"]


@pytest.mark.rule("IF-35")
def test_delete_distinguishes_unselected_from_missing_messages(client: Client) -> None:
    client.send(content("a", message_id="ID:1", priority=2))
    client.admin.pause_consumption("q")
    result = client.admin.delete("q", "JMSPriority > 4", message_ids=["ID:1", "ID:2"])
    assert result.done == ()
    assert result.refused == (("ID:1", "not selected"), ("ID:2", "not there"))


@pytest.mark.rule("IF-33")
def test_expired_messages_are_redirected_in_send_order(connect: Connect, url: str) -> None:
    clock = ManualClock()
    client = connect(url, clock)
    client.admin.create_queue("q", expiration_policy="redirect")
    client.send(*(content(str(number), message_id=f"ID:{number}", expiration=clock.wall() + 5.0) for number in range(6)))
    receiver, arrivals = client.take(5)
    for arrival in reversed(arrivals):  # requeue the messages out of order
        receiver.settle([arrival], RELEASE)
    receiver.drain(None)
    client.admin.pause_consumption("q")
    clock.advance(31.0)
    wait_until(lambda: client.admin.statistics("q").messages_moved == 6)
    assert [info.message_id for info in client.admin.messages("DLQ")] == [f"ID:{number}" for number in range(6)]


# -- the store -------------------------------------------------------------------------------------------------------


@pytest.fixture
def stored_url(url: str, tmp_path: Path) -> str:
    return f"{url}?store={tmp_path}/found.db"


def test_calls_on_closed_store_fail_without_blocking(connect: Connect, stored_url: str) -> None:
    client = connect(stored_url)
    client.send("a")
    receiver, arrivals = client.take(1)
    transacted = client.transport.open_session(transacted=True, deadline=None)
    sender = transacted.open_sender(Queue("q"), None)
    sender.send([content("b")], room_deadline=None, confirm_timeout=None)
    close_broker(client.broker)
    in_thread(lambda: client.session.flush(None))  # nothing was submitted after the close
    receiver.settle(arrivals, ACCEPT)

    def after() -> None:
        with pytest.raises(StoreError):
            client.session.flush(None)
        with pytest.raises(SendError):
            client.send("c")
        with pytest.raises(TransactionRolledBackError):
            transacted.commit(None)

    in_thread(after)


# -- transactions ------------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-28")
@pytest.mark.parametrize("end", ["lost", "closed"])
def test_commit_that_races_with_the_end_of_its_session_raises_transaction_rolled_back(
    client: Client, connect: Connect, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    client.send("a")
    other = connect()
    transacted = other.transport.open_session(transacted=True, deadline=None)
    transacted.open_sender(Queue("q"), None).send([content("b")], room_deadline=None, confirm_timeout=None)
    sink = RecordingSink()
    receiver = transacted.open_receiver(ReceiverSpec(destination=Queue("q")), sink, None)
    receiver.request(1)
    mark_handed_over(receiver, sink.wait(1))
    receiver.settle(sink.arrivals, ACCEPT)

    def end_session() -> None:  # runs in place of the open check, just before the commit
        monkeypatch.undo()
        if end == "lost":
            simulate_connection_loss(other.transport)
        else:
            transacted.close(None)

    monkeypatch.setattr(transacted, "check_open", end_session)
    with pytest.raises(TransactionRolledBackError):
        transacted.commit(None)
    assert client.states() == [("visible", 1)]


# -- subscriptions -----------------------------------------------------------------------------------------------------


def subscribe(client: Client, kind: str, name: str | None, selector: str | None = None) -> tuple[EmbeddedReceiver, RecordingSink]:
    sink = RecordingSink()
    spec = ReceiverSpec(destination=Topic("t"), kind=kind, name=name, selector=selector)  # type: ignore[arg-type]
    return client.session.open_receiver(spec, sink, None), sink


def test_commit_stores_nothing_for_deleted_subscription(connect: Connect, stored_url: str) -> None:
    client = connect(stored_url)
    observer = connect(stored_url)
    receiver, _ = subscribe(client, "durable", "d")
    receiver.close(None)
    transacted = client.transport.open_session(transacted=True, deadline=None)
    sender = transacted.open_sender(Topic("t"), None)
    sender.send([content("a"), content("b")], room_deadline=None, confirm_timeout=None)
    client.session.unsubscribe("d", None)
    transacted.commit(None)
    check(client.broker)
    client.transport.close(None)
    observer.transport.close(None)
    again = connect(stored_url)
    check(again.broker)
    assert [destination.address for destination in again.admin.destinations()] in ([], ["topic:///t"])


@pytest.mark.parametrize("kind", ["durable", "shared_durable"])
def test_subscription_with_unacknowledged_messages_cannot_be_recreated(client: Client, kind: str) -> None:
    receiver, sink = subscribe(client, kind, "d")
    receiver.request(2)
    client.session.open_sender(Topic("t"), None).send([content("a"), content("b")], room_deadline=None, confirm_timeout=None)
    arrivals = sink.wait(2)
    mark_handed_over(receiver, arrivals)
    receiver.close(None)
    with pytest.raises(IllegalStateError, match="not acknowledged"):
        subscribe(client, kind, "d", "JMSPriority > 4")
    receiver.settle(arrivals, ACCEPT)
    subscribe(client, kind, "d", "JMSPriority > 4")
    client.session.close(None)
    check(client.broker)


@pytest.mark.rule("IF-9")
def test_shared_subscription_is_recreated_while_old_messages_are_held(client: Client) -> None:
    first, sink = subscribe(client, "shared", "s")
    first.request(1)
    sender = client.session.open_sender(Topic("t"), None)
    sender.send([content("a"), content("b")], room_deadline=None, confirm_timeout=None)
    mark_handed_over(first, sink.wait(1))
    first.close(None)
    subscribe(client, "shared", "s")
    sender.send([content("c")], room_deadline=None, confirm_timeout=None)
    check(client.broker)
    client.session.close(None)
    check(client.broker)
    assert client.admin.statistics("topic:///t").messages_pending == 0
    assert not client.broker.topics.subscriptions


@pytest.mark.parametrize("name", ["a\x1fb", "\ud800", "a\n"])
def test_subscription_name_with_control_characters_is_rejected(client: Client, name: str) -> None:
    with pytest.raises(InvalidDestinationError, match="control characters"):
        subscribe(client, "durable", name)
    assert not client.broker.topics.subscriptions
