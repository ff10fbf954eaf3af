"""Tests that a message is parked under a separate key if its id was used with another body, or if its history entry has an unknown
version (TR-47, TR-34).
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from jmsclient import ConfigurationError, Message, Status, TriggerOptions, Worker
from jmsclient.history import Claim, DocumentHistory, State, open_history
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.pipeline import parked
from tests.support.history import create_history
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"
CHECKED = TriggerOptions(body_check=True)


@pytest.fixture(params=["sqlite", *(pytest.param(kind, marks=pytest.mark.real) for kind in ("redis", "redis-compact"))])
def history(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DocumentHistory]:
    with create_history(request.param, request, tmp_path) as opened:
        yield opened


def same_id_message(body: Any, **properties: Any) -> Message:
    return Message(body, properties={"uuid": "1", **properties})


@pytest.mark.rule("TR-47")
def test_reused_id_with_different_body_is_parked_separately(
    backend: ScriptedBackend, history: DocumentHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.03)
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, options=CHECKED)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        counters = worker.triggers[Q].pipeline.counters
        backend.deliver(
            Q,
            [
                same_id_message("tea"),
                same_id_message("tea"),
                same_id_message("coffee"),
                same_id_message("coffee"),
                same_id_message("milk"),
            ],
        )
        wait_until(lambda: len(backend.settlements) == 5)
        assert (counters.new, counters.duplicate, counters.id_reused, counters.in_doubt) == (1, 1, 3, 3)
        listed = history.in_doubt(Q)
        assert [(p.reason, p.source, p.copies) for p in listed] == [("id_reused", "id_reused", 1), ("id_reused", "id_reused", 0)]
        assert all(p.id.startswith("1#") for p in listed)
        history.decide(Q, listed[0].id, Status.NEW, "ada")
        wait_until(lambda: counters.completed == 2)
        backend.deliver(Q, same_id_message("coffee"))  # this body has been decided and handled, so it is now a Duplicate
        wait_until(lambda: len(backend.settlements) == 6)
        assert counters.duplicate == 2
    assert ran == ["tea", "coffee"]
    assert verbs(backend) == [Verb.ACCEPT] * 6
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert entry.state is State.COMPLETED


@pytest.mark.rule("TR-47")
def test_body_check_function_chooses_which_parts_of_a_message_are_compared(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, options=TriggerOptions(body_check=lambda message: str(message.properties["part"])))
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        counters = worker.triggers[Q].pipeline.counters
        backend.deliver(
            Q,
            [
                same_id_message("a", part="x"),
                same_id_message("other body", part="x"),
                same_id_message("a", part="y"),
                same_id_message("fails"),
            ],
        )
        wait_until(lambda: len(backend.settlements) == 4)
        assert (counters.duplicate, counters.id_reused, counters.failed) == (1, 1, 1)
    assert ran == ["a"]


def test_message_is_parked_and_its_entry_is_unchanged_if_the_entry_version_is_unknown(
    backend: ScriptedBackend, tmp_path: Path
) -> None:
    import sqlite3

    path = tmp_path / "history.db"
    with open_history(f"sqlite:{path}") as history:
        history.complete(Q, "1", source="uuid", token="newer")
        with sqlite3.connect(path) as connection:
            connection.execute("UPDATE entries SET version = 99")
        connection.close()
        worker = Worker(backend.url, history=history)
        worker.trigger(Q)(lambda: pytest.fail("it must not run"))
        with worker:
            backend.deliver(Q, [same_id_message("tea"), same_id_message("tea")])
            wait_until(lambda: len(backend.settlements) == 2)
            counters = worker.triggers[Q].pipeline.counters
            assert (counters.in_progress, counters.parked) == (0, 2)
        (parked,) = history.in_doubt(Q)
        assert (parked.reason, parked.copies) == ("unknown_version", 1)
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        assert entry.version == 99
    assert verbs(backend) == [Verb.ACCEPT] * 2


@pytest.mark.rule("TR-34")
def test_redelivery_of_an_in_doubt_message_counts_towards_the_delivery_limit(backend: ScriptedBackend) -> None:
    history = open_history("memory:")
    history.exchange([Claim(trigger=Q, id="1", source="uuid", token="gone", lease=0.0)])
    worker = Worker(backend.url, history=history)
    worker.trigger(Q, in_doubt="redeliver")(lambda: pytest.fail("it must not run"))
    with worker:
        backend.deliver(Q, same_id_message("tea"))
        wait_until(lambda: len(backend.settlements) >= 3)
        history.complete(Q, "1", source="uuid", token="gone")
        wait_until(lambda: worker.triggers[Q].pipeline.counters.duplicate == 1)
    assert set(verbs(backend)[:-1]) == {Verb.RETRY}


def test_invalid_body_check_value_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="body_check"):
        TriggerOptions(body_check="sha256")  # type: ignore[arg-type]
