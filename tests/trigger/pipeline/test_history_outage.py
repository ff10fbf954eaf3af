"""Tests each `history_unavailable` policy, and the events emitted during and after a history outage (TR-49, TR-50)."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, Message, Status, Worker
from jmsclient.errors import ConfigurationError
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, State, open_history
from jmsclient.history.commands import Command, Complete
from jmsclient.options import TriggerOptions
from jmsclient.testing import ScriptedBackend, TestBroker
from jmsclient.transport.contract import Verb
from jmsclient.trigger.delivery import ResolverRequest
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"
SwitchableFactory = Callable[..., Any]


@pytest.fixture(autouse=True)
def quick_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.1)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.RECORD_TIMEOUT", 0.3)


@pytest.fixture
def history() -> DocumentHistory:
    return open_history("memory:")


def message(text: str, uuid: str) -> Message:
    return Message(text, properties={"uuid": uuid})


def unchecked_ids(events: list[Event]) -> list[Any]:
    return [event.fields["id"] for event in events if event.name == "history_unavailable"]


def test_handler_runs_only_after_history_recovers(
    backend: ScriptedBackend, history: DocumentHistory, switchable: SwitchableFactory
) -> None:
    flaky_history = switchable(history)
    ran: list[str] = []
    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        flaky_history.failing_command = Command
        backend.deliver(Q, message("m1", "1"))
        wait_until(lambda: worker.triggers[Q].pipeline.suspended == "history_unavailable")
        time.sleep(0.3)
        assert ran == []
        assert Verb.ACCEPT not in verbs(backend)
        flaky_history.failing_command = None
        wait_until(lambda: ran == ["m1"])
        wait_until(lambda: Verb.ACCEPT in verbs(backend))
        assert worker.triggers[Q].pipeline.counters.new == 1
        assert worker.triggers[Q].pipeline.suspended is None


def test_run_policy_handles_and_reports_each_message_during_outage(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], switchable: SwitchableFactory
) -> None:
    flaky_history = switchable(history)
    flaky_history.failing_command = Command
    ran: list[str] = []
    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, history_unavailable="run")
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, [message("a", "1"), message("b", "2")])
        wait_until(lambda: len(backend.settlements) == 2)
        assert worker.triggers[Q].pipeline.counters.store_errors < 3  # the history is not called for every message
        assert worker.triggers[Q].pipeline.suspended is None
        flaky_history.failing_command = None
        wait_until(lambda: history.lookup(Q, "2", source="uuid") is not None)
        backend.deliver(Q, [message("a", "1"), message("c", "3")])  # message 1 ran during the outage and has now been recorded
        wait_until(lambda: len(backend.settlements) == 4)
    assert ran == ["a", "b", "c"]
    assert unchecked_ids(events) == ["1", "2"]
    assert verbs(backend) == [Verb.ACCEPT] * 4
    names = [event.name for event in events if event.name in ("history_outage", "history_back")]
    assert names == ["history_outage", "history_back"]


@pytest.mark.rule("TR-50")
def test_run_policy_acknowledges_message_and_records_it_later(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], switchable: SwitchableFactory
) -> None:
    flaky_history = switchable(history)
    ran: list[str] = []
    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, lease=0.3, history_unavailable="run", in_doubt="acknowledge")
    def book(body: str) -> None:
        ran.append(body)
        flaky_history.failing_command = Complete

    with worker:
        backend.deliver(Q, message("m1", "1"))
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
        flaky_history.failing_command = None
        wait_until(lambda: history.statistics().get("completed"))
    assert ran == ["m1"]
    assert [event.name for event in events].count("completed_not_recorded") == 1


@pytest.fixture
def fail_with_history(backend, history, switchable, monkeypatch):
    """Return a function that creates a worker whose handler and history fail together. A history write is overdue at once."""
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.005)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.RECORD_TIMEOUT", 0.0)

    def create_worker(source, **settings):
        flaky_history = switchable(history)
        worker = Worker(backend.url, history=flaky_history)

        @worker.trigger(source, name="t", history_unavailable="run", error_destination="queue:///errors", **settings)
        def book(body: str) -> None:
            flaky_history.failing_command = Command
            raise ValueError("no")

        return worker, flaky_history

    return create_worker


@pytest.mark.rule("TR-50")
def test_failed_message_is_released_if_its_history_write_is_overdue(backend, events, fail_with_history):
    worker, flaky_history = fail_with_history(Q)
    with worker:
        backend.deliver(Q, message("m1", "1"))
        wait_until(lambda: backend.settlements)
        flaky_history.failing_command = None
    assert verbs(backend)[0] is Verb.RETRY
    assert "it is released to the broker" in next(event.text for event in events if event.name == "completed_not_recorded")


@pytest.mark.rule("TR-50", "RA-16")
def test_failed_read_ahead_message_keeps_waiting_for_an_overdue_history_write(backend, events, fail_with_history):
    worker, flaky_history = fail_with_history(f"{Q}?readAheadAllowed=YES", non_persistent="read_ahead")
    with worker:
        backend.deliver(Q, "m1", persistent=False)
        wait_until(lambda: worker.triggers["t"].counters["store_errors"] > 2)
        flaky_history.failing_command = None
        wait_until(lambda: worker.triggers["t"].counters["dead_lettered"])
    assert [letter.body() for letter in backend.waiting("queue:///errors")] == ["m1"]
    assert not {"completed_not_recorded", "taken_message_gone"} & {event.name for event in events}


@pytest.mark.slow
@pytest.mark.rule("TR-50")
def test_committed_message_is_recorded_when_history_recovers(
    history: DocumentHistory, events: list[Event], switchable: SwitchableFactory
) -> None:
    """The message was committed together with the handler's sends, so a later copy must be a Duplicate (TR-37)."""
    flaky_history = switchable(history)
    ran: list[str] = []

    with TestBroker() as broker:
        worker = Worker(broker.url, history=flaky_history)

        @worker.trigger(Q, transacted=True, lease=0.3, in_doubt="acknowledge")
        def book(body: str, delivery: Delivery) -> None:
            ran.append(body)
            delivery.send("queue:///invoices", body)
            flaky_history.failing_command = Complete

        with worker:
            broker.send(Q, "m1", properties={"uuid": "1"})
            wait_until(lambda: worker.triggers[Q].counters["store_errors"] > 3)
            flaky_history.failing_command = None
            wait_until(lambda: worker.triggers[Q].state == "enabled")
            broker.send(Q, "m1", properties={"uuid": "1"})
            wait_until(lambda: worker.triggers[Q].counters["duplicate"] == 1)
        assert [message.body for message in broker.messages("queue:///invoices")] == ["m1"]
    assert ran == ["m1"]
    assert not {"completed_not_recorded", "taken_message_gone", "given_back"} & {event.name for event in events}


