"""Signals and forks (IF-40).

An exception that a signal handler raises at a random point must not strand a message, hang a call or leave a lock held. A signal
handler may also close a consumer, session or connection.
"""

from __future__ import annotations

import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, IllegalStateError, Session, connect
from jmsclient.events import subscribe
from jmsclient.testing.scripted.backend import ScriptedBackend
from tests.support.signals import (
    IGNORE_UNRAISABLE,
    MIN_INTERRUPTS,
    THREAD_TIMEOUT,
    InjectionPeriod,
    SignalInjector,
    SignalInterrupt,
    inject_signals,
)
from tests.support.waiting import wait_until

pytestmark = THREAD_TIMEOUT
SECONDS = 2.0
BATCH = 2000


class Inbox:
    """Holds a received message, which is assigned without any bytecode at which a signal could interrupt. `post` then counts it."""

    def __init__(self) -> None:
        self.message: Any = None
        self.seen: Counter[str] = Counter()

    def post(self) -> None:
        if self.message is not None:
            self.seen[self.message.text] += 1


def receive_one(session: Session, consumer: Any, inbox: Inbox) -> None:
    inbox.message = consumer.receive(0.02)
    inbox.post()


def iterate_some(session: Session, consumer: Any, inbox: Inbox) -> None:
    for inbox.message in consumer:
        inbox.post()
        if len(inbox.seen) % 20 == 0:
            return


def acknowledge_some(session: Session, consumer: Any, inbox: Inbox) -> None:
    receive_one(session, consumer, inbox)
    if sum(inbox.seen.values()) % 7 == 0:
        session.acknowledge()


def acknowledge_one(session: Session, consumer: Any, inbox: Inbox) -> None:
    receive_one(session, consumer, inbox)
    if inbox.message is not None:
        inbox.message.acknowledge()


CASES = [
    ("receive", AcknowledgeMode.AUTO, receive_one, 10),
    ("receive_without_window", AcknowledgeMode.AUTO, receive_one, 0),
    ("iterate", AcknowledgeMode.AUTO, iterate_some, 10),
    ("acknowledge", AcknowledgeMode.CLIENT, acknowledge_some, 10),
    ("gather", AcknowledgeMode.DUPS_OK, receive_one, 10),
    ("acknowledge_one", AcknowledgeMode.INDIVIDUAL, acknowledge_one, 10),
]


def one_strike(injector: SignalInjector, work: Any, session: Session, consumer: Any, inbox: Inbox) -> None:
    """Repeat `work` until a signal interrupts it."""

    def work_forever() -> None:
        while True:
            work(session, consumer, inbox)

    assert injector.interrupts_call(work_forever)
    inbox.post()


class Supply:
    """Keeps the queue filled and records the id of each sent message."""

    def __init__(self, connection: Connection) -> None:
        self._producer = connection.create_session().create_producer("Q")
        self.sent: dict[str, str] = {}

    def fill(self, seen: int) -> None:
        if len(self.sent) - seen < BATCH:
            texts = [str(number) for number in range(len(self.sent), len(self.sent) + BATCH)]
            self.sent.update(zip(texts, self._producer.send_many(texts), strict=True))


