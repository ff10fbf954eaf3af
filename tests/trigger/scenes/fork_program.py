"""A program for test_forked_children.py that forks in each kind of application callback.

Each scenario handles three messages. The message body determines how the child exits, and the parent waits for the child. The only
argument is a folder. The program writes each scenario's log to the file `SCENARIO` in that folder, and its standard error to
`SCENARIO.err`.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import jmsclient
from jmsclient import AcknowledgeMode, Delivery, Message, ResolverRequest, Session, Status, TransientError, Worker
from jmsclient.options import TriggerOptions

FOLDER = Path(sys.argv[1])
BODIES = ["return", "raise", "exit"]
WARM_UP = "warm"
"""The body of warm-up messages. The handler returns immediately for them, so that the trigger switches to direct mode."""
done: list[str] = []
"""The bodies whose handlers have finished in this process, or are about to finish."""
LOG_FD = 50
"""The file descriptor of the scenario's log."""


def log(text: str) -> None:
    os.write(LOG_FD, f"{text}\n".encode())


def fork(body: str) -> bool:
    """Fork, and return True in the child. The parent waits for the child and logs its exit code."""
    log(f"ran {body}")
    child = os.fork()
    if not child:
        if body == "raise":
            raise ValueError("raised in the child")
        if body == "exit":
            sys.exit(7)
        return True
    log(f"{body} {os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])}")
    done.append(body)
    return False


def plain(body: str) -> None:
    if body != WARM_UP:
        fork(body)


def with_delivery(body: str, delivery: Delivery) -> None:
    delivery.send("queue:///sent", body)
    fork(body)


def with_session(body: str, session: Session) -> None:
    session.create_producer("queue:///sent").send(body)
    fork(body)


def batch(bodies: list[str], deliveries: list[Delivery]) -> None:
    for body, delivery in zip(bodies, deliveries, strict=True):
        delivery.send("queue:///sent", body)
    any(fork(body) for body in bodies)  # the child stops after its own fork


async def asynchronous(body: str, delivery: Delivery) -> None:
    delivery.send("queue:///sent", body)
    await asyncio.sleep(0)
    fork(body)


async def awaiting(body: str) -> None:
    if fork(body):
        await asyncio.sleep(0)  # yield to the event loop, which also holds the other handlers
        log("went on in the child")


def pooled(body: str) -> None:
    log(f"ran {body}")
    context = multiprocessing.get_context("fork")
    with context.Pool(2) as pool:
        assert pool.map(abs, [-1, -2]) == [1, 2]
    process = context.Process(target=sys.exit, args=(len(body),))
    process.start()
    process.join()
    log(f"{body} {process.exitcode}")
    done.append(body)


def resolve(request: ResolverRequest) -> Status:
    fork(str(request.message.body))
    return Status.DUPLICATE


def activation(message: Message) -> str:
    fork(str(message.body))
    return str(message.body)


def fails_once(body: str) -> None:
    if not done:
        raise TransientError(body)
    done.append(body)


def monitor() -> bool:
    return any(fork(body) for body in BODIES) or True  # the child stops after its own fork


def listener(message: Message) -> None:
    fork(str(message.body))


def nothing(body: str) -> None:
    """Do nothing. In these scenarios the resolver or the activation function forks."""


SCENARIOS: dict[str, tuple[Callable[..., Any], dict[str, Any]]] = {
    "inline": (plain, {}),
    "threads": (plain, {"concurrency": 3}),
    "quick": (plain, {"concurrency": 3}),
    "delivery": (with_delivery, {}),
    "batch": (batch, {"batch": 2, "concurrency": 2}),
    "transacted": (with_session, {"transacted": True}),
    "async": (asynchronous, {"concurrency": 3}),
    "awaiting": (awaiting, {"concurrency": 3}),
    "pool": (pooled, {}),
    "resolver": (nothing, {"resolver": resolve}),
    "monitor": (
        fails_once,
        {"on_retry_failure": "suspend", "monitor": monitor, "options": TriggerOptions(monitor_interval=0.01)},
    ),
}


def work(scenario: str, url: str) -> None:
    history = None if scenario == "resolver" else f"sqlite:{FOLDER / scenario}.history"
    worker = Worker(url, history=history, name="forks")
    if scenario == "activation":
        worker.join(["queue:///q", "queue:///r"], "xor", activation=activation, name="join")(nothing)
    else:
        function, settings = SCENARIOS[scenario]
        worker.trigger("queue:///q", **settings)(function)
    with worker:
        wait(2 * len(BODIES) if scenario == "monitor" else len(BODIES))


def listen(url: str) -> None:
    with jmsclient.connect(url) as connection, connection.create_session() as session:
        session.create_consumer("queue:///q").listener = listener
        wait(len(BODIES))


def wait(number: int) -> None:
    while len(done) < number:
        time.sleep(0.01)


def remaining_bodies(url: str, queue: str) -> list[str]:
    with jmsclient.connect(url) as connection, connection.create_session() as session:
        return sorted(str(message.body) for message in session.create_browser(queue))


def run(scenario: str) -> None:
    url = f"embedded:?store={FOLDER / scenario}.db"
    with jmsclient.connect(url) as connection, connection.create_session(AcknowledgeMode.CLIENT) as session:
        session.create_producer("queue:///q").send_many([WARM_UP] * 500 * (scenario == "quick") + BODIES)
        if scenario == "resolver":  # the resolver is called only for redelivered messages
            consumer = session.create_consumer("queue:///q")
            assert all(consumer.receive(30.0) for _ in BODIES)
            session.recover()
    if scenario == "listener":
        listen(url)
    else:
        work(scenario, url)
    log(f"left {remaining_bodies(url, 'queue:///q')}")
    log(f"sent {remaining_bodies(url, 'queue:///sent')}")


for scenario in (*SCENARIOS, "activation", "listener"):
    done.clear()
    for name, descriptor in ((scenario, LOG_FD), (f"{scenario}.err", 2)):
        opened = os.open(FOLDER / name, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.dup2(opened, descriptor)
        os.close(opened)
    run(scenario)
