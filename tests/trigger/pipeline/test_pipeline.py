"""Tests which messages the pipeline runs, settles and records for each decision, on a scripted backend.

TR-28, TR-32, TR-34, TR-35, TR-37, TR-39, TR-40, TR-45, TR-46, TR-49, TR-50, TR-55, TR-62, TR-66, TR-67.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from jmsclient import Delivery, IllegalStateError, Message, Status, Worker
from jmsclient.errors import ConfigurationError
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, Reply, State, open_history
from jmsclient.history.commands import Claim, Command, Complete
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.delivery import ResolverRequest
from jmsclient.trigger.state.work_item import history_id
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"
CallWhen = Callable[[Callable[[], Any], Callable[[], Any]], None]


@pytest.fixture
def history() -> DocumentHistory:
    return open_history("memory:")


def counters(worker: Worker) -> Any:
    return worker.triggers[Q].pipeline.counters


@pytest.mark.rule("TR-34")
def test_new_message_runs_once_and_duplicate_is_only_acknowledged(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def book(body: str, delivery: Delivery) -> None:
        assert delivery.status is Status.NEW
        assert delivery.fencing_token > 0
        ran.append(body)

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1"}), Message("a", properties={"uuid": "1"})])
        backend.deliver(Q, [Message("b", properties={"uuid": "2"})])
        wait_until(lambda: len(backend.settlements) == 3)
        assert counters(worker).duplicate == 1
    assert ran == ["a", "b"]
    assert verbs(backend) == [Verb.ACCEPT] * 3
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert entry.state is State.COMPLETED


@pytest.mark.rule("TR-37")
def test_completion_is_recorded_before_acknowledgement(backend: ScriptedBackend) -> None:
    log: list[str] = []
    inner = open_history("memory:")

    class Spy(DocumentHistory):
        def exchange(self, commands: Sequence[Command]) -> list[Reply]:
            log.extend(f"{type(command).__name__}:{len(backend.settlements)}" for command in commands)
            return inner.exchange(commands)

        lookup_many = inner.lookup_many
        in_doubt = inner.in_doubt
        purge_expired = inner.purge_expired
        statistics = inner.statistics
        close = inner.close

    worker = Worker(backend.url, history=Spy())

    @worker.trigger(Q)
    def book(body: str) -> None:
        log.append("handler")

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: len(backend.settlements) == 1)
    assert log == ["Claim:0", "handler", "Complete:0"]


@pytest.mark.rule("TR-28")
def test_handler_cannot_acknowledge_message(backend: ScriptedBackend) -> None:
    refused: list[Exception] = []
    worker = Worker(backend.url)

    @worker.trigger(Q)
    def book(message: Message) -> None:
        try:
            message.acknowledge()
        except IllegalStateError as error:
            refused.append(error)

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: len(backend.settlements) == 1)
    assert "the trigger acknowledges" in str(refused[0])


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize(
    ("on_error", "verb"), [("dead_letter", Verb.DEAD_LETTER), ("redeliver", Verb.RETRY), ("acknowledge", Verb.ACCEPT)]
)
@pytest.mark.parametrize("with_history", [True, False])
def test_failed_message_is_settled_according_to_on_error_setting(
    backend: ScriptedBackend, on_error: Any, verb: Verb, with_history: bool
) -> None:
    history = open_history("memory:") if with_history else None
    failing = threading.Event()
    failing.set()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, on_error=on_error)
    def book(body: str) -> None:
        if failing.is_set():
            failing.clear()
            raise ValueError("bad iban\nsecond line")

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1"})])
        wait_until(lambda: len(backend.settlements) >= 1)
        first = backend.settlements[0]
        assert first.outcome.verb is verb
        if on_error == "dead_letter":
            assert first.outcome.properties["JMS_jmsclient_error_type"] == "ValueError"
            assert first.outcome.properties["JMS_jmsclient_error_text"] == "bad iban second line"
        if on_error == "redeliver" and with_history:  # a redelivery that the trigger requested is New, as attempt 2 (TR-46)
            wait_until(lambda: len(backend.settlements) == 2)
            assert verbs(backend) == [Verb.RETRY, Verb.ACCEPT]
    if history is not None:
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        expected = {"dead_letter": State.RETRYING, "redeliver": State.COMPLETED, "acknowledge": State.COMPLETED}
        assert entry.state is expected[on_error]


@pytest.mark.rule("TR-45")
def test_error_destination_receives_full_copy_and_entry_is_completed(backend: ScriptedBackend, history: DocumentHistory) -> None:
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, error_destination="queue:///errors")
    def book(body: str) -> None:
        raise KeyError("k")

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1", "n": 2}, correlation_id="c")])
        wait_until(lambda: len(backend.settlements) == 1)
    (copy,) = backend.waiting("queue:///errors")
    assert copy.body() == "a"
    assert copy.header("correlation_id") == "c"
    assert copy.properties()["n"] == 2
    assert copy.properties()["JMS_jmsclient_original_destination"] == Q
    assert verbs(backend) == [Verb.ACCEPT]
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert (entry.state, entry.outcome) == (State.COMPLETED, "dead_lettered")


@pytest.mark.rule("TR-55")
@pytest.mark.parametrize("answer", list(Status))
def test_resolver_decides_the_status_of_an_abandoned_message(backend: ScriptedBackend, answer: Status, tmp_path: Any) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    history.claim(Q, "1", source="uuid", lease=0.0)
    ran: list[int] = []
    requests: list[ResolverRequest] = []

    def resolver(request: ResolverRequest) -> tuple[Status, str]:
        requests.append(request)
        return answer, "because"

    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, resolver=resolver, on_duplicate=lambda: None)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.attempt)

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1"})], delivery_count=2)
        wait_until(lambda: len(backend.settlements) == 1)
        again = [Message("a", properties={"uuid": "1"})]
        backend.deliver(Q, again)
        wait_until(lambda: len(backend.settlements) == 2)
    assert verbs(backend) == [Verb.ACCEPT] * 2
    assert len(requests) == 1  # the resolver's result is in the history when the second copy arrives
    assert requests[0].entry is not None
    assert (requests[0].id, requests[0].source, requests[0].delivery_count) == ("1", "uuid", 2)
    assert ran == ([2] if answer is Status.NEW else [])
    parked = history.in_doubt(Q)
    history.close()
    if answer is Status.IN_DOUBT:
        assert (parked[0].id, parked[0].reason, parked[0].copies) == ("1", "resolver", 1)
    else:
        assert parked == []


@pytest.mark.rule("TR-34")
def test_in_doubt_message_is_parked_once_with_full_copy(backend: ScriptedBackend, tmp_path: Any) -> None:
    from jmsclient.message.envelope import decode

    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    history.claim(Q, "1", source="uuid", lease=0.0)
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def book(body: str) -> None:
        raise AssertionError("an In Doubt message is not run")

    with worker:
        backend.deliver(Q, [Message("whole", properties={"uuid": "1", "k": "v"}, correlation_id="c") for _ in range(3)])
        wait_until(lambda: len(backend.settlements) == 3)
        assert counters(worker).in_doubt == 1
    (parked,) = history.in_doubt(Q)
    history.close()
    content = decode(parked.envelope)
    assert (content.body(), content.properties()["k"], content.header("correlation_id")) == ("whole", "v", "c")
    assert (parked.reason, parked.copies) == ("abandoned", 2)


@pytest.mark.rule("TR-35")
@pytest.mark.slow
def test_copy_of_running_message_is_deferred_then_acknowledged_as_duplicate(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    """The scripted backend cannot delay a release, so the client holds the copy unsettled (TR-67)."""
    claim = history.claim(Q, "1", source="uuid", lease=2.0)
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=2)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, [Message("copy", properties={"uuid": "1"}), Message("other", properties={"uuid": "2"})])
        wait_until(lambda: ran == ["other"])  # a deferred message does not delay other messages
        assert counters(worker).in_progress == 1
        history.complete(Q, "1", source="uuid", token=claim.token)
        wait_until(lambda: len(backend.settlements) == 2)
    assert ran == ["other"]
    assert verbs(backend) == [Verb.ACCEPT] * 2


@pytest.mark.rule("TR-62")
def test_serial_trigger_waits_for_deferred_message(backend: ScriptedBackend, history: DocumentHistory) -> None:
    history.claim(Q, "1", source="uuid", token="other", lease=0.3)
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, options=None, resolver=lambda request: Status.NEW)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, [Message("first", properties={"uuid": "1"}), Message("second", properties={"uuid": "2"})])
        wait_until(lambda: len(backend.settlements) == 2)
    assert ran == ["first", "second"]


@pytest.mark.rule("TR-39")
def test_message_with_lost_lease_is_neither_completed_nor_accepted(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    worker = Worker(backend.url, history=history)
    taken_over = threading.Event()

    @worker.trigger(Q, lease=30.0)
    def book(body: str) -> None:
        if not taken_over.is_set():
            entry = history.lookup(Q, "1", source="uuid")
            assert entry is not None
            history.release(Q, "1", source="uuid", token=entry.token)
            history.claim(Q, "1", source="uuid", token="somebody else", lease=0.2)
            history.complete(Q, "1", source="uuid", token="somebody else")
            taken_over.set()

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1"})])
        wait_until(lambda: len(backend.settlements) == 2)
    assert verbs(backend) == [Verb.RETRY, Verb.ACCEPT]  # released (TR-66), then accepted as a Duplicate
    assert [event.name for event in events if event.name == "lease_lost"] == ["lease_lost"]


@pytest.mark.rule("TR-40")
def test_lease_is_renewed_while_handler_runs(
    backend: ScriptedBackend, with_manual_clock: Callable[[Worker], Worker], lease_history: Any
) -> None:
    started, release = threading.Event(), threading.Event()
    worker = with_manual_clock(Worker(backend.url, history=lease_history))

    @worker.trigger(Q, lease=30.0, concurrency=2)
    def book(body: str) -> None:
        started.set()
        assert release.wait(60)

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1"})])
        assert started.wait(30)  # the trigger is now tracking the lease
        lease_history.advance_past_lease(30.0)
        assert lease_history.lookup(Q, "1", source="uuid").lease_alive
        release.set()
        wait_until(lambda: len(backend.settlements) == 1)
    assert verbs(backend) == [Verb.ACCEPT]


@pytest.mark.slow
@pytest.mark.rule("TR-49")
def test_trigger_suspends_during_history_outage_and_resumes(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], switchable: Callable[..., Any]
) -> None:
    failing = switchable(history)
    failing.failing_command = Claim
    ran: list[int] = []
    worker = Worker(backend.url, history=failing)

    @worker.trigger(Q)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.delivery_count)

    with worker:
        backend.deliver(Q, ["a", "b"])
        wait_until(lambda: worker.triggers[Q].pipeline.suspended == "history_unavailable")
        assert ran == []
        wait_until(lambda: len(backend.waiting(Q)) == 2)  # released without increasing the delivery count
        failing.failing_command = None
        wait_until(lambda: len(ran) == 2)
    assert ran == [1, 1]
    assert Verb.RETRY not in verbs(backend)
    assert [event.name for event in events if event.name in ("suspended", "resumed")] == ["suspended", "resumed"]


@pytest.mark.rule("TR-50")
def test_acknowledgement_waits_until_completion_is_recorded(
    backend: ScriptedBackend,
    history: DocumentHistory,
    events: list[Event],
    switchable: Callable[..., Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.1)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.RECORD_TIMEOUT", 0.0)
    failing = switchable(history)
    failing.failing_command = Complete
    worker = Worker(backend.url, history=failing)

    @worker.trigger(Q, lease=0.1, in_doubt="acknowledge")
    def book(body: str) -> None:
        pass

    with worker:
        backend.deliver(Q, [Message("a", properties={"uuid": "1"})])
        wait_until(lambda: counters(worker).store_errors > 2)
        assert verbs(backend) == []
        failing.failing_command = None
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert "completed_not_recorded" not in [event.name for event in events]


@pytest.mark.rule("TR-32")
def test_history_id_is_uuid_property_or_message_id() -> None:
    def id_for(**properties: Any) -> Any:
        message = Message("x", properties=properties)
        message.content.message_id = "ID:1"
        return history_id(message.content)

    assert id_for(uuid="u") == ("u", "uuid")
    assert id_for(uuid=7) == ("7", "uuid")
    assert id_for(uuid="") == ("ID:1", "JMSMessageID")
    assert id_for(uuid=" ") == ("ID:1", "JMSMessageID")
    assert id_for(uuid=True) == ("ID:1", "JMSMessageID")
    assert id_for() == ("ID:1", "JMSMessageID")
    assert id_for(uuid="x" * 201)[0].startswith("sha256:")
    assert id_for(uuid="sha256:abc")[0] != "sha256:abc"
    assert history_id(Message("x").content) is None


def test_handler_messages_are_sent_only_on_success(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q, on_error="acknowledge")
    def book(body: str, delivery: Delivery) -> None:
        delivery.send("queue:///invoices", {"order": body}, properties={"k": 1})
        if body == "bad":
            raise ValueError(body)

    with worker:
        backend.deliver(Q, ["good", "bad"])
        wait_until(lambda: len(backend.settlements) == 2)
    (invoice,) = backend.waiting("queue:///invoices")
    assert invoice.body() == '{"order":"good"}'


def test_stop_releases_buffered_messages_without_running_them(backend: ScriptedBackend) -> None:
    started, proceed = threading.Event(), threading.Event()
    ran: list[str] = []
    worker = Worker(backend.url)

    @worker.trigger(Q, prefetch=10)
    def book(body: str) -> None:
        ran.append(body)
        started.set()
        assert proceed.wait(60)

    worker.start()
    backend.deliver(Q, ["1", "2", "3", "4"])
    assert started.wait(30)
    wait_until(lambda: worker.triggers[Q].pipeline._parts.intake.buffered == 3)
    worker.request_stop(10.0)
    proceed.set()
    report = worker.stop(10.0)
    assert report.clean
    assert ran == ["1"]
    (trigger_report,) = report.triggers
    assert (trigger_report.finished, trigger_report.released, trigger_report.unfinished) == (1, 3, 0)
    assert [content.body() for content in backend.waiting(Q)] == ["2", "3", "4"]


def test_message_is_not_acknowledged_if_its_handler_exceeds_the_grace_period(backend: ScriptedBackend) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url)

    @worker.trigger(Q)
    def book(body: str) -> None:
        started.set()
        proceed.wait(60)

    worker.start()
    backend.deliver(Q, "1")
    assert started.wait(30)
    report = worker.stop(0.1)
    proceed.set()
    assert not report.clean
    assert report.triggers[0].unfinished == 1
    assert [content.body() for content in backend.waiting(Q)] == ["1"]


def test_worker_run_raises_when_the_connection_is_lost(backend: ScriptedBackend, call_when: CallWhen) -> None:
    from jmsclient.errors import ConnectionLostError

    worker = Worker(backend.url)

    @worker.trigger(Q)
    def book(body: str) -> None: ...

    call_when(lambda: worker.triggers and worker.triggers[Q].running, backend.lose_link)
    with pytest.raises(ConnectionLostError):
        worker.run()


@pytest.mark.parametrize(
    ("settings", "error", "text"),
    [
        ({"lease": -1}, ConfigurationError, "lease=-1"),
        ({"lease": float("nan")}, ConfigurationError, "lease=nan"),
        ({"lease": 10, "history_ttl": 5}, ConfigurationError, "lease must be shorter"),
        ({"concurrency": 0}, ConfigurationError, "concurrency=0"),
        ({"on_error": "explode"}, ConfigurationError, "dead_letter, redeliver, acknowledge"),
        ({"in_doubt": "park"}, ConfigurationError, "must be durable"),
    ],
)
def test_invalid_setting_is_named_in_error(
    backend: ScriptedBackend, settings: dict[str, Any], error: type[Exception], text: str
) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q, **settings)
    def book(body: str) -> None: ...

    with pytest.raises(error, match=text):
        worker.start()


def test_bad_handlers_and_destinations_are_refused_when_declared(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)
    with pytest.raises(ConfigurationError, match="parameter 'body' is not annotated; expected"):

        @worker.trigger(Q)
        def untyped(body) -> None: ...  # type: ignore[no-untyped-def]

    with pytest.raises(ConfigurationError, match="unknown property 'color'"):
        worker.trigger("queue:///orders?color=red")
    with pytest.raises(ConfigurationError, match="no trigger"):
        worker.start()


def test_later_stop_cannot_extend_grace_period(backend: ScriptedBackend) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url)

    @worker.trigger(Q)
    def book(body: str) -> None:
        started.set()
        proceed.wait(60)

    worker.start()
    backend.deliver(Q, "1")
    assert started.wait(30)
    worker.request_stop(0.0)
    report = worker.stop(60.0)  # the first request set the grace period to zero, so this call does not wait
    proceed.set()
    assert report.triggers[0].unfinished == 1


@pytest.mark.rule("TR-58")
def test_message_over_delivery_limit_is_dead_lettered_unless_duplicate(backend: ScriptedBackend, history: DocumentHistory) -> None:
    claim = history.claim(Q, "done", source="uuid")
    history.complete(Q, "done", source="uuid", token=claim.token)
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, max_deliveries=2)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        backend.deliver(Q, [Message("limit", properties={"uuid": "limit"})], delivery_count=2)
        backend.deliver(Q, [Message("beyond", properties={"uuid": "beyond"})], delivery_count=3)
        backend.deliver(Q, [Message("done", properties={"uuid": "done"})], delivery_count=3)
        wait_until(lambda: len(backend.settlements) == 3)
    assert ran == ["limit"]
    assert verbs(backend) == [Verb.ACCEPT, Verb.DEAD_LETTER, Verb.ACCEPT]
