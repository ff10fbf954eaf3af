"""What an error at each call costs a plain, a transacted and an outbox trigger. The product's waits are shortened."""

import json
import logging
import re
import traceback

import jpype
import pytest

from jmsclient import AcknowledgeMode, Delivery, Message, MessageKind, Worker, errors
from jmsclient.cli.main import main
from jmsclient.jms.sending.send_errors import is_rollback_by_broker
from jmsclient.worker.health import Health
from jmsclient_jvm.errors import standard_error
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

MODES = ["plain", "transacted", "outbox"]
UNRECOGNISED = 0
ALL, OTHERS = [0, 1, 2, 3], [0, 2, 3]
REFUSAL_TIMEOUT = "jmsclient.trigger.sending.send_queue.REFUSAL_TIMEOUT"


class Service:
    """A worker that sends one invoice for each of four orders. Order 1 has a curly apostrophe."""

    def __init__(self, manager, history, capsys, caplog):
        self.manager, self.history, self.capsys, self.caplog = manager, history, capsys, caplog
        self.faults = jpype.JClass("Faults")
        self.runs, self.taken = [], {}

    def fail(self, call, reason=UNRECOGNISED, *, one=False):
        """Fail a call for all orders, or only for order 1. An open can fail for one order only if that has its own queue."""
        if one and call == "createProducer":
            self.odd_target = "ODD"
            self.faults.add(call, "ODD", reason, "")
        else:
            self.faults.add(call, "IN" if call in ("receive", "acknowledge") else "OUT", reason, "order-1" if one else "")

    def declare(self, mode, target="OUT", **settings):
        self.worker = Worker(URL, history=self.history)

        @self.worker.trigger("IN", **({} if mode == "plain" else {mode: True}), **settings)
        def book(order: str, delivery: Delivery):
            self.runs.append(number := int(order[6]))
            delivery.send(getattr(self, "odd_target", target) if number == 1 else target, order)

        return self.worker

    def start(self, mode, target="OUT", **settings):
        self.declare(mode, target, **settings)
        for number in ALL:
            put("IN", f"order-{number}" + " O\u2019Private" * (number == 1))
        self.worker.start()

    def arrived(self, queue="OUT", encoding="latin-1"):
        numbers = self.taken.setdefault(queue, [])
        while stored := self.manager.get(queue):
            numbers.append(int(re.findall(r"order-(\d)", bytes(stored.data()).decode(encoding))[-1]))
        return numbers

    def command(self, *words):
        self.capsys.readouterr()
        assert main([*words, "--history", self.history]) == 0
        return self.capsys.readouterr().out

    def listed(self, group):
        return [json.loads(line) for line in self.command(group, "list", "--format", "json").splitlines()]

    def logged(self, event):
        return [record for record in self.caplog.records if getattr(record, "event", None) == event]

    def problem(self):
        health = Health(self.worker)
        return health.receiver_problem("unreceivable") or health.standstill() or ""

    def wait_for_failures(self, count):
        wait_until(lambda: self.faults.count.get() >= count)


@pytest.fixture
def service(manager, tmp_path, monkeypatch, capsys, caplog):
    monkeypatch.setattr("jmsclient.outbox.relay.RETRY_INTERVAL", 0.02)
    monkeypatch.setattr("jmsclient.worker.problems.STANDSTILL_TIMEOUT", 0.1)
    monkeypatch.setattr("jmsclient.jms.receiving.failure_tracker.MAX_REDELIVERY_DELAY", 0.2)
    service = Service(manager, f"sqlite:{tmp_path / 'history.db'}", capsys, caplog)
    yield service
    service.faults.clear()
    service.worker.stop()


@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize(("call", "reason"), [("createProducer", UNRECOGNISED), ("send", UNRECOGNISED), ("commit", 2003)])
def test_plain_trigger_parks_only_the_failing_send(service, monkeypatch, call, reason, concurrency):
    monkeypatch.setattr(REFUSAL_TIMEOUT, 0.2)
    service.fail(call, reason, one=True)
    service.start("plain", concurrency=concurrency)
    wait_until(lambda: sorted(service.arrived()) == OTHERS and service.listed("in-doubt"))
    assert [row["reason"] for row in service.listed("in-doubt")] == ["send_in_doubt"]
    assert sorted(service.runs) == ALL