@pytest.mark.rule("IF-40")
@IGNORE_UNRAISABLE
@pytest.mark.parametrize(("mode", "work", "prefetch"), [case[1:] for case in CASES], ids=[case[0] for case in CASES])
@pytest.mark.slow
def test_interrupts_do_not_strand_messages(url: str, mode: AcknowledgeMode, work: Any, prefetch: int) -> None:
    """Every message was delivered, is still on the queue, or is reported in a `struck` event.

    The event covers a message in AUTO mode that was acknowledged, whose receive was interrupted before it returned, and whose
    consumer was then closed.
    """
    inbox = Inbox()
    struck: set[object] = set()
    unsubscribe = subscribe(lambda event: struck.add(event.fields.get("message_id")) if event.name == "struck" else None)
    with connect(url) as filler:
        supply = Supply(filler)
        own_connection = connect(url)
        session = own_connection.create_session(mode)
        consumer = session.create_consumer("Q", prefetch=prefetch)
        interrupts = 0
        period = InjectionPeriod(SECONDS)
        with inject_signals() as injector:
            while period.is_running(interrupts):
                supply.fill(len(inbox.seen))
                one_strike(injector, work, session, consumer, inbox)
                interrupts += 1
                if interrupts % 25 == 0:
                    close_struck(injector, consumer)
                    wait_until(lambda: is_empty(consumer))  # noqa: B023  # the background executor may still be releasing messages
                    consumer = session.create_consumer("Q", prefetch=prefetch)
            if mode is AcknowledgeMode.CLIENT:
                session.acknowledge()
            close_struck(injector, own_connection)
        assert interrupts > MIN_INTERRUPTS
        remaining: set[str | None] = set()
        with filler.create_session() as reading, reading.create_consumer("Q") as last:
            while (message := last.receive(0.5)) is not None:
                remaining.add(message.text)
        unsubscribe()
        missing = [text for text, name in supply.sent.items() if not (inbox.seen[text] or text in remaining or name in struck)]
        assert missing == []


def is_empty(consumer: Any) -> bool:
    counters = consumer._core.intake.counters
    return bool(counters.buffered == counters.held == 0)


def close_struck(injector: SignalInjector, target: Any) -> None:
    """Repeat an interrupted close until it succeeds. Stop interrupting after 200 attempts, so that a busy machine finishes too."""
    attempts = 0
    while not target.closed:
        attempts += 1
        if attempts < 200:
            injector.interrupts_call(target.close)
        else:
            target.close()


@pytest.mark.rule("IF-40")
def test_close_that_is_interrupted_while_it_waits_leaves_no_thread(url, monkeypatch):
    connection = connect(url)
    background = connection._core.background

    def interrupted_call(call):
        background.post(call)
        raise SignalInterrupt

    monkeypatch.setattr(background, "call", interrupted_call)
    with pytest.raises(SignalInterrupt):
        connection.close()
    wait_until(lambda: not background._thread.is_alive())
    assert connection.closed


@pytest.mark.rule("IF-40")
@IGNORE_UNRAISABLE
@pytest.mark.slow
def test_transacted_move_between_queues_is_atomic_despite_interrupts(url: str) -> None:
    """Messages are moved between two queues in transactions. Despite the interrupts, each ends up in exactly one queue."""
    with connect(url) as filler:
        texts = [str(number) for number in range(BATCH)]
        filler.create_session().create_producer("Q").send_many(texts)
        own_connection = connect(url)
        session = own_connection.create_session(AcknowledgeMode.TRANSACTED)
        interrupts = reversals = 0
        period = InjectionPeriod(SECONDS)
        with inject_signals() as injector:
            while period.is_running(interrupts):
                consumer = session.create_consumer("Q" if reversals % 2 == 0 else "R", prefetch=10)
                producer = session.create_producer("R" if reversals % 2 == 0 else "Q")
                while move(injector, session, consumer, producer):
                    interrupts += 1
                    if interrupts % 25 == 0:
                        break
                close_struck(injector, consumer)
                reversals += consumer.read_ahead.fetched == 0  # reverse direction when the source queue is empty
            close_struck(injector, own_connection)
        assert interrupts > MIN_INTERRUPTS
        # Messages that were interrupted too often are in the DLQ.
        unmoved, moved, failed = [texts_of(filler, queue) for queue in ("Q", "R", "DLQ")]
        assert Counter(unmoved + moved + failed) == Counter(texts)
        assert moved or reversals


