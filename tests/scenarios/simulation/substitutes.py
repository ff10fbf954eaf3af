"""Replaces the library's threads, clocks and randomness with simulated versions, so that the library needs no test hooks.

In every library module, names such as `threading` and `time` are rebound to substitutes. A substitute has only the simulated
attributes. If the library starts to use another attribute, a schedule fails with an AttributeError that names it. The patching
cannot be undone, so a simulation needs its own process.
"""

from __future__ import annotations

import asyncio
import base64
import concurrent.futures
import queue
import random
import secrets
import sys
import threading
import time
from collections.abc import Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import cache
from types import SimpleNamespace
from typing import Any

from jmsclient import clock
from jmsclient.history import owner, tokens
from jmsclient.outbox import relay
from jmsclient.trigger.declaration.binding import _takes_transaction
from jmsclient.trigger.execution.threads import DirectMode
from jmsclient.trigger.state import refused_commits
from jmsclient.worker import loops
from jmsclient_embedded.queues.consumer import BrokerConsumer
from tests.scenarios.simulation.event_loop import EventLoop
from tests.scenarios.simulation.scheduler import Lock, Scheduler, SimpleQueue, Thread

_scheduler: Scheduler
_MAIN_THREAD = SimpleNamespace(ident=0)  # No simulated thread is the main thread, because signals are not simulated.


def use(scheduler: Scheduler, seed: int) -> None:
    """Have the library run on this scheduler from now on."""
    global _scheduler
    _scheduler = scheduler
    _install()
    random.seed(seed)
    _takes_transaction.cache_clear()  # The cached handlers would keep up to a thousand schedules in memory.


class LibraryThread(Thread):
    def __init__(self, **settings: Any) -> None:
        super().__init__(_scheduler, **settings)


class LibraryFuture(Future):
    def result(self) -> Any:
        _wait([self])
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        _wait([self], timeout)
        return super().exception(0)


class ProcessDict(dict):
    """Replaces a module's dictionary that is read through `copy`, so that each simulated process sees only its own entries."""

    def __setitem__(self, key, value):
        super().__setitem__(key, (_scheduler.current.process, value))

    def copy(self):
        return {key: value for key, (process, value) in self.items() if process is _scheduler.current.process}


def _wait(futures: Iterable[Future], timeout: float | None = None) -> None:
    deadline = _scheduler.deadline(timeout)
    for future in list(futures):
        done = SimpleQueue(_scheduler)
        future.add_done_callback(done.put)
        with suppress(queue.Empty):
            done.get(max(0.0, deadline - _scheduler.now))


def _get_ident() -> int | None:
    return _scheduler.current.ident


def _monotonic() -> float:
    return _scheduler.now + _scheduler.current.process.monotonic_ahead


def _token(size: int = 8) -> str:
    return random.randbytes(size).hex()


def _url_token(size: int) -> str:
    return base64.urlsafe_b64encode(random.randbytes(size)).rstrip(b"=").decode()


def _is_dead(name: str | None) -> bool:
    """Return whether the process named HOST:NUMBER is known to be dead. Only its own host can detect that (TR-69)."""
    host = _scheduler.current.process.name.partition(":")[0]
    return name in _scheduler.processes and _scheduler.processes[name].dead and name.startswith(host)


SUBSTITUTES = {
    threading: SimpleNamespace(
        Thread=LibraryThread,
        Lock=lambda: Lock(_scheduler),
        RLock=lambda: Lock(_scheduler),  # only a signal handler would re-enter it
        get_ident=_get_ident,
        current_thread=lambda: _scheduler.current,
        main_thread=lambda: _MAIN_THREAD,
    ),
    threading.get_ident: _get_ident,
    queue: SimpleNamespace(SimpleQueue=lambda: SimpleQueue(_scheduler), Empty=queue.Empty),
    time: SimpleNamespace(monotonic=_monotonic, time=lambda: _scheduler.now + _scheduler.current.process.wall_ahead),
    clock.monotonic: _monotonic,
    asyncio: SimpleNamespace(**{**vars(asyncio), "new_event_loop": lambda: EventLoop(_scheduler)}),
    Future: LibraryFuture,
    concurrent.futures.wait: _wait,
    concurrent: SimpleNamespace(futures=SimpleNamespace(**{**vars(concurrent.futures), "wait": _wait})),
    secrets: SimpleNamespace(token_hex=_token, token_urlsafe=_url_token),
    tokens.new_token: _token,
    owner.this_process: lambda: _scheduler.current.process.name,
    owner.is_dead: _is_dead,
}


@cache
def _install() -> None:
    by_identity = {id(real): substitute for real, substitute in SUBSTITUTES.items()}
    for names in [vars(module) for name, module in sys.modules.items() if name.startswith("jmsclient")]:
        names.update({name: by_identity[id(value)] for name, value in names.items() if id(value) in by_identity})
    for subclass in threading.Thread.__subclasses__():
        if subclass.__module__.startswith("jmsclient"):
            subclass.__bases__ = (LibraryThread,)
    refused_commits._committing = ProcessDict()
    relay.POLL_INTERVAL = 2.0  # idle polls would take most of a schedule's time
    loops.PING_INTERVAL = 10.0  # and so would pings
    DirectMode.__init__.__defaults__ = (_monotonic,)
    BrokerConsumer.__hash__ = lambda consumer: (
        consumer.owner.number
    )  # The broker iterates over sets of consumers, whose order would otherwise depend on memory addresses.
