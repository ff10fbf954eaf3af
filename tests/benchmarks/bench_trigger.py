"""Compares a trigger that has a Redis history with hand-written redis-py loops and with the history's Lua script alone.

The handlers do nothing, and the messages wait on an embedded broker. This file starts a Redis server without fsync. It also
compares the cost of a duplicate with the cost of a new message.
"""

from __future__ import annotations

import atexit
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import cache
from itertools import count
from typing import Any

import redis
from bench_pairs import Ratio, Size, run_in_thread

import jmsclient
from jmsclient import Message, Worker
from jmsclient.history import open_history
from jmsclient.history.redis.encoding import escaped
from jmsclient.history.redis.scripts import SCRIPT, SHA
from jmsclient.history.tokens import new_token

Q = "queue:///bench"
MESSAGE_DIVISOR = 10  # These benchmarks use fewer messages, because the baselines make round trips for each.
GROUP = 32
_names = count(1)


@cache
def redis_port() -> int:
    """Start a Redis server that stops with this process, and return its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = int(free.getsockname()[1])
    folder = tempfile.mkdtemp(prefix="bench-redis-")
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", folder]
    command += ["--appendonly", "yes", "--appendfsync", "no"]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def end() -> None:
        server.terminate()
        server.wait(10)
        shutil.rmtree(folder, ignore_errors=True)

    atexit.register(end)
    for _ in range(200):
        try:
            redis.Redis(port=port).ping()
        except redis.exceptions.RedisError:
            time.sleep(0.05)
        else:
            break
    return port


def client() -> redis.Redis:
    """Return a Redis client with default settings."""
    return redis.Redis(port=redis_port())


def flushed() -> redis.Redis:
    conn = client()
    conn.flushall()
    return conn


def messages(size: Size) -> int:
    return max(100, size.messages // MESSAGE_DIVISOR)


# -- jmsclient -------------------------------------------------------------------------------------------------------


class Run:
    """Times a trigger on `number` queued messages, from the first handler call to the last completion."""

    def __init__(
        self,
        number: int,
        *,
        history: bool = True,
        compact: bool = False,
        wait: float = 0.0,
        copies: int = 1,
        poll_interval: float = 0.001,
        **settings: Any,
    ) -> None:
        """Run the trigger. `poll_interval` is the seconds between checks for completion, each of which costs CPU time."""
        flushed().close()
        url = f"redis://127.0.0.1:{redis_port()}/0" + "?compact=yes" * compact  # older releases refuse the option
        name = f"bench-{next(_names)}"
        broker_url = f"embedded:{name}"
        with jmsclient.connect(broker_url) as conn, open_history(url, namespace=name) as store:
            producer = conn.create_session().create_producer(Q, persistent=False)
            for _ in range(copies):
                producer.send_many([Message("x" * 100, properties={"uuid": str(index)}) for index in range(number)])
            worker = Worker(broker_url, name=name, history=store if history else None)

            start_times: list[tuple[float, float]] = []

            @worker.trigger(Q, prefetch=1000, **settings)
            def handle(message: Message) -> None:
                if not start_times:
                    start_times.append((time.perf_counter(), time.process_time()))
                if wait:
                    time.sleep(wait)

            worker.start()
            counters = worker.triggers[Q].pipeline.counters
            self._poll_until(lambda: counters.completed >= number, poll_interval)
            started, cpu = start_times[0]
            self.seconds_of_new = time.perf_counter() - started
            self.cpu = time.process_time() - cpu
            self._poll_until(lambda: counters.completed + counters.duplicate >= number * copies, poll_interval)
            self.seconds = time.perf_counter() - started
            worker.stop()

    @staticmethod
    def _poll_until(done: Callable[[], bool], poll_interval: float) -> None:
        while not done():
            time.sleep(poll_interval)


def trigger(**settings: Any) -> Callable[[Size], float]:
    """Return a measurement of messages per second."""
    return lambda size: messages(size) / Run(messages(size), **settings).seconds


def trigger_cpu(**settings: Any) -> Callable[[Size], float]:
    """Return a measurement of this process's CPU seconds per message."""
    return lambda size: Run(messages(size), poll_interval=0.02, **settings).cpu / messages(size)


def duplicate_cost(size: Size) -> float:
    """Return the seconds per duplicate. All messages are sent once, and then all are sent again."""
    run = Run(messages(size), copies=2, concurrency=32)
    return (run.seconds - run.seconds_of_new) / messages(size)


def new_cost(size: Size) -> float:
    return Run(messages(size), concurrency=32).seconds / messages(size)


# -- baselines -------------------------------------------------------------------------------------------------------


