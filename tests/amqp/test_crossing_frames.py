"""Tests sends that cross a broker's detach or end, in seeded orders of all frames and calls (IF-43).

A failure names its seed. `Scenario(seed).run()` repeats it exactly.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import ConnectionLostError, JmsClientError, SendError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing.conformance import RecordingSink
from jmsclient.transport.brokers.replies import TemporaryQueueGoneError, reply_destination
from jmsclient.transport.contract import ReceiverSpec, Sender
from jmsclient_amqp.primitives import NULL, described, text
from tests.support.amqp.peer import ATTACH, BEGIN
from tests.support.amqp.stepped_connection import DeletingBroker, SteppedConnection, condition
from tests.support.random_cases import tries
from tests.support.seeds import seeds

pytestmark = pytest.mark.rule("IF-43")
ORDERS = "orders"
PIPELINED = "invoices"
WIDE_WINDOW = 2048


def content(name: str) -> PlainContent:
    return PlainContent(kind=MessageKind.TEXT, body="x", message_id=name)


class Scenario:
    """One session sends to healthy queues and to queues that are deleted, while a consumer receives from another queue."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        self.provider = random.choice(("rabbitmq", "rabbitmq", "broker-j", "generic"))
        self.is_strict = self.provider != "generic"
        self.ends_sessions = random.random() < 0.2
        """Whether the broker also ends sessions without a cause. Any send may then fail."""
        self.window = random.choice((1, WIDE_WINDOW, WIDE_WINDOW))
        self.is_at_limit = random.random() < 0.3  # the channels are for the senders, the consumer and the round trips
        self.broker = DeletingBroker(
            is_strict=self.is_strict,
            credit=random.choice((1, 3, 100)),
            window=self.window,
            channel_max=2 if self.is_at_limit else 255,
        )
        self.broker.detaches_before_end = self.provider == "broker-j"
        self.connection = SteppedConnection(self.broker, self.provider, random)
        self.connection.run()
        self.session = self.connection.transport.open_session(transacted=False, deadline=None)
        self.sink = RecordingSink()
        # On Broker-J, a receiver would end with the senders' AMQP session.
        transport = self.connection.transport
        consuming = transport.open_session(transacted=False, deadline=None) if self.provider == "broker-j" else self.session
        consuming.open_receiver(ReceiverSpec(destination=Queue("in")), self.sink, None).request(100)
        self.senders: dict[str, Sender] = {}
        self.delivered: list[str] = []
        self.confirmed: list[str] = []
        self.in_doubt: list[str] = []
        self.unsent: list[str] = []
        self.harmed: list[tuple[str, list[str]]] = []
        """The queue and the ids of each failed send to a healthy queue."""
        self._numbers = count()

    def run(self) -> None:
        self.send("replies")  # at first, the deleted queue has the session's only sender
        self.connection.actions += [partial(self.send, "replies"), partial(self.broker.delete, "replies")]
        self.connection.run()
        self.send("audit")
        for number in range(4):
            self.connection.actions += self.actions_around_deletion(f"replies-{number}")
        self.connection.run()
        if self.provider == "rabbitmq" or not self.ends_sessions:
            self.check_survival()
        self.check_reports()
        if self.window == WIDE_WINDOW:
            self.check_later_sends()
        with suppress(ConnectionLostError):
            self.session.close(None)
        self.connection.run()
        self.connection.monitor.check_answers()
        assert self.connection.monitor.violations == []

    def actions_around_deletion(self, queue: str) -> list[Callable[[], object]]:
        random = self.random
        to_queue = random.choice((self.send, self.send, self.send, self.send_and_give_up))
        actions: list[Callable[[], object]] = [partial(to_queue, queue), partial(self.broker.delete, queue), self.deliver]
        actions += [partial(self.send, name) for name in (ORDERS, ORDERS, f"new-{queue}")]
        actions.append(partial(self.send_pipelined, PIPELINED))
        if random.random() < 0.4:
            actions.append(partial(self.send_and_give_up, "audit"))
        if random.random() < 0.2:
            actions.append(partial(self.close_sender, queue))
        if random.random() < 0.3:
            actions.append(self.flush)
        if self.ends_sessions:
            actions.append(self.end_session)
        random.shuffle(actions)
        return [partial(self.send, queue), *actions]

    # -- actions ----------------------------------------------------------------------------------------------------

    def deliver(self) -> None:
        for link in self.broker.conversation.links.values():
            if link.is_receiver:
                self.delivered.append(body := f"in-{len(self.delivered)}")
                self.broker.conversation.transfer(link, described(0x77, text(body)))

    def end_session(self) -> None:
        if senders := self.broker.senders():
            error = self.random.choice((NULL, condition("amqp:internal-error"), condition("amqp:session:window-violation")))
            self.broker.conversation.end(senders[0].channel, error)

    def flush(self) -> None:
        with suppress(ConnectionLostError):
            self.session.flush(None)

    def close_sender(self, queue: str) -> None:
        if sender := self.senders.pop(queue, None):
            sender.close(None)

    def sender_to(self, queue: str) -> Sender:
        if queue not in self.senders:
            self.senders[queue] = self.session.open_sender(Queue(queue), None)
        return self.senders[queue]

    def new_messages(self, queue: str) -> list[PlainContent]:
        return [content(f"ID:{queue}:{next(self._numbers)}") for _ in range(self.random.choice((1, 1, 5)))]

    def send(self, queue: str) -> None:
        messages = self.new_messages(queue)
        self.record(queue, messages, lambda: self.sender_to(queue).send(messages, room_deadline=None, confirm_timeout=None))

    def send_and_give_up(self, queue: str) -> None:
        """Stop waiting for the confirmation as soon as the messages are in the engine."""
        sender = self.senders.get(queue)
        if sender is not None and sender.most_ahead:
            messages = self.new_messages(queue)[:1]
            with suppress(JmsClientError):
                sender.begin(messages).finish(room_deadline=None, confirm_timeout=0)

    def send_pipelined(self, queue: str) -> None:
        sender = self.senders.get(queue)
        if sender is None or not sender.most_ahead:
            self.send(queue)
            return
        first, second = self.new_messages(queue), self.new_messages(queue)
        for messages, batch in [(messages, sender.begin(messages)) for messages in (first, second)]:
            self.record(queue, messages, partial(batch.finish, room_deadline=None, confirm_timeout=None))
        ids = [str(message.message_id) for message in (*first, *second)]
        self.connection.actions.append(partial(self.check_order, ids))

    def record(self, queue: str, messages: list[PlainContent], send: Callable[[], object]) -> None:
        """Record the outcome of each message, and note a failed send to a healthy queue."""
        ids = [str(message.message_id) for message in messages]
        try:
            send()
        except SendError as error:
            self.confirmed += error.confirmed
            self.in_doubt += error.in_doubt
            self.unsent += error.unsent
        except JmsClientError:
            self.unsent += ids
        else:
            self.confirmed += ids
            return
        if not queue.startswith("replies") and not self.ends_sessions:
            assert self.is_strict, f"a deletion harmed {ids}"
            self.harmed.append((queue, ids))

    # -- checks -----------------------------------------------------------------------------------------------------

    def check_order(self, ids: list[str]) -> None:
        stored = [name for name in self.broker.stored if name in ids]
        assert stored == ids[: len(stored)], "a pipelined message overtook another"

    def check_survival(self) -> None:
        """Check that the session still sends, and that its consumer has noticed nothing."""
        for queue in (ORDERS, PIPELINED):
            self.sender_to(queue).send([content(f"ID:{queue}:last")], room_deadline=None, confirm_timeout=None)
        assert (self.sink.bodies, self.sink.closings) == (self.delivered, [])
        assert self.connection.listener.losses == []

    def check_reports(self) -> None:
        stored = self.broker.stored
        assert len(set(stored)) == len(stored)
        assert set(self.confirmed) <= set(stored)
        assert not set(self.unsent) & set(stored)
        assert not {name for name in self.in_doubt if "replies" not in name} & set(stored), "a confirmation was ignored"
        if self.window == WIDE_WINDOW or self.is_strict:  # otherwise a message may still wait for the window
            assert set(self.in_doubt) <= self.connection.written, "a message that was never written is in doubt"

    def check_later_sends(self) -> None:
        """Check that only written messages were harmed. Messages that wait for a narrow window count as written."""
        assert self.broker.late == [], "written on a session that was certain to end"
        for queue, ids in self.harmed:
            # A pipelined batch also fails behind another that is in doubt.
            in_doubt = [name for name in self.in_doubt if name in ids or (queue == PIPELINED and PIPELINED in name)]
            assert in_doubt, f"{ids} failed although no message was in doubt"