@pytest.mark.parametrize("call", ["createProducer", "send"])
def test_transacted_trigger_reruns_a_failing_send_until_its_delivery_limit(service, call):
    service.fail(call, one=True)
    service.start("transacted", max_deliveries=3)
    wait_until(lambda: service.arrived() == OTHERS and service.arrived("DLQ") == [1])
    assert service.runs == [0, 1, 1, 1, 2, 3]


@pytest.mark.parametrize(
    ("call", "reason"), [("createProducer", UNRECOGNISED), ("send", UNRECOGNISED), ("commit", UNRECOGNISED), ("send", 2502)]
)
def test_operator_frees_an_outbox_with_the_uuid_of_the_warning(service, call, reason):
    service.fail(call, reason, one=True)
    service.start("outbox")
    wait_until(lambda: service.logged("outbox_blocked"))
    [uuid] = service.logged("outbox_blocked")[0].jms_ids
    wait_until(lambda: uuid in service.problem())
    assert service.listed("outbox") == []
    assert "order-1" in service.command("outbox", "show", uuid)
    service.command("outbox", "retry", uuid, "--to", "REPAIR")
    wait_until(lambda: (service.arrived(), service.arrived("REPAIR"), service.problem()) == (OTHERS, [1], ""))
    assert service.runs == ALL


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    ("call", "reason"),
    [
        *[("createProducer", reason) for reason in (UNRECOGNISED, 2189)],
        *[("send", reason) for reason in (UNRECOGNISED, 2003, 2053, 2270, 2502)],
    ],
)
def test_outage_of_sends_fails_readiness_and_costs_no_message(service, mode, call, reason):
    service.fail(call, reason)
    service.start(mode)
    wait_until(lambda: service.problem().startswith(f"{'relay' if mode == 'outbox' else 'send'}: cannot send"))
    service.faults.clear()
    wait_until(lambda: service.arrived() == ALL and not service.problem())
    assert (service.runs != ALL) == (mode == "transacted" and reason in (UNRECOGNISED, 2003))
    assert service.listed("in-doubt") == service.arrived("DLQ") == []


@pytest.mark.parametrize("mode", ["plain", "transacted"])
@pytest.mark.parametrize("one", [True, False], ids=["one", "all"])
def test_commit_with_an_unknown_outcome_is_parked(service, mode, one):
    service.fail("commit", one=one)
    service.start(mode, lease=1)
    wait_until(lambda: len(service.arrived()) + len(service.listed("in-doubt")) == 4)
    assert (sorted(service.arrived()), sorted(service.runs)) == (OTHERS if one else [], ALL)