@pytest.mark.rule("TR-49")
def test_messages_are_in_doubt_during_an_outage_if_the_policy_is_in_doubt(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], switchable: SwitchableFactory
) -> None:
    flaky_history = switchable(history)
    flaky_history.failing_command = Command
    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, history_unavailable="in_doubt", error_destination="queue:///errors")
    def book(body: str) -> None:
        raise AssertionError("an In Doubt message is not run")

    with worker:
        backend.deliver(Q, [message("a", "1"), message("b", "2")])
        wait_until(lambda: len(backend.settlements) == 2)
    assert verbs(backend) == [Verb.ACCEPT] * 2
    copies = backend.waiting("queue:///errors")
    assert [copy.properties()["JMS_jmsclient_reason"] for copy in copies] == ["in_doubt: history_unavailable"] * 2
    assert unchecked_ids(events) == ["1", "2"]


@pytest.mark.rule("TR-49")
def test_message_is_parked_and_acknowledged_only_after_history_recovers(
    backend: ScriptedBackend, tmp_path: Path, switchable: SwitchableFactory
) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    flaky_history = switchable(history)
    flaky_history.durable = True
    flaky_history.failing_command = Command
    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, history_unavailable="in_doubt")
    def book(body: str) -> None:
        raise AssertionError("an In Doubt message is not run")

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: worker.triggers[Q].pipeline.counters.in_doubt == 1)
        assert backend.settlements == []
        flaky_history.failing_command = None
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    (parked,) = history.in_doubt(Q)
    history.close()
    assert (parked.id, parked.reason) == ("1", "history_unavailable")


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("answer", [Status.NEW, Status.DUPLICATE])
def test_resolver_policy_calls_resolver_for_each_message(
    backend: ScriptedBackend, history: DocumentHistory, switchable: SwitchableFactory, answer: Status
) -> None:
    flaky_history = switchable(history)
    flaky_history.failing_command = Command
    requests: list[ResolverRequest] = []
    ran: list[str] = []

    def resolver(request: ResolverRequest) -> Status:
        requests.append(request)
        return answer

    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, history_unavailable="resolver", resolver=resolver)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, [message("a", "1"), message("b", "2")])
        wait_until(lambda: len(backend.settlements) == 2)
    assert verbs(backend) == [Verb.ACCEPT] * 2
    assert [(request.id, request.delivery_count, request.entry) for request in requests] == [("1", 1, None), ("2", 1, None)]
    assert ran == (["a", "b"] if answer is Status.NEW else [])