@pytest.mark.parametrize("first_seed", range(0, 40_000, 10_000))
@pytest.mark.slow_except(1)
def test_deleted_queue_costs_only_messages_that_were_already_written(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + tries(100)):
        try:
            Scenario(seed).run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.parametrize("provider", ["rabbitmq", "broker-j"])
@pytest.mark.parametrize("error", [NULL, condition("amqp:session:unattached-handle"), condition("amqp:internal-error")])
def test_broker_that_ends_every_session_causes_no_loop(error: bytes, provider: str) -> None:
    broker = DeletingBroker(is_strict=True, credit=10, window=WIDE_WINDOW)
    connection = SteppedConnection(broker, provider, Random(0))
    session = connection.transport.open_session(transacted=False, deadline=None)
    session.open_sender(Queue("orders"), None).send([content("ID:1")], room_deadline=None, confirm_timeout=None)
    broker.ends_at_attach = error
    begun = len(broker.conversation.frames_of(BEGIN))
    with pytest.raises(JmsClientError):
        session.open_sender(Queue("invoices"), None)
    connection.run()
    assert len(broker.conversation.frames_of(BEGIN)) <= begun + 2


class Crossing:
    """A session on Broker-J whose next send to `replies` crosses that queue's deletion."""

    def __init__(self, seed: int, *, is_strict: bool = True) -> None:
        self.broker = DeletingBroker(is_strict=is_strict, credit=10, window=WIDE_WINDOW)
        self.connection = SteppedConnection(self.broker, "broker-j", Random(seed))
        self.session = self.connection.transport.open_session(transacted=False, deadline=None)
        self.sink = RecordingSink()

    def open_sender(self, name: str) -> Sender:
        sender = self.session.open_sender(reply_destination(Queue(name), self.connection.transport.capabilities), None)
        self.connection.run()
        return sender

    def consume(self) -> None:
        self.session.open_receiver(ReceiverSpec(destination=Queue("in")), self.sink, None)

    def cross(self) -> None:
        sender = self.open_sender("replies")
        self.broker.deleted_at_next_message = "replies"
        with pytest.raises(SendError):
            sender.send([content("ID:late")], room_deadline=None, confirm_timeout=None)


