"""Measures receiving over AMQP from a peer that only sends (firehose.py).

The unit is messages per second of client CPU time, so brokers and other processes do not affect the result. The baselines are the
bare engine (no JMS session, buffer or acknowledge modes) and proton's MessagingHandler.
"""

from __future__ import annotations

import atexit
import subprocess
import sys
import time
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Any

from bench_pairs import Ratio, Size, require_proton, run_in_thread

import jmsclient
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.header import HeaderCache
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.connection.connector import try_addresses
from jmsclient_amqp.connection.settings import parse_endpoint
from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.delivery_states import ACCEPT
from jmsclient_amqp.engine.performatives import Source, Target
from jmsclient_amqp.products.profiles import GENERIC

WINDOW = 1000
SIZES = (100, 1024, 10240)


@lru_cache
def firehose(size: int) -> str:
    """Start firehose.py and return its URL. It exits when this process ends, even if this process is killed."""
    program = Path(__file__).with_name("firehose.py")
    process = subprocess.Popen([sys.executable, str(program), str(size)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    port = int(process.stdout.readline())

    def end() -> None:
        process.communicate()

    atexit.register(end)
    return f"amqp://127.0.0.1:{port}?idle_timeout=0"


def _rate(count: int, read: Callable[[int], None]) -> float:
    """Return messages per second of CPU time, summed over all threads."""

    def timed() -> float:
        started = time.process_time()
        read(count)
        return count / (time.process_time() - started)

    return run_in_thread(timed)


def ours(bytes_: int, *, taken: bool) -> Callable[[Size], float]:
    def measured(size: Size) -> float:
        with jmsclient.connect(firehose(bytes_)) as connection:
            name = "queue:///firehose" + ("?readAheadAllowed=YES" if taken else "")
            consumer = connection.create_session().create_consumer(name, prefetch=WINDOW)
            messages = iter(consumer)
            next(messages)

            def read(count: int) -> None:
                for _ in range(count):
                    message = next(messages)
                    message.message_id  # noqa: B018
                    message.body  # noqa: B018

            return _rate(size.messages, read)

    return measured


def bare(bytes_: int) -> Callable[[Size], float]:
    """Measure the engine alone, with a blocking socket and the same message decoding as the client."""

    def measured(size: Size) -> float:
        settings = parse_endpoint(jmsclient.transport.registry.parse_url(firehose(bytes_)))
        clock = jmsclient.clock.SYSTEM_CLOCK
        connection = try_addresses(settings, clock, None, lambda connection, *_: connection)
        connection.settimeout(None)
        engine = Engine(container="bare")
        engine.open()
        link = engine.session().receiver("bare", Source("firehose"), Target("bare"))
        link.grant(WINDOW)
        headers = HeaderCache()

        def write() -> None:
            while (data := engine.pending()) is not None:
                engine.sent(connection.send(data))

        def read(count: int) -> None:
            received = credit_due = 0
            while received < count:
                write()
                engine.feed(connection.recv_into(engine.incoming))
                for first, messages, _ in link.take().runs:
                    for raw in messages:
                        at = scan(raw)
                        content = AmqpContent(raw, at, headers.header_at(raw, at.header), GENERIC, False, None)
                        content.message_id  # noqa: B018
                        content.body()
                    received += len(messages)
                    credit_due += len(messages)
                    link.settle(list(range(first, first + len(messages))), ACCEPT)
                if credit_due >= WINDOW // 4:
                    link.grant(credit_due)
                    credit_due = 0

        try:
            return _rate(size.messages, read)
        finally:
            connection.close()

    return measured


def handler(bytes_: int) -> Callable[[Size], float]:
    """Measure proton's MessagingHandler with the same prefetch window, reading each id and body."""

    def measured(size: Size) -> float:
        require_proton()
        from proton.handlers import MessagingHandler
        from proton.reactor import Container

        count = min(size.messages, 10_000)

        class CountingHandler(MessagingHandler):  # type: ignore[misc]
            def __init__(self) -> None:
                super().__init__(prefetch=WINDOW)
                self.received = 0

            def on_start(self, event: Any) -> None:
                connection = event.container.connect(firehose(bytes_).partition("?")[0], reconnect=False)
                event.container.create_receiver(connection, "firehose")

            def on_message(self, event: Any) -> None:
                event.message.id  # noqa: B018
                event.message.body  # noqa: B018
                self.received += 1
                if self.received == count:
                    event.connection.close()

        return _rate(count, lambda _: Container(CountingHandler()).run())

    return measured


def _ratios() -> tuple[Ratio, ...]:
    unit = "messages/s of CPU"
    handlers = {100: 8.0, 1024: 8.0, 10240: 15.0}
    ratios: list[Ratio] = []
    for size in SIZES:
        about = {"bytes": size, "window": WINDOW, "acknowledge": "AUTO"}
        kept = ours(size, taken=False)
        for theirs, name, target in (
            (bare(size), "the engine driven bare", 0.5),
            (handler(size), "proton's MessagingHandler", handlers[size]),
        ):
            full_name = f"AMQP {size} B, kept, to {name}"
            ratios.append(Ratio(name=full_name, ours=kept, theirs=theirs, target=target, unit=unit, about=about))
    taken = ours(100, taken=True)
    ratios.append(Ratio(name="AMQP 100 B, taken, to kept", ours=taken, theirs=ours(100, taken=False), target=1.0, unit=unit))
    return tuple(ratios)


RATIOS = _ratios()
