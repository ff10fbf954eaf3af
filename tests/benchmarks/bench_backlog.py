"""Measures a large backlog: the memory per message, and how the cost per message grows compared with a plain deque.

The cost is the CPU time to send one message and receive one while the backlog waits. Variants add delayed messages on the same
queue, other destinations with messages, or idle consumers on another queue.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench_embedded import BODY, connection, fill
from bench_pairs import Ratio, Size, run_in_thread

from jmsclient import Connection

GROWTH_PAIRS = 3  # each fills a queue with a million messages
CYCLES = 20_000
ONE_DAY = 86_400.0


@dataclass(frozen=True, kw_only=True, slots=True)
class BackgroundLoad:
    """The additional load on the broker while growth is measured."""

    delayed: int = 0
    destinations: int = 0
    consumers: int = 0


class MessageStub:
    """An object with as many references as a message has in the broker."""

    __slots__ = ("body", "message_id", "priority", "state")

    def __init__(self, body: str, message_id: str) -> None:
        self.body = body
        self.message_id = message_id
        self.priority = 4
        self.state = 0


def _body(number: int) -> str:
    return f"{number:0100d}"


@contextmanager
def _background_load(conn: Connection, load: BackgroundLoad) -> Iterator[None]:
    session = conn.create_session()
    if load.delayed:
        producer = session.create_producer("queue:///bench", persistent=False, delivery_delay=ONE_DAY)
        producer.send_many([BODY] * load.delayed)
    for number in range(load.destinations):
        session.create_producer(f"queue:///other-{number}", persistent=False).send(BODY)
    waiting = [conn.create_session().create_consumer("queue:///empty") for _ in range(load.consumers)]
    yield
    for consumer in waiting:
        consumer.close()


def _cost(waiting: int, cycles: int, load: BackgroundLoad) -> float:
    """Return the seconds to send and receive one message with a backlog of `waiting` messages."""
    with connection() as conn, _background_load(conn, load):
        producer = conn.create_session().create_producer("queue:///bench", persistent=False)
        fill(conn, map(_body, range(waiting)))

        def cycle() -> float:
            consumer = conn.create_session().create_consumer("queue:///bench")
            started = time.thread_time()
            for number in range(cycles):
                producer.send(_body(number))
                assert consumer.receive(30.0) is not None
            return time.thread_time() - started

        return run_in_thread(cycle) / cycles


def _cost_of_deque(waiting: int, cycles: int) -> float:
    line = deque(MessageStub(_body(number), f"ID:{number}") for number in range(waiting))

    def cycle() -> float:
        started = time.thread_time()
        for number in range(cycles):
            line.append(MessageStub(_body(number), f"ID:{number}"))
            line.popleft()
        return time.thread_time() - started

    return run_in_thread(cycle) / cycles


def _cycles(size: Size) -> int:
    return min(CYCLES, size.messages)


def growth_of_deque(size: Size) -> float:
    """Return the cost per message of a long deque divided by that of a short deque."""
    return _cost_of_deque(size.many, _cycles(size)) / _cost_of_deque(size.few, _cycles(size))


def _growth(name: str, load: BackgroundLoad) -> Ratio:
    def growth(size: Size) -> float:
        return _cost(size.many, _cycles(size), load) / _cost(size.few, _cycles(size), load)

    return Ratio(
        name=f"waiting: growth of cost, {name}, to a deque",
        ours=growth,
        theirs=growth_of_deque,
        target=1.25,
        better="lower",
        unit="times",
        pairs=GROWTH_PAIRS,
        about={"acknowledge": "AUTO", "persistent": False, "threads": 1},
    )


# -- memory -----------------------------------------------------------------------------------------------------------------------


def _resident() -> int:
    """Return the resident memory of this process in bytes. This works only on Linux."""
    for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise RuntimeError("/proc/self/status has no VmRSS")


def _print_bytes_per_message(waiting: int) -> None:
    """Print the bytes per queued message, excluding its body. This runs in a separate process."""
    with connection() as conn:
        fill(conn, [BODY] * 100)
        before = _resident()
        fill(conn, map(_body, range(waiting)))
        print((_resident() - before) / waiting - sys.getsizeof(BODY))


def bytes_beyond_body(size: Size) -> float:
    """Return the resident bytes per queued message, excluding its body, measured in a new process."""
    command = [sys.executable, __file__, str(size.many)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True)
    return max(float(result.stdout), 1.0)


RATIOS = (
    Ratio(
        name="waiting: bytes a message beyond its body",
        ours=bytes_beyond_body,
        target=700.0,
        better="lower",
        unit="bytes",
        pairs=1,
        about={"persistent": False},
    ),
    _growth("alone", BackgroundLoad()),
    _growth("1 delayed", BackgroundLoad(delayed=1)),
    _growth("100 delayed", BackgroundLoad(delayed=100)),
    _growth("10,000 delayed", BackgroundLoad(delayed=10_000)),
    _growth("1,000 destinations", BackgroundLoad(destinations=1_000)),
    _growth("100 waiting consumers", BackgroundLoad(consumers=100)),
)

if __name__ == "__main__":
    _print_bytes_per_message(int(sys.argv[1]))