def set_and_set(size: Size) -> float:
    """Measure the usual hand-written loop: SET NX before the work and SET after it."""

    def loop() -> float:
        conn, number = flushed(), messages(size)
        started = time.perf_counter()
        for index in range(number):
            key = f"h:{index}"
            if conn.set(key, "P", nx=True, ex=600):
                conn.set(key, "C", ex=600)
        return number / (time.perf_counter() - started)

    return run_in_thread(loop)


CLAIM = """local now = redis.call('TIME')
if redis.call('SET', KEYS[1], ARGV[1] .. ':' .. now[1] + ARGV[2], 'NX', 'EX', ARGV[3]) then return 1 end
return redis.call('GET', KEYS[1])"""
COMPLETE = """local held = redis.call('GET', KEYS[1])
if held and string.sub(held, 1, #ARGV[1]) == ARGV[1] then redis.call('SET', KEYS[1], 'C', 'EX', ARGV[2]) return 1 end
return 0"""


def with_token(size: Size) -> float:
    """Measure a correct hand-written loop, with an owner token, server time and two TTLs. It runs two scripts per message."""

    def loop() -> float:
        conn, number = flushed(), messages(size)
        claim, complete = conn.register_script(CLAIM), conn.register_script(COMPLETE)
        started = time.perf_counter()
        for index in range(number):
            key, token = f"h:{index}", new_token()
            if claim(keys=[key], args=[token, 60, 86400]) == 1:
                complete(keys=[key], args=[token, 86400])
        return number / (time.perf_counter() - started)

    return run_in_thread(loop)


def bare_script(group: int, measure: Callable[[], float]) -> Callable[[Size], float]:
    """Return a measurement of the history's Lua script alone, in seconds per message on the timer `measure`.

    Each call through redis-py carries `group` completions and `group` claims.
    """

    def loop(size: Size) -> float:
        conn, number = flushed(), messages(size)
        conn.script_load(SCRIPT)
        run_id = conn.info("server")["run_id"]
        prefix = f"jmsclient:entry:{{bench:{escaped(Q)}}}:uuid:"
        started = measure()
        before: list[tuple[str, str]] = []
        for start in range(0, number + group, group):
            claims = [(str(index), new_token()) for index in range(start, min(number, start + group))]
            keys = [prefix + id_ for id_, _ in (*before, *claims)]
            done = (4, "complete", 1, 86400000, "done")
            claim = (12, "claim", 1, 86400000, 60000000, 0, "=host:1", "", 0, 1, 1, "", 2592000000)
            arguments: list[Any] = [2, *done, *claim]
            for setting, run in ((1, before), (2, claims)):
                if run:
                    arguments += (setting, len(run), *(token for _, token in run))
            if keys:
                fixed = ("jmsclient:triggers:bench", "jmsclient:mark:bench", "jmsclient:parked:{bench}", "jmsclient:entry:{bench}/")
                conn.execute_command("EVALSHA", SHA, 4 + len(keys), *fixed, *keys, 1, run_id, 0, 0, "w0", 0, "", *arguments)
            before = claims
        return (measure() - started) / number

    return lambda size: run_in_thread(lambda: loop(size))


def rate(cost: Callable[[Size], float]) -> Callable[[Size], float]:
    return lambda size: 1.0 / cost(size)


RATIOS = (
    Ratio(
        name="trigger: history on, 32 handlers, to SET NX and SET one by one",
        ours=trigger(concurrency=32),
        theirs=set_and_set,
        target=8.0,
    ),
    Ratio(
        name="trigger: its processor time, to the bare script with groups of 32",
        ours=trigger_cpu(concurrency=32),
        theirs=bare_script(GROUP, time.process_time),
        target=2.5,
        better="lower",
        unit="s/message",
    ),
    Ratio(
        name="trigger: micro_batch 16, to SET NX and SET one by one",
        ours=trigger(concurrency=32, micro_batch=16),
        theirs=set_and_set,
        target=12.0,
    ),
    Ratio(
        name="trigger: micro_batch 16, to the rate of the bare script, groups of 512",
        ours=trigger(concurrency=32, micro_batch=16),
        theirs=rate(bare_script(GROUP * 16, time.perf_counter)),
        target=0.5,
    ),
    Ratio(
        name="trigger: serial, to token, store time and two lifetimes by hand",
        ours=trigger(),
        theirs=with_token,
        target=1.3,
    ),
    Ratio(
        name="trigger: a duplicate that is known, to a new message",
        ours=duplicate_cost,
        theirs=new_cost,
        target=0.5,
        better="lower",
        unit="s/message",
    ),
    Ratio(
        name="trigger: history on, to the same without a history",
        ours=trigger(concurrency=32),
        theirs=trigger(concurrency=32, history=False),
    ),
)
