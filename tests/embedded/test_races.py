"""Tests that racing threads and signals neither lose, duplicate nor strand messages (IF-6, IF-7, IF-9, IF-40)."""

from __future__ import annotations

import itertools
import random
import threading
from collections import Counter

import pytest

from jmsclient.destination import Queue
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Arrival, Outcome, ReceiverSpec, Verb
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from jmsclient_embedded.transport import simulate_connection_loss
from tests.support.embedded.client import Client, Connect, RecordingSink, content, mark_handed_over
from tests.support.embedded.invariants import check
from tests.support.signals import IGNORE_UNRAISABLE, THREAD_TIMEOUT, inject_signals
from tests.support.waiting import TIMEOUT

SENDERS, RECEIVERS, MESSAGES = 3, 4, 600


@pytest.fixture(params=["memory", "store"])
def url(request: pytest.FixtureRequest, url: str, tmp_path: object) -> str:
    return url if request.param == "memory" else f"{url}?store={tmp_path}/races.db"


class MessageLedger:
    """A record of the sent and the accepted message ids."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.sent: set[str] = set()
        self.accepted: Counter[str] = Counter()

    def accept(self, arrivals: list[Arrival]) -> None:
        with self.lock:
            self.accepted.update(str(arrival.content.message_id) for arrival in arrivals)


def run_all(threads: list[threading.Thread]) -> None:
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert not [thread for thread in threads if thread.is_alive()], "it hangs"


def send_some(client: Client, ledger: MessageLedger, number: int, rng: random.Random) -> None:
    remaining = MESSAGES // SENDERS
    sender = client.session.open_sender(Queue("q"), None)
    while remaining:
        batch_size = min(remaining, rng.randint(1, 20))
        remaining -= batch_size
        batch = [content(f"{number}", persistent=rng.random() < 0.5) for _ in range(batch_size)]
        sender.send(batch, room_deadline=None, confirm_timeout=TIMEOUT)
        with ledger.lock:
            ledger.sent.update(str(arrival.message_id) for arrival in batch)


def receive_some(connect: Connect, ledger: MessageLedger, done: threading.Event, rng: random.Random) -> None:
    """Connect, receive, settle, and close or drop the connection, repeatedly until all messages are accepted."""
    while not done.is_set():
        client = connect()
        for _ in range(rng.randint(1, 4)):
            use_receiver(client, ledger, rng)
        if rng.random() < 0.3:
            simulate_connection_loss(client.transport)
        else:
            client.transport.close(None)
        with ledger.lock:
            if len(ledger.accepted) == MESSAGES:
                done.set()


def use_receiver(client: Client, ledger: MessageLedger, rng: random.Random) -> None:
    receiver, sink = client.receiver(demand=rng.randint(1, 30))
    used = 0
    for _ in range(rng.randint(1, 6)):
        fresh = sink.arrivals[used:]
        used += len(fresh)
        kept = [arrival for arrival in fresh if rng.random() < 0.9]
        settle_some(receiver, kept, ledger, rng)
        receiver.request(rng.randint(0, 5))
    if rng.random() < 0.5:
        receiver.drain(None)
    receiver.close(None)
    at_close = len(sink.arrivals)
    settle_some(receiver, sink.arrivals[used:at_close], ledger, rng)
    assert len(sink.arrivals) == at_close, "delivered after close"


def settle_some(receiver: EmbeddedReceiver, arrivals: list[Arrival], ledger: MessageLedger, rng: random.Random) -> None:
    if not arrivals:
        return
    outcome = rng.choice([ACCEPT, ACCEPT, RELEASE, RETRY, Outcome(verb=Verb.RELEASE, delay=0.005)])
    if outcome.verb is not Verb.RELEASE:
        mark_handed_over(receiver, arrivals)
    if outcome is ACCEPT:
        ledger.accept(arrivals)
    receiver.settle(arrivals, outcome)


@pytest.mark.rule("IF-6", "IF-7")
def test_every_message_is_accepted_exactly_once(connect: Connect) -> None:
    seed = random.randrange(1 << 30)
    observer = connect()  # keeps the store open
    observer.admin.create_queue("q", redelivery_limit=-1)  # random retries can exceed any limit
    ledger, done = MessageLedger(), threading.Event()
    threads = [
        threading.Thread(target=send_some, args=(connect(), ledger, number, random.Random(f"{seed}s{number}")))
        for number in range(SENDERS)
    ]
    threads += [
        threading.Thread(target=receive_some, args=(connect, ledger, done, random.Random(f"{seed}r{number}")))
        for number in range(RECEIVERS)
    ]
    run_all(threads)
    check(observer.broker)
    assert observer.states() == [], f"seed {seed}"
    assert ledger.accepted == Counter(ledger.sent), f"seed {seed}"
    numbers = observer.admin.statistics("q")
    assert numbers.messages_received == numbers.messages_acknowledged == MESSAGES


@pytest.mark.rule("IF-18")
def test_drain_racing_senders_loses_no_messages(client: Client) -> None:
    sender = client.session.open_sender(Queue("q"), None)
    stop = threading.Event()
    sent = itertools.count()

    def send() -> None:
        while not stop.is_set():
            sender.send([content(str(next(sent)))], room_deadline=None, confirm_timeout=TIMEOUT)

    sink = RecordingSink()
    receiver = client.session.open_receiver(ReceiverSpec(destination=Queue("q")), sink, None)

    def drain() -> None:
        for _ in range(300):
            receiver.request(3)
            receiver.drain(None)
            seen = len(sink.arrivals)
            receiver.settle(sink.arrivals[-3:], ACCEPT)
            assert len(sink.arrivals) == seen, "delivered after drain"
        stop.set()

    run_all([threading.Thread(target=send), threading.Thread(target=drain)])
    bodies = [str(body) for body in sink.bodies]
    assert bodies == [str(number) for number in range(len(bodies))]


@pytest.mark.rule("IF-40")
@THREAD_TIMEOUT
@IGNORE_UNRAISABLE
@pytest.mark.slow
def test_signal_handler_exceptions_strand_no_messages(client: Client) -> None:
    rng = random.Random(random.randrange(1 << 30))
    client.admin.create_queue("q", redelivery_limit=-1)  # otherwise some messages would be dead-lettered
    sender = client.session.open_sender(Queue("q"), None)
    sink = RecordingSink()
    receiver = client.session.open_receiver(ReceiverSpec(destination=Queue("q")), sink, None)

    def rounds() -> None:
        while True:
            sender.send([content("a"), content("b")], room_deadline=None, confirm_timeout=None)
            receiver.request(2)
            receiver.settle(sink.arrivals[-4:], rng.choice([ACCEPT, RELEASE, RETRY]))
            receiver.drain(None)

    with inject_signals(0.0001, 0.003) as injector:
        for _ in range(300):
            assert injector.interrupts_call(rounds)
    receiver.drain(None)
    check(client.broker)
    receiver.settle(list(sink.arrivals), ACCEPT)
    client.session.close(None)
    numbers = client.admin.statistics("q")
    assert numbers.messages_pending == 0
    assert numbers.messages_received == numbers.messages_current + numbers.messages_acknowledged
    client.session = client.transport.open_session(transacted=False, deadline=None)
    client.send("the broker still works")
    assert client.take(1)