@pytest.mark.rule("TR-56")
def test_resolver_is_not_called_again_if_the_history_fails_during_the_claim(
    backend: ScriptedBackend, history: DocumentHistory, switchable: SwitchableFactory
) -> None:
    flaky_history = switchable(history)
    history.claim(Q, "1", source="uuid", lease=0.0)
    requests: list[ResolverRequest] = []
    ran: list[str] = []

    def resolver(request: ResolverRequest) -> Status:
        requests.append(request)
        flaky_history.failing_command = Command
        return Status.NEW

    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, history_unavailable="resolver", resolver=resolver)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert (len(requests), ran) == (1, ["a"])


def test_stop_does_not_wait_for_best_effort_history_writes(
    backend: ScriptedBackend, history: DocumentHistory, switchable: SwitchableFactory
) -> None:
    flaky_history = switchable(history)
    flaky_history.failing_command = Command
    worker = Worker(backend.url, history=flaky_history)

    @worker.trigger(Q, history_unavailable="run")
    def book(body: str) -> None: ...

    worker.start()
    backend.deliver(Q, message("a", "1"))
    wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    started_at = time.monotonic()
    assert worker.stop(60.0).clean
    assert time.monotonic() - started_at < 30.0


def test_messages_without_an_id_run_without_a_history_entry_and_cause_one_warning(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def orders(body: str) -> None:
        ran.append(body)

    @worker.trigger("queue:///other")
    def other(body: str) -> None:
        ran.append(body)

    with worker:
        for text in ("1", "2", "3", "4"):
            without_id = Message(text, properties={"uuid": ""} if text == "4" else {})
            without_id.content.message_id = ""  # providers report an empty id if the sender disabled message ids
            backend.deliver(Q, without_id)
        backend.deliver(Q, message("5", "X"))
        backend.deliver("queue:///other", message("6", "X"))
        wait_until(lambda: len(backend.settlements) == 6)
    assert sorted(ran) == ["1", "2", "3", "4", "5", "6"]
    assert [event.name for event in events].count("no_id") == 1
    assert "duplicate" not in [event.name for event in events]
    assert history.statistics()["completed"] == 2
    for id_ in ("", "None"):
        for source in ("uuid", "JMSMessageID"):
            assert history.lookup(Q, id_, source=source) is None
    entry = history.lookup(Q, "X", source="uuid")
    assert entry is not None
    assert entry.state is State.COMPLETED


def test_strict_mode_dead_letters_messages_without_id(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, error_destination="queue:///errors", options=TriggerOptions(strict=True))
    def orders(body: str) -> None:
        ran.append(body)

    with worker:
        for text in ("1", "2"):
            without_id = Message(text)
            without_id.content.message_id = ""
            backend.deliver(Q, without_id)
        backend.deliver(Q, message("3", "X"))
        wait_until(lambda: len(backend.settlements) == 3)
    assert ran == ["3"]
    refused = backend.waiting("queue:///errors")
    assert [letter.body() for letter in refused] == ["1", "2"]
    assert [value for letter in refused for name, value in letter.properties().items() if name.endswith("reason")] == [
        "no_id",
        "no_id",
    ]
    (warning,) = [event for event in events if event.name == "no_id"]
    assert "refused" in warning.text
    assert history.statistics() == {"completed": 1}


@pytest.mark.rule("TR-49")
def test_resolver_policy_requires_resolver(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, history_unavailable="resolver")
    def book(body: str) -> None: ...

    with pytest.raises(ConfigurationError, match="needs a resolver"):
        worker.start()
