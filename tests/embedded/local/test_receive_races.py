"""Stress tests for receiving under concurrency.

- Ten thousand receives race with sends, timeouts and closes (IF-6).
- Transactions, pauses, quotas, closes and disconnects run at once (IF-5, IF-7, IF-9, IF-10, IF-28, IF-31).
- An exception inside `receive` leaves no demand behind (IF-4).
"""

from __future__ import annotations

import random
import threading
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import connect as connect_publicly
from jmsclient.clock import SystemClock, SystemWakeup
from jmsclient.destination import Queue
from jmsclient.errors import (
    ConnectionLostError,
    DestinationPausedError,
    IllegalStateError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
)
from jmsclient.jms.consumer import MessageConsumer
from jmsclient.transport.contract import ACCEPT, RETRY, Arrival, ReceiverSpec
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.local.session import EmbeddedSession
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.embedded.client import Background, Client, Connect, RecordingSink, content, mark_handed_over
from tests.support.embedded.invariants import check
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.slow

RACES = 10_000
RECEIVERS = 3
TIMEOUTS = (0, 0, 0.0001, 0.0005, 0.002)


class ReceiveRace:
    """The receiving, sending and closing threads that race on one queue."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.sent: list[str] = []
        self.received: list[str] = []
        self.receives = 0
        self.closed = 0
        self.consumers: dict[int, MessageConsumer] = {}
        self.stop = threading.Event()

    def receive(self, worker: int, rng: random.Random) -> None:
        attempts = 0
        with connect_publicly(self.url) as connection:
            while attempts * RECEIVERS < RACES:
                with connection.create_session() as session:
                    consumer = self.consumers[worker] = session.create_consumer("q", prefetch=rng.choice([0, 1, 5]))
                    for _ in range(rng.randint(1, 40)):
                        attempts += 1
                        if not self._receive_one(consumer, rng.choice(TIMEOUTS)):
                            break
        self.receives += attempts

    def _receive_one(self, consumer: MessageConsumer, timeout: float) -> bool:
        try:
            message = consumer.receive(timeout)
        except IllegalStateError:  # closed by the other thread
            return False
        if message is not None:
            self.received.append(str(message.text))
        return True

    def send(self) -> None:
        with connect_publicly(self.url) as connection, connection.create_session() as session:
            producer = session.create_producer("q")
            while not self.stop.is_set():
                if len(self.sent) - len(self.received) < 10:  # keeps the queue short, so that a receiver is usually waiting
                    self.sent.append(f"{len(self.sent)}")
                    producer.send(self.sent[-1])
                else:
                    self.stop.wait(0.0002)

    def close(self, rng: random.Random) -> None:
        while not self.stop.wait(rng.uniform(0.0, 0.002)):
            consumer = self.consumers.get(rng.randrange(RECEIVERS))
            if consumer is not None:
                consumer.close()
                self.closed += 1


@pytest.mark.rule("IF-6")
def test_receives_racing_sends_and_closes_conserve_messages(url: str, client: Client) -> None:
    seed = random.randrange(1 << 30)
    races = ReceiveRace(url)
    helpers = [Background(races.send), Background(lambda: races.close(random.Random(f"{seed}c")))]
    receivers = [
        threading.Thread(target=races.receive, args=(number, random.Random(f"{seed}r{number}"))) for number in range(RECEIVERS)
    ]
    for thread in receivers:
        thread.start()
    for thread in receivers:
        thread.join(60)
    hangs = [thread for thread in receivers if thread.is_alive()]
    races.stop.set()
    for task in helpers:
        task.result()
    assert not hangs, f"seed {seed}: it hangs"
    assert races.receives >= RACES
    check(client.broker)
    with connect_publicly(url) as connection, connection.create_session() as session:
        consumer = session.create_consumer("q")
        rest = []
        while (message := consumer.receive(0)) is not None:
            rest.append(str(message.text))
            assert message.delivery_count == 1, f"seed {seed}: IF-11: {message.text} was only in a window"
    assert Counter(races.received + rest) == Counter(races.sent), f"seed {seed}, {races.closed} closed"
    numbers = client.admin.statistics("q")
    assert (numbers.messages_current, numbers.messages_pending) == (0, 0), f"seed {seed}"


# -- all operations at once ------------------------------------------------------------------------------------------


class ConfirmedMessages:
    """A record of the confirmed sends and accepts."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.sent: list[str] = []
        self.in_doubt: set[str] = set()
        """The ids of messages whose connection may have been lost during the send or commit."""
        self.accepted: list[str] = []
        self.accepted_in_doubt: set[str] = set()


