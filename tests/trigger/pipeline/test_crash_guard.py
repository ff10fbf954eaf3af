"""A message that kills the worker does not take its prefetched neighbours along (TR-58)."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient import Message, Worker
from jmsclient.history import Claim, DocumentHistory, open_history
from jmsclient.testing import ScriptedBackend
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-58")
Q = "queue:///photos"


@pytest.fixture
def history(tmp_path: Path) -> Iterator[DocumentHistory]:
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as opened:
        yield opened


def after_crashes(backend: ScriptedBackend, history: DocumentHistory, crashes: int) -> None:
    """Leave the queue and the history as they are after "huge" has killed that many workers."""
    for number in range(crashes):
        history.exchange([Claim(trigger=Q, id="huge", source="uuid", token=f"dead-{number}", lease=0.0, take_over=True)])
    backend.deliver(Q, [Message(name, properties={"uuid": name}) for name in ("huge", "a", "b")], delivery_count=crashes + 1)


def test_delivery_limit_spares_messages_that_never_started(backend: ScriptedBackend, history: DocumentHistory) -> None:
    after_crashes(backend, history, 3)
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, in_doubt="run", max_deliveries=3, error_destination="errors")
    def resize(name: str) -> None:
        ran.append(name)

    with worker:
        wait_until(lambda: len(backend.settlements) == 3)
    assert (ran, [letter.body() for letter in backend.waiting("errors")]) == (["a", "b"], ["huge"])


@pytest.mark.parametrize("crashes", [1, 2])
def test_only_message_that_crashed_twice_runs_alone(backend: ScriptedBackend, history: DocumentHistory, crashes: int) -> None:
    after_crashes(backend, history, crashes)
    started: list[str] = []
    finish = threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, in_doubt="run", concurrency=3, prefetch=20)
    def resize(name: str) -> None:
        started.append(name)
        finish.wait(TIMEOUT)

    with worker:
        wait_until(lambda: len(started) == (3 if crashes == 1 else 1))
        held, demand = len(backend.unsettled(Q)), backend.demand(Q)
        finish.set()
        wait_until(lambda: len(backend.settlements) == 3 and backend.demand(Q) > 1)
    assert held == 3 if crashes == 1 else (held, demand) == (1, 0)


@pytest.mark.parametrize("duplicates", [1, 3])
def test_suspect_runs_alone_behind_duplicates(backend: ScriptedBackend, history: DocumentHistory, duplicates: int) -> None:
    started: list[str] = []
    finish = threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, in_doubt="run", concurrency=3, prefetch=20)
    def resize(name: str) -> None:
        if name != "done":
            started.append(name)
            finish.wait(TIMEOUT)

    with worker:
        backend.deliver(Q, [Message("done", properties={"uuid": "done"})])
        wait_until(lambda: len(backend.settlements) == 1)
    backend.deliver(Q, [Message("done", properties={"uuid": "done"}) for _ in range(duplicates)], delivery_count=3)
    after_crashes(backend, history, 2)
    with worker:
        wait_until(lambda: started and len(backend.settlements) == 1 + duplicates)
        held = len(backend.unsettled(Q))
        finish.set()
        wait_until(lambda: len(backend.settlements) == 4 + duplicates and backend.demand(Q) > 1)
    assert held == 1
