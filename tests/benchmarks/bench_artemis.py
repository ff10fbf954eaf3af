"""Compares throughput and CPU time per message with other clients on a real ActiveMQ Artemis.

The client is pinned to one core and the broker to another. These benchmarks need Java and Maven, and some need python-qpid-proton.
A ratio that cannot be measured is reported as left out. See docs/explanation/performance.md.
"""

from __future__ import annotations

from typing import Literal

import artemis_clients as clients
from artemis_clients import DUPS_OK, SHARES, TAKEN, WINDOW, CachedMeasurement, ThroughputMeasurement
from bench_pairs import Ratio

CPU = "µs of CPU a message"
_KB10 = 10240


def pair(
    name: str,
    bytes_: int,
    ours: ThroughputMeasurement,
    theirs: ThroughputMeasurement,
    target: float | None,
    *,
    cpu: float | Literal[False] | None = False,
    mode: str = "AUTO",
) -> list[Ratio]:
    """Return the throughput ratio and, unless `cpu` is False, the CPU ratio of the same runs with `cpu` as its target."""
    our_side, their_side = CachedMeasurement(ours), CachedMeasurement(theirs)
    about = {"bytes": bytes_, "window": WINDOW, "acknowledge": mode}
    full_name = f"Artemis {bytes_} B, {name}"
    ratios = [Ratio(name=full_name, ours=our_side.rate, theirs=their_side.rate, target=target, about=about)]
    if cpu is not False:
        ratios.append(
            Ratio(
                name=f"{full_name}, CPU",
                ours=our_side.cpu,
                theirs=their_side.cpu,
                target=cpu,
                better="lower",
                unit=CPU,
                about=about,
            )
        )
    return ratios


def _receiving(size: int) -> list[Ratio]:
    handler, qpid = (15.0, 2.0) if size == _KB10 else (8.0, 1.2)
    kept, dups = clients.ours(size), clients.ours(size, mode=DUPS_OK)
    return [
        *pair("kept, to proton's MessagingHandler", size, kept, clients.handler(size), handler, cpu=1 / 8),
        *pair("kept, to proton's BlockingReceiver", size, kept, clients.blocking_receiver(size), 8.0),
        *pair("kept, to qpid-jms", size, kept, clients.java_receiving(size, "qpid", "auto"), qpid, cpu=1 / 2),
        *pair("kept, to core-jms", size, dups, clients.java_receiving(size, "core", "dups"), 0.6, mode="DUPS_OK"),
        *pair("taken, to kept", size, clients.ours(size, flags=TAKEN), kept, 1.0, cpu=None),
    ]


def _sending(size: int) -> list[Ratio]:
    sending = clients.our_sending(size)
    return [
        *pair("send_many, to proton's BlockingSender", size, sending, clients.blocking_sender(size), 5.0, mode="confirmed"),
        *pair("send_many, to qpid-jms", size, sending, clients.java_sending(size, "qpid"), 1.5, cpu=None, mode="confirmed"),
    ]


def _ratios() -> list[Ratio]:
    ratios = [ratio for size in SHARES for ratio in _receiving(size)]
    pull = clients.ours(100, prefetch=0, max_count=2000)
    ratios += pair("kept, a window of 1,000, to prefetch=0", 100, clients.ours(100), pull, 10.0)
    return ratios + [ratio for size in SHARES for ratio in _sending(size)]


RATIOS = tuple(_ratios())