class MixedWorkload:
    """The threads that run all kinds of operations on one queue, each with its own connection."""

    def __init__(self, connect: Connect, url: str, seed: int, rounds: int) -> None:
        self.connect, self.url, self.seed, self.rounds = connect, url, seed, rounds
        self.ledger = ConfirmedMessages()

    def random_for(self, name: str) -> random.Random:
        return random.Random(f"{self.seed}{name}")

    def transact(self, name: str) -> None:
        """Receive and send in transactions that commit, roll back, close, or are disconnected by another thread."""
        rng = self.random_for(name)
        for number in range(self.rounds):
            client = self.connect(self.url)
            session = client.transport.open_session(transacted=True, deadline=None)
            cut = Background(lambda: self._cut(client, rng.uniform(0.0, 0.002))) if rng.random() < 0.1 else None  # noqa: B023
            try:
                self._transaction(session, f"{name}-{number}", rng, may_disconnect=cut is not None)
            except (ConnectionLostError, IllegalStateError, TransactionRolledBackError, DestinationPausedError, SendError):
                pass  # the transaction had no confirmed effect
            except ResourceAllocationError:
                pass
            finally:
                if cut is not None:
                    cut.result()
                client.transport.close(None)

    def _cut(self, client: Client, after: float) -> None:
        threading.Event().wait(after)
        simulate_connection_loss(client.transport)

    def _transaction(self, session: EmbeddedSession, name: str, rng: random.Random, *, may_disconnect: bool) -> None:
        sink = RecordingSink()
        receiver = session.open_receiver(ReceiverSpec(destination=Queue("q")), sink, None)
        receiver.request(rng.randint(1, 4))
        for part in range(rng.randint(1, 3)):
            sent_ids: list[str] = []
            message = content(message_id=f"{name}-{part}", persistent=rng.random() < 0.5)
            deadline = session.broker.clock.deadline(rng.choice([0.0, 0.002]))
            session.open_sender(Queue("q"), None).send([message], room_deadline=deadline, confirm_timeout=TIMEOUT)
            sent_ids.append(str(message.message_id))
            if rng.random() < 0.5:
                receiver.drain(None)
            taken = [arrival for arrival in sink.arrivals if not arrival.settled]
            self._end(session, receiver, taken, sent_ids, rng, may_disconnect=may_disconnect)

    def _end(
        self,
        session: EmbeddedSession,
        receiver: EmbeddedReceiver,
        taken: list[Arrival],
        sent_ids: list[str],
        rng: random.Random,
        *,
        may_disconnect: bool,
    ) -> None:
        mark_handed_over(receiver, taken)
        receiver.settle(taken, ACCEPT)
        if rng.random() < 0.3:
            session.rollback(redelivery_delay=rng.choice([0.0, 0.001]), deadline=None)
            return
        ids = [str(arrival.content.message_id) for arrival in taken]
        if may_disconnect:
            with self.ledger.lock:
                self.ledger.in_doubt.update(sent_ids)
                self.ledger.accepted_in_doubt.update(ids)
        session.commit(None)
        with self.ledger.lock:
            self.ledger.sent += sent_ids
            self.ledger.accepted += ids

    def send(self, name: str) -> None:
        rng = self.random_for(name)
        client = self.connect(self.url)
        sender = client.session.open_sender(Queue("q"), None)
        for number in range(self.rounds * 3):
            message = content(message_id=f"{name}-{number}", persistent=rng.random() < 0.3, priority=rng.choice([4, 4, 9]))
            deadline = client.broker.clock.deadline(rng.choice([0.0, 0.005]))
            try:
                sender.send([message], room_deadline=deadline, confirm_timeout=TIMEOUT)
            except (ResourceAllocationError, DestinationPausedError):
                continue
            with self.ledger.lock:
                self.ledger.sent.append(str(message.message_id))

    def receive(self, name: str) -> None:
        """Receive in non-transacted sessions, accept or retry some messages, and close with the other messages unsettled."""
        rng = self.random_for(name)
        for _ in range(self.rounds):
            client = self.connect(self.url)
            receiver, sink = client.receiver(demand=rng.randint(1, 5))
            for _ in range(rng.randint(1, 3)):
                taken = [arrival for arrival in sink.arrivals if not arrival.settled]
                mark_handed_over(receiver, taken)
                outcome = rng.choice([ACCEPT, ACCEPT, RETRY])
                for arrival in taken:
                    if arrival.tag.delivery is arrival and outcome is ACCEPT:
                        with self.ledger.lock:
                            self.ledger.accepted.append(str(arrival.content.message_id))
                receiver.settle(taken, outcome)
                receiver.request(1)
            client.transport.close(None)

    def operate(self) -> None:
        rng = self.random_for("operator")
        admin = self.connect(self.url).admin
        for _ in range(self.rounds):
            pause = rng.choice(["production", "insertion", "consumption"])
            where = rng.choice(["q", None])
            getattr(admin, f"pause_{pause}")(where)
            if rng.random() < 0.3:
                admin.create_queue("q", messages_maximum=rng.choice([5, 30, -1]), error_destination=None, redelivery_limit=-1)
            getattr(admin, f"resume_{pause}")(where)


