"""Tests messages with an unreadable body, property or header.

Such a message is treated like any failed message, keeps its raw bytes, and does not stop the trigger (IF-19, TR-34, TR-45, TR-63).
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from jmsclient import Message, Status, TriggerOptions, Worker
from jmsclient.errors import MessageFormatError
from jmsclient.history import open_history
from jmsclient.message import MessageKind, PlainContent, envelope
from jmsclient.message.copy_rules import UNREADABLE
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"
ERRORS = "queue:///errors"
RAW = b"\xff as it came"


class Garbled(PlainContent):
    """Message content that raises when the given part is read."""

    __slots__ = ("part", "raw")

    def __init__(self, part: str, raw: bytes | None = RAW) -> None:
        super().__init__(kind=MessageKind.TEXT, body="never read", message_id="ID:1", correlation_id="c", timestamp=1.0)
        self.part = part
        self.raw = raw

    def body(self) -> Any:
        self._read("body")
        return super().body()

    def properties(self) -> Any:
        self._read("properties")
        return super().properties()

    def header(self, name: str) -> Any:
        if name == "timestamp":
            self._read("header")
        return super().header(name)

    def encoded(self) -> bytes | None:
        return self.raw

    def _read(self, part: str) -> None:
        if self.part == part:
            raise MessageFormatError(f"its {part} is garbled")


PARTS = ["body", "properties", "header"]


def raises(message: Message) -> None:
    raise ValueError("no")


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize("raw", [RAW, None], ids=["raw", "no raw"])
@pytest.mark.parametrize("part", PARTS)
def test_dead_letter_of_unreadable_message_has_raw_bytes(backend: ScriptedBackend, part: str, raw: bytes | None) -> None:
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, error_destination=ERRORS)(raises)
    with worker:
        backend.deliver(Q, Garbled(part, raw))
        wait_until(lambda: backend.settlements)
    assert verbs(backend) == [Verb.ACCEPT]
    (copy,) = backend.waiting(ERRORS)
    assert (copy.message_id, copy.correlation_id) == ("ID:1", "c")
    assert copy.body() == raw
    assert copy.kind is (MessageKind.MESSAGE if raw is None else MessageKind.BYTES)
    assert copy.properties()[UNREADABLE] == f"its {part} is garbled"
    assert copy.properties()["JMS_jmsclient_reason"] == "handler_failed"


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("part", ["body", "header"])
def test_unreadable_in_doubt_message_is_parked_as_raw_bytes_and_can_be_decided(
    backend: ScriptedBackend, part: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.trigger.pipeline.parked.POLL_INTERVAL", 0.05)
    ran: list[Any] = []
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        history.claim(Q, "ID:1", lease=0.001)
        worker = Worker(backend.url, history=history)

        @worker.trigger(Q)
        def book(message: Message) -> None:
            ran.append((message.body, message.properties[UNREADABLE]))

        with worker:
            wait_until(lambda: (entry := history.lookup(Q, "ID:1")) is not None and not entry.lease_alive)
            backend.deliver(Q, Garbled(part), delivery_count=2)
            wait_until(lambda: backend.settlements)
            (parked,) = history.in_doubt()
            assert envelope.decode(parked.envelope).body() == RAW
            history.decide(Q, "ID:1", Status.NEW, "ada")
            wait_until(lambda: ran)
    assert verbs(backend) == [Verb.ACCEPT]
    assert ran == [(RAW, f"its {part} is garbled")]


@pytest.mark.rule("TR-63")
@pytest.mark.parametrize("part", PARTS)
def test_unreadable_join_member_is_dead_lettered(backend: ScriptedBackend, part: str, tmp_path: Path) -> None:
    worker = Worker(backend.url, history=f"sqlite:{tmp_path / 'history.db'}")

    @worker.join([Q, "queue:///payments"], "and", lambda message: "x", error_destination=ERRORS)
    def book(messages: list[Message]) -> None:
        raise AssertionError("no set is complete")

    with worker:
        backend.deliver(Q, Garbled(part))
        wait_until(lambda: backend.settlements)
    assert verbs(backend) == [Verb.ACCEPT]
    assert [letter.body() for letter in backend.waiting(ERRORS)] == [RAW]


@pytest.mark.rule("TR-47")
def test_unreadable_body_with_body_check_is_dead_lettered(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, error_destination=ERRORS, options=TriggerOptions(body_check=True))(raises)
    with worker:
        backend.deliver(Q, Garbled("body"))
        wait_until(lambda: backend.settlements)
    assert [letter.body() for letter in backend.waiting(ERRORS)] == [RAW]


@pytest.mark.rule("TR-45")
def test_redelivery_of_unreadable_message_counts_towards_limit(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, on_error="redeliver")(raises)
    with worker:
        backend.deliver(Q, Garbled("properties"))
        wait_until(lambda: len(backend.settlements) >= 2)
    assert verbs(backend)[:2] == [Verb.RETRY] * 2