@pytest.mark.rule("IF-40")
@IGNORE_UNRAISABLE
@pytest.mark.slow_except(1)
def test_interrupted_browser_holds_no_messages(url: str) -> None:
    with connect(url) as filler:
        texts = [str(number) for number in range(300)]
        filler.create_session().create_producer("Q").send_many(texts)
        own_connection = connect(url)
        session = own_connection.create_session()
        interrupts = 0
        period = InjectionPeriod(SECONDS / 2)

        def browse() -> None:
            assert len(list(browser)) == len(texts)

        with inject_signals() as injector:
            while period.is_running(interrupts):
                browser = session.create_browser("Q")
                while period.is_running(interrupts) and not injector.interrupts_call(browse):
                    pass
                interrupts += 1
            assert [message.text for message in session.create_browser("Q")] == texts
            close_struck(injector, own_connection)
        assert interrupts > MIN_INTERRUPTS
        assert texts_of(filler, "Q") == texts


def move(injector: SignalInjector, session: Session, consumer: Any, producer: Any) -> bool:
    """Move messages until a signal interrupts, then roll back and return True. Return False if the source queue is empty."""

    def move_all() -> None:
        while (message := consumer.receive(0.02)) is not None:
            producer.send(message.text)
            session.commit()

    if not injector.interrupts_call(move_all):
        return False
    session.rollback()
    return True


def texts_of(connection: Connection, queue: str) -> list[str | None]:
    texts: list[str | None] = []
    with connection.create_session() as reading, reading.create_consumer(queue) as last:
        while (message := last.receive(0.5)) is not None:
            texts.append(message.text)
    return texts


@pytest.mark.rule("IF-40")
def test_interrupted_close_still_withdraws_demand(
    connection: Connection, other: Connection, put: Callable[..., object], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The application does not call close again, and the receiver stays open for unacknowledged messages.

    New messages must still go to other consumers.
    """
    put("a", "b")
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_consumer("Q", prefetch=10)
    assert consumer.receive(10) is not None

    def struck(*_: object) -> None:
        raise SignalInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(session._core.resources, "close_in_background", struck)
        with pytest.raises(SignalInterrupt):
            consumer.close()
    connection._core.background.call(lambda: None)
    assert consumer.closed
    assert is_empty(consumer)
    put("c")
    texts = [message and message.text for message in map(other.create_session().create_consumer("Q").receive, (10, 10, 0))]
    assert texts == ["b", "c", None]


@pytest.mark.rule("IF-40")
@IGNORE_UNRAISABLE
@pytest.mark.parametrize("resource", ["consumer", "session", "connection"])
@pytest.mark.slow_except(2)
def test_close_from_signal_handler_ends_blocked_receive(url: str, resource: str) -> None:
    """The interrupted receive returns None, and the close completes."""
    own_connection = connect(url)
    session = own_connection.create_session()
    consumer = session.create_consumer("Q")
    target: Any = {"consumer": consumer, "session": session, "connection": own_connection}[resource]

    def close(number: int, frame: Any) -> None:
        if session._core.guard.active_thread and not closed:
            closed.append(True)
            target.close()

    closed: list[bool] = []
    before = signal.signal(signal.SIGALRM, close)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)  # repeats until the receive is waiting
        assert consumer.receive(30) is None
        assert closed
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    wait_until(lambda: target.closed)
    with pytest.raises(IllegalStateError):
        consumer.receive(0)
    own_connection.close()


@IGNORE_UNRAISABLE
def test_ctrl_c_ends_a_receive_without_timeout(connection: Connection) -> None:
    consumer = connection.create_session().create_consumer("Q")
    with inject_signals(0.1, 0.1, raises=KeyboardInterrupt) as injector:
        began = time.monotonic()
        assert injector.interrupts_call(consumer.receive)
        assert time.monotonic() - began < 10


@pytest.mark.rule("IF-40")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_inherited_connection_raises_in_forked_child() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as own_connection:
        session = own_connection.create_session()
        consumer = session.create_consumer("Q")
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            error_text = "nothing was raised"
            try:
                consumer.receive(0)
            except IllegalStateError as error:
                error_text = str(error)
            own_connection.close()
            os.write(writer, error_text.encode())
            os._exit(0)
        os.close(writer)
        assert "fork" in os.read(reader, 1000).decode()
        os.close(reader)
        assert os.waitpid(child, 0)[1] == 0
        assert consumer.receive(0) is None