@pytest.mark.rule("IF-7", "IF-28", "IF-31")
@pytest.mark.parametrize(("stored", "rounds"), [(False, 1000), (True, 300)], ids=["memory", "store"])
def test_concurrent_transactions_pauses_and_disconnects_conserve_messages(
    connect: Connect, url: str, stored: bool, rounds: int, tmp_path_factory: pytest.TempPathFactory
) -> None:
    seed = random.randrange(1 << 30)
    broker_url = f"{url}?store={tmp_path_factory.mktemp('crowd')}/crowd.db" if stored else url
    observer = connect(broker_url)
    observer.admin.create_queue("q", messages_maximum=20, error_destination=None, redelivery_limit=-1)
    workload = MixedWorkload(connect, broker_url, seed, rounds)
    calls: list[Callable[[], None]] = [
        *(lambda name=name: workload.transact(name) for name in ("t1", "t2")),
        lambda: workload.send("s"),
        lambda: workload.receive("r"),
        workload.operate,
    ]
    threads = [Background(call) for call in calls]
    for task in threads:
        task._thread.join(60)
        task.result()
    check(observer.broker)
    ledger, admin = workload.ledger, observer.admin
    rest = [str(info.message_id) for info in admin.messages("q")]
    assert all(info.state in ("visible", "delayed") for info in admin.messages("q")), f"seed {seed}"
    confirmed = [message_id for message_id in ledger.accepted if message_id not in ledger.accepted_in_doubt]
    assert len(set(confirmed)) == len(confirmed), f"seed {seed}: accepted twice: {Counter(confirmed).most_common(3)}"
    assert not set(confirmed) & set(rest), f"seed {seed}: accepted, and still there"
    lost = set(ledger.sent) - set(ledger.accepted) - ledger.accepted_in_doubt - set(rest)
    assert not lost, f"seed {seed}: lost {sorted(lost)[:5]}"
    unsent = set(rest) - set(ledger.sent) - ledger.in_doubt
    assert not unsent, f"seed {seed}: never sent {sorted(unsent)[:5]}"
    numbers = admin.statistics("q")
    assert numbers.messages_received == numbers.messages_acknowledged + len(rest), f"seed {seed}: {numbers}"
    assert numbers.blocked_senders == numbers.consumers_current == 0, f"seed {seed}: {numbers}"


# -- exceptions inside receive ---------------------------------------------------------------------------------------


class InjectedError(Exception):
    """An exception that a test raises at an unexpected point."""


Injector = Callable[[Any, pytest.MonkeyPatch], None]