@pytest.mark.parametrize("seed", seeds(5))
def test_consumer_that_opens_just_after_a_crossing_gets_the_new_session(seed: int) -> None:
    crossing = Crossing(seed)
    crossing.cross()
    crossing.consume()
    crossing.connection.run()
    crossing.session.check_open()
    assert crossing.sink.closings == []


def test_client_does_not_end_a_session_with_a_consumer() -> None:
    crossing = Crossing(0, is_strict=False)
    crossing.consume()
    crossing.cross()
    crossing.connection.run()
    crossing.session.check_open()
    assert crossing.sink.closings == []


def test_only_a_session_without_a_transaction_is_ended_at_a_crossing(peer, connect) -> None:
    peer.product = "Apache Qpid Broker-J"
    sessions = [connect(peer.url, transacted=transacted).session for transacted in (False, True)]
    assert [session.handle.ends_at_crossed_detach for session in sessions] == [True, False]


def test_consumer_is_told_if_the_broker_ends_its_session_for_a_crossing() -> None:
    crossing = Crossing(0)
    crossing.consume()
    crossing.cross()
    crossing.connection.run()
    assert [type(error) for error in crossing.sink.closings] == [ConnectionLostError]


@pytest.mark.parametrize("is_closed", [False, True])
def test_displaced_sender_attaches_again_only_if_it_is_open(is_closed: bool) -> None:
    crossing = Crossing(0)
    sender = crossing.open_sender("TempQueue1")
    crossing.cross()
    crossing.connection.run()
    crossing.broker.delete("TempQueue1")
    attaches = len(crossing.broker.conversation.frames_of(ATTACH))
    if is_closed:
        sender.close(None)
    with pytest.raises(ConnectionLostError if is_closed else TemporaryQueueGoneError):
        sender.begin([content("ID:1")]).finish(room_deadline=None, confirm_timeout=None)
    assert len(crossing.broker.conversation.frames_of(ATTACH)) == attaches + (not is_closed)