def test_recurring_rollback_fails_readiness_until_a_commit_succeeds(service, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.state.recurring_rollbacks.RERUN_TIMEOUT", 600)
    service.fail("commit", 2003)
    service.start("transacted")
    wait_until(lambda: service.problem().startswith("send: the broker keeps rolling back"))
    service.faults.clear()
    wait_until(lambda: service.arrived() == ALL and not service.problem())


def test_outbox_outlasts_an_outage_of_commits(service):
    service.fail("commit")
    service.start("outbox")
    service.wait_for_failures(4)
    assert service.command("outbox", "drop", "--all", "--yes") == "0 dropped\n"
    service.faults.clear()
    wait_until(lambda: service.arrived() == ALL)


@pytest.mark.parametrize("reason", [UNRECOGNISED, 2027, 2270, 2373, 2502])
def test_reasons_for_a_send_leave_a_commit_in_doubt(service, connection, reason):
    service.fail("committed", reason, one=True)
    service.start("plain")
    wait_until(lambda: 3 in service.arrived())
    assert (service.arrived(), len(service.listed("in-doubt"))) == (ALL, 1)
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    session.create_producer("OUT").send("order-1")
    with pytest.raises(errors.TransactionInDoubtError):
        session.commit()


def test_reason_for_a_send_keeps_the_message_of_a_failed_receive(manager, connection):
    faults = jpype.JClass("Faults")
    faults.add("receive", "IN", 2189, "poison")
    put("IN", "good")
    put("IN", "poison")
    with connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        consumer = session.create_consumer("IN")
        assert consumer.receive(30).body == "good"
        wait_until(lambda: consumer.receive(0.1) or faults.count.get())
        with pytest.raises(errors.TransactionRolledBackError):
            session.commit()
    assert manager.depth("IN") == 2


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("one", [True, False], ids=["one", "all"])
def test_failing_receive_stops_the_queue_until_it_is_repaired(service, mode, one):
    with service.declare(mode):  # a trigger's first process would doubt the older message that the failed receive returns
        pass
    service.fail("receive", one=one)
    service.start(mode)
    wait_until(lambda: service.problem().startswith("unreceivable"))
    assert service.runs == [0] * one
    service.faults.clear()
    wait_until(lambda: service.arrived() == ALL)
    assert (service.runs, len(service.logged("receive_failed"))) == (ALL, 1)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("one", [True, False], ids=["one", "all"])
def test_failing_acknowledgement_loses_and_repeats_nothing(service, mode, one):
    service.fail("acknowledge", one=one)
    service.start(mode, lease=1)
    wait_until(lambda: service.logged("settlement_undone" if mode == "transacted" else "settlement_failed"))
    service.faults.clear()
    wait_until(lambda: len(service.arrived()) + len(service.listed("in-doubt")) == 4)
    assert sorted(service.runs) == ALL
    assert bool(service.listed("in-doubt")) == (mode == "transacted")


@pytest.mark.parametrize("mode", MODES)
def test_producer_is_reopened_after_its_queue_was_altered(service, mode):
    service.start(mode)
    wait_until(lambda: service.arrived() == ALL)
    service.faults.alterations.incrementAndGet()
    put("IN", "order-4")
    wait_until(lambda: service.arrived() == [*ALL, 4])
    assert service.runs.count(4) == (2 if mode == "transacted" else 1)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("cause", ["CCSID 500", "MQRC_MISSING_REPLY_TO_Q"])
def test_invalid_message_fails_alone_and_is_not_quoted(service, caplog, mode, cause):
    caplog.set_level(logging.DEBUG)
    target, encoding = ("OUT?CCSID=500&targetClient=1", "cp500") if cause == "CCSID 500" else ("OUT", "latin-1")
    service.fail("send", 2027, one=True)
    service.start(mode, target)
    wait_until(lambda: service.arrived(encoding=encoding) == OTHERS)
    if mode == "plain":
        assert [row["reason"] for row in wait_until(lambda: service.listed("in-doubt"))] == ["send_in_doubt"]
        assert service.arrived("DLQ") == []
    else:
        wait_until(lambda: service.logged("outbox_refused") if mode == "outbox" else service.arrived("DLQ") == [1])
    assert service.runs == ALL
    assert cause in caplog.text
    assert "Private" not in caplog.text


def test_dropping_all_refused_texts_keeps_the_messages_behind_them(service):
    service.start("outbox", "OUT?CCSID=819", order_by=lambda order: "one key")
    wait_until(lambda: service.worker.triggers["IN"].counters["completed"] == 4 and service.listed("outbox"))
    assert service.command("outbox", "drop", "--all", "--yes") == "1 dropped\n"
    wait_until(lambda: service.arrived() == OTHERS)


@pytest.mark.parametrize(("text", "expected"), [("rolled back on failover to a backup", False), ("the log is full", True)])
def test_rollback_by_a_clients_own_failover_is_not_the_brokers(manager, text, expected):
    exception = jpype.JClass("javax.jms.TransactionRolledBackException")(text)
    assert is_rollback_by_broker(standard_error(exception, text)) is expected


ODD = "Private\u2019 JMSCMQ1046: 'Private'\nPrivate"


@pytest.mark.parametrize(
    "message", [Message(ODD), Message({"a": ODD}, kind=MessageKind.MAP), Message([ODD], kind=MessageKind.STREAM)]
)
def test_traceback_of_an_unmappable_text_has_no_body(connection, message):
    with pytest.raises(errors.MessageFormatError, match="CCSID 500") as raised:
        connection.send("OUT?CCSID=500", message)
    assert "Private" not in "".join(traceback.format_exception(raised.value))


HALF_AN_EMOJI = "Private \ud83d"


@pytest.mark.parametrize(
    "fields",
    [
        {"body": HALF_AN_EMOJI},
        {"body": "tea", "correlation_id": HALF_AN_EMOJI},
        {"body": {"a": HALF_AN_EMOJI}, "kind": MessageKind.MAP},
        {"body": {"a": 1}, "kind": MessageKind.MAP, "correlation_id": HALF_AN_EMOJI},
        {"body": [HALF_AN_EMOJI], "kind": MessageKind.STREAM},
        {"body": "tea", "properties": {"a": HALF_AN_EMOJI}},
    ],
)
def test_unpaired_surrogate_is_refused_and_the_process_survives(connection, fields):
    with pytest.raises(errors.MessageFormatError) as raised:
        connection.send("OUT", Message(**fields))
    assert "Private" not in "".join(traceback.format_exception(raised.value))