def raise_in_receiver(name: str, *, first: bool) -> Injector:
    """Return an injector that makes the receiver's method `name` raise, before it runs if `first` is true and
    otherwise afterwards.
    """

    def inject(consumer: Any, patch: pytest.MonkeyPatch) -> None:
        receiver = consumer._core.intake._receiver
        real = getattr(receiver, name)

        def interrupt(*args: object) -> None:
            patch.undo()
            if not first:
                real(*args)
            raise InjectedError

        patch.setattr(receiver, name, interrupt)

    return inject


def raise_in_wait(consumer: Any, patch: pytest.MonkeyPatch) -> None:
    """Make the consumer's wait raise."""

    class InterruptedWakeup(SystemWakeup):
        def wait(self, timeout: float | None = None) -> bool:
            patch.undo()
            raise InjectedError

    patch.setattr(consumer._core.owner.resources, "wakeup", InterruptedWakeup())


def raise_in_timer(consumer: Any, patch: pytest.MonkeyPatch) -> None:
    """Make the calculation of the remaining timeout raise."""

    def interrupt(*args: object) -> float:
        patch.undo()
        raise InjectedError

    patch.setattr(SystemClock, "remaining", interrupt)


INJECTORS: dict[str, Injector] = {
    "arming the timer": raise_in_timer,
    "the wait": raise_in_wait,
    "before the request": raise_in_receiver("request", first=True),
    "after the request": raise_in_receiver("request", first=False),
    "before the drain": raise_in_receiver("drain", first=True),
    "after the drain": raise_in_receiver("drain", first=False),
}
INJECTOR_CASES = [pytest.param(inject, 0.001 if "drain" in name else TIMEOUT, id=name) for name, inject in INJECTORS.items()]
"""Each injector with its `receive` timeout.

The drain cases need a short timeout, because `receive` drains only after it expires.
"""


@pytest.mark.rule("IF-4")
@pytest.mark.parametrize(("inject", "timeout"), INJECTOR_CASES)
def test_interrupted_receive_leaves_no_demand(
    client: Client, url: str, inject: Injector, timeout: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another consumer must get the next message. Demand left by the interrupted `receive` would strand that message."""
    with connect_publicly(url) as connection, connection.create_session() as session:
        consumer = session.create_consumer("q", prefetch=0)
        inject(consumer, monkeypatch)
        with pytest.raises(InjectedError):
            consumer.receive(timeout)
        wait_until(lambda: not any(consumer.demand for consumer in client.broker.dispatcher.get_queue("q").consumers))
        check(client.broker)
        client.send("next")
        with connect_publicly(url) as other, other.create_session() as another:
            message = another.create_consumer("q", prefetch=0).receive(TIMEOUT)
            assert message is not None
            assert (message.text, message.delivery_count) == ("next", 1)
        assert consumer.receive(0) is None
    check(client.broker)


@pytest.mark.rule("IF-4")
@pytest.mark.parametrize(("inject", "timeout"), INJECTOR_CASES)
def test_receive_after_interruption_gets_next_message(client: Client, url: str, inject: Injector, timeout: float) -> None:
    """Cleaning up the interrupted `receive` must not cancel the demand of the next `receive`."""
    with connect_publicly(url) as connection, connection.create_session() as session:
        consumer = session.create_consumer("q", prefetch=0)
        for number in range(10):
            with pytest.MonkeyPatch.context() as patch:
                inject(consumer, patch)
                with pytest.raises(InjectedError):
                    consumer.receive(timeout)

            def send_late(text: str = f"{number}") -> None:
                threading.Event().wait(0.002)
                client.send(text)

            late = Background(send_late)
            message = consumer.receive(TIMEOUT)
            late.result()
            assert message is not None
            assert (message.text, message.delivery_count) == (f"{number}", 1)
    check(client.broker)


@pytest.mark.rule("IF-4")
def test_sink_exception_strands_no_messages(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    """The receiver owns the delivered messages until it closes, and the broker keeps serving all receivers."""

    def raises(batch: list[Arrival]) -> None:
        raise InjectedError

    receiver, sink = client.receiver(demand=2, on_batch=raises)
    client.send("a", "b", "c")
    sink.wait(2)
    client.take(1)
    check(client.broker)
    receiver.close(None)
    client.session.close(None)
    assert client.states() == [("visible", 0)] * 3
    assert "failed to accept a batch" in caplog.text
