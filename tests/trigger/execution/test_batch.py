"""Tests batch triggers. One call handles several messages, and each message is checked, completed and acknowledged separately
(TR-48).
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from jmsclient import ConfigurationError, Delivery, Message, Retry, Status, TransientError, Worker
from jmsclient.history import Claim, DocumentHistory, State, open_history
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"


@dataclass
class Order:
    id: int


def order(number: int, **more: Any) -> Message:
    return Message({"id": number}, properties={"uuid": str(number), **more})


def state(history: DocumentHistory, number: int) -> State | None:
    entry = history.lookup(Q, str(number), source="uuid")
    return None if entry is None else entry.state


@pytest.mark.rule("TR-48")
@pytest.mark.parametrize("asynchronous", [False, True])
def test_available_messages_are_batched_in_order(backend: ScriptedBackend, asynchronous: bool) -> None:
    history = open_history("memory:")
    calls: list[list[int]] = []
    worker = Worker(backend.url, history=history)

    def book(orders: list[Order], messages: list[Message], deliveries: list[Delivery]) -> None:
        calls.append([order.id for order in orders])
        assert [message.properties["uuid"] for message in messages] == [str(order.id) for order in orders]
        for delivery, order in zip(deliveries, orders, strict=True):
            assert delivery.status is Status.NEW
            delivery.send("queue:///invoices", str(order.id))

    async def book_async(orders: list[Order], messages: list[Message], deliveries: list[Delivery]) -> None:
        await asyncio.sleep(0)
        book(orders, messages, deliveries)

    worker.trigger(Q, batch=4)(book_async if asynchronous else book)
    backend.deliver(Q, [order(number) for number in range(10)])
    with worker:
        wait_until(lambda: len(backend.settlements) == 10)
    assert [number for call in calls for number in call] == list(range(10))
    assert max(map(len, calls)) == 4
    assert len(calls) < 10
    assert verbs(backend) == [Verb.ACCEPT] * 10
    assert [content.body() for content in backend.waiting("queue:///invoices")] == [str(number) for number in range(10)]
    assert {state(history, number) for number in range(10)} == {State.COMPLETED}


@pytest.mark.rule("TR-48")
def test_duplicates_and_in_doubt_messages_are_excluded_from_batch(backend: ScriptedBackend, tmp_path: Path) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    history.complete(Q, "1", source="uuid", token="earlier")
    history.claim(Q, "2", source="uuid", lease=0.0)
    history.claim(Q, "3", source="uuid", token="elsewhere", lease=60.0)
    calls: list[list[int]] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, batch=10, concurrency=2)
    def book(orders: list[Order]) -> None:
        calls.append([order.id for order in orders])

    backend.deliver(Q, [order(number) for number in range(6)])
    with worker:
        counters = worker.triggers[Q].pipeline.counters
        wait_until(lambda: len(backend.settlements) == 5)
        assert (counters.new, counters.duplicate, counters.in_doubt, counters.in_progress) == (3, 1, 1, 1)
    assert sorted(number for call in calls for number in call) == [0, 4, 5]
    assert [parked_message.id for parked_message in history.in_doubt(Q)] == ["2"]
    history.close()


@pytest.mark.slow
@pytest.mark.rule("TR-48")
def test_batch_messages_are_claimed_together(backend: ScriptedBackend, switchable: Callable[..., Any]) -> None:
    history = switchable(open_history("memory:"))
    groups: list[int] = []
    calls: list[int] = []

    def exchange(commands: Any) -> Any:
        claims = sum(isinstance(command, Claim) for command in commands)
        if claims:
            groups.append(claims)
        return type(history).exchange(history, commands)

    history.exchange = exchange
    history.failing_command = Claim
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, batch=5)
    def book(bodies: list[str]) -> None:
        calls.append(len(bodies))

    backend.deliver(Q, [str(number) for number in range(5)])
    with worker:
        wait_until(lambda: worker.triggers[Q].pipeline.suspended == "history_unavailable")
        wait_until(lambda: backend.waiting(Q))
        assert calls == []
        history.failing_command = None
        wait_until(lambda: len([settlement for settlement in backend.settlements if settlement.outcome.verb is Verb.ACCEPT]) == 5)
    assert calls
    assert groups[-len(calls) :] == calls  # the messages of each call were claimed together


@pytest.mark.rule("TR-45")
def test_handler_error_fails_the_whole_batch_but_an_invalid_body_fails_only_its_message(backend: ScriptedBackend) -> None:
    calls: list[list[int]] = []
    release = threading.Event()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, batch=3, error_destination="queue:///errors")
    def book(orders: list[Order]) -> None:
        calls.append([order.id for order in orders])
        if 7 in calls[-1]:
            raise ValueError("no seven")
        assert release.wait(60)

    backend.deliver(Q, [order(1)])
    with worker:
        wait_until(lambda: calls == [[1]])
        backend.deliver(Q, [Message({"id": "two"}), order(3), Message({"nonsense": 1}), order(7), order(8), order(9)])
        release.set()
        wait_until(lambda: len(backend.settlements) == 7)
    assert calls == [[1], [3], [7, 8, 9]]
    failed = backend.waiting("queue:///errors")
    assert [letter.properties()["JMS_jmsclient_error_type"] for letter in failed] == ["MessageFormatError"] * 2 + ["ValueError"] * 3
    assert "'id' of Order" in str(failed[0].properties()["JMS_jmsclient_error_text"])


@pytest.mark.rule("TR-57")
def test_batch_with_transient_error_is_retried_together(backend: ScriptedBackend) -> None:
    history = open_history("memory:")
    calls: list[list[int]] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, batch=3, retry=Retry(2, first=0.02, factor=1))
    def book(orders: list[Order], deliveries: list[Delivery]) -> None:
        calls.append([delivery.attempt for delivery in deliveries])
        if len(calls) == 1:
            raise TransientError("busy")

    backend.deliver(Q, [order(number) for number in range(3)])
    with worker:
        wait_until(lambda: len(backend.settlements) == 3)
    assert calls == [[1, 1, 1], [2, 2, 2]]


@pytest.mark.rule("TR-62")
def test_batch_is_claimed_only_when_handler_is_free(backend: ScriptedBackend) -> None:
    history = open_history("memory:")
    proceed, calls = threading.Event(), list[int]()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, batch=2, prefetch=20)
    def book(orders: list[Order]) -> None:
        calls.append(len(orders))
        assert proceed.wait(60)

    backend.deliver(Q, [order(number) for number in range(9)])
    with worker:
        wait_until(lambda: len(calls) == 1)
        assert history.statistics() == {"processing": calls[0]}  # only the messages of the running call are claimed
        proceed.set()
        wait_until(lambda: len(backend.settlements) == 9)
    assert set(calls) <= {1, 2}


@pytest.mark.parametrize("annotation", [str, list, "list[set]", dict])
def test_batch_handler_requires_list_annotation(annotation: Any) -> None:
    worker = Worker()

    def book(orders: Any) -> None: ...

    book.__annotations__["orders"] = annotation
    with pytest.raises(ConfigurationError, match=r"list\[(…|dict|str)\]"):
        worker.trigger(Q, batch=2)(book)
