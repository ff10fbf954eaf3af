"""Random interleavings of stop, start, close, listener changes and receive from four threads.

The test makes 1,000 runs in AUTO mode and fewer in the other acknowledge modes, which add their own calls. A random seed determines
the plan of each run: the actions of each thread and the delay before each action. The threads meet at a barrier before every step,
so the actions of one step run concurrently.

No call may hang. Afterwards, every message must have been delivered with consecutive delivery counts, or remain on the queue with
the next count, or have been counted as discarded. A failure reports its seed, and `SEED=… pytest …` repeats the run.

Rules: RA-16, RA-20, RA-21, RA-22, RA-23, RA-26, IF-5, IF-6.
"""

from __future__ import annotations

import os
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, ConsumerOptions, IllegalStateError, Message, MessageConsumer, connect
from tests.support.random_cases import tries
from tests.support.waiting import TIMEOUT

RUNS = {mode: 1000 if mode is AcknowledgeMode.AUTO else 150 for mode in AcknowledgeMode}
THREADS = 4
STEPS = 6
MESSAGES = 12
POLICIES = ("DELIVER_ALL", "DELIVER_CURRENT")
ACTIONS = ("stop", "start", "start", "close", "listen", "silence", "receive", "receive", "receive", "open", "quiesce")
MODE_ACTIONS = {
    AcknowledgeMode.AUTO: (),
    AcknowledgeMode.DUPS_OK: ("recover",),
    AcknowledgeMode.CLIENT: ("receive", "acknowledge", "acknowledge", "recover", "recover"),
    AcknowledgeMode.INDIVIDUAL: ("receive", "acknowledge one", "acknowledge one", "acknowledge", "recover", "recover"),
    AcknowledgeMode.TRANSACTED: ("receive", "commit", "commit", "rollback", "rollback"),
}


@pytest.fixture
def _frequent_thread_switches() -> Iterator[None]:
    """Make the interpreter switch threads 100 times as often as by default."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(0.00005)
    yield
    sys.setswitchinterval(before)


class Run:
    """Executes one random plan on one session."""

    def __init__(self, connection: Connection, mode: AcknowledgeMode, seed: int) -> None:
        self.rng = random.Random(seed)
        self.connection = connection
        self.session = connection.create_session(mode)
        self.queue = f"Q{seed}"
        self.sent = [f"{'p' if self.rng.random() < 0.5 else 'n'}{number}" for number in range(MESSAGES)]
        self.actions = ACTIONS + MODE_ACTIONS[mode]
        self.seen: list[Message] = []
        self.consumers: list[MessageConsumer] = []
        self.errors: list[BaseException] = []
        self.plans = [[self._step() for _ in range(STEPS)] for _ in range(THREADS)]
        self._barrier = threading.Barrier(THREADS)
        self._calls: dict[str, Callable[[], Any]] = {
            "stop": connection.stop,
            "start": connection.start,
            "close": lambda: self.consumer.close(timeout=TIMEOUT),
            "listen": lambda: setattr(self.consumer, "listener", self.on_message),
            "silence": lambda: setattr(self.consumer, "listener", None),
            "receive": self.receive,
            "open": self.open,
            "quiesce": lambda: self.consumer.quiesce(),
            "acknowledge": self.session.acknowledge,
            "acknowledge one": lambda: self.seen and self.seen[-1].acknowledge(),
            "recover": self.session.recover,
            "commit": self.session.commit,
            "rollback": self.session.rollback,
        }
        self.put()
        self.open()

    def _step(self) -> tuple[str, float]:
        return self.rng.choice(self.actions), self.rng.choice((0.0, 0.0, 0.0001, 0.0005))

    @property
    def consumer(self) -> MessageConsumer:
        return self.consumers[-1]

    def put(self) -> None:
        with self.connection.create_session() as session:
            for text in self.sent:
                session.create_producer(self.queue, persistent=text[0] == "p").send(text)

    def open(self) -> None:
        policy = POLICIES[len(self.consumers) % 2]
        uri = f"queue:///{self.queue}?readAheadAllowed=YES&readAheadClosePolicy={policy}"
        options = ConsumerOptions(read_ahead_messages=4)
        self.consumers.append(self.session.create_consumer(uri, options=options))

    def on_message(self, message: Message) -> None:
        self.seen.append(message)

    def receive(self) -> None:
        message = self.consumer.receive(0.001)
        if message is not None:
            self.seen.append(message)

    # -- the run ------------------------------------------------------------------------------------------------------

    def execute(self) -> None:
        threads = [threading.Thread(target=self._work, args=(plan,), daemon=True) for plan in self.plans]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(TIMEOUT)
        assert not any(thread.is_alive() for thread in threads), "a thread hangs"
        assert self.errors == []

    def _work(self, plan: list[tuple[str, float]]) -> None:
        for action, delay in plan:
            self._barrier.wait(TIMEOUT)
            if delay:
                time.sleep(delay)
            try:
                self._calls[action]()
            except IllegalStateError:  # expected if the consumer is closed or another thread is using the session
                pass
            except BaseException as error:  # the main thread fails the test
                self.errors.append(error)

    def check(self) -> None:
        """Check that no message was lost or duplicated, and that every delivery count is correct."""
        self.connection.start()
        self.session.close(TIMEOUT)
        remaining = self.remaining_messages()
        delivered = sum(consumer.read_ahead.delivered for consumer in self.consumers)
        discarded = sum(consumer.read_ahead.discarded_on_close for consumer in self.consumers)
        assert delivered == len(self.seen)
        counts: dict[str, list[int]] = {text: [] for text in self.sent}
        for message in self.seen:
            counts[str(message.text)].append(message.delivery_count)
        for text, seen in counts.items():
            assert sorted(seen) == list(range(1, len(seen) + 1)), (text, seen)
        for text, count in remaining:
            assert count == len(counts[text]) + 1, (text, count, counts[text])
        missing = [text for text, seen in counts.items() if not seen and text not in dict(remaining)]
        assert len(remaining) == len(dict(remaining))
        assert len(missing) == discarded, (missing, discarded)
        assert all(text[0] == "n" for text in missing), missing  # persistent messages are never discarded

    def remaining_messages(self) -> list[tuple[str, int]]:
        messages = []
        with self.connection.create_session() as session, session.create_consumer(self.queue) as consumer:
            while (message := consumer.receive(0)) is not None:
                messages.append((str(message.text), message.delivery_count))
        return messages


@pytest.mark.rule("RA-26")
@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("_frequent_thread_switches")
@pytest.mark.parametrize("mode", list(AcknowledgeMode), ids=lambda mode: mode.name)
def test_random_calls_from_four_threads_neither_hang_nor_lose_messages(url: str, mode: AcknowledgeMode) -> None:
    fixed_seed = os.environ.get("SEED")
    first = int(fixed_seed) if fixed_seed else random.getrandbits(32)
    with connect(url) as connection:
        for seed in range(first, first + (1 if fixed_seed else tries(RUNS[mode]))):
            run = Run(connection, mode, seed)
            try:
                run.execute()
                run.check()
            except BaseException as error:
                plans = "\n".join(" ".join(action for action, _ in plan) for plan in run.plans)
                raise AssertionError(f"SEED={seed}: {error}\n{plans}") from error
