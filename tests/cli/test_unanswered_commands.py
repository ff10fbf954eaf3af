"""A command does not take a silent broker, a lost connection or an unreachable history for an empty result."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from jmsclient import ConnectionLostError, MessageConsumer, Queue, connect, events
from jmsclient.buffer.intake import Intake
from jmsclient.cli.main import main
from jmsclient.cli.repair_tally import RepairTally
from jmsclient.errors import HistoryUnavailableError
from jmsclient.jms.connection import core_of
from jmsclient.jms.consumer import consumer_core
from jmsclient.message.dead_letter import ORIGINAL_DESTINATION, SERVICE
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.dead_letters import DeadLetterRetry
from jmsclient.operations.trace import Trace
from jmsclient.testing import ScriptedBackend
from tests.support.amqp.peer import FLOW, Peer, record_credit
from tests.support.waiting import TIMEOUT, wait_until


@pytest.fixture(autouse=True)
def keep_signal_handlers(monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)


@pytest.fixture
def store(tmp_path):
    with connect(url := f"embedded:?store={tmp_path / 'store.db'}") as connection:
        connection.send("DLQ", "tea", properties={ORIGINAL_DESTINATION: "queue:///orders", SERVICE: "default", "uuid": "17"})
    return url


@pytest.mark.parametrize(
    ("command", "exit_code"),
    [
        ("retry --all", 1),
        ("retry --from billing", 1),
        ("retry --all --limit 1", 1),
        ("retry 17 18 --limit 2", 1),
        ("drop --all", 1),
        ("retry 17", 0),
        ("drop 17 --yes", 0),
        ("drop --all --yes", 0),  # searches only the default queue in any case
        ("retry --all --queue DLQ", 0),
        ("list", 1),
    ],
)
@pytest.mark.slow_except(2)
def test_unreachable_history_fails_a_repair_that_may_have_missed_a_queue(store, monkeypatch, command, exit_code):
    def refuse(*_):
        raise HistoryUnavailableError("no answer")

    monkeypatch.setattr("jmsclient.cli.error_queues.open_store", refuse)
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)
    assert main(["dead-letters", *command.split(), "--url", store, "--history", "redis://history.invalid"]) == exit_code


@pytest.mark.slow
def test_receiving_all_fails_if_the_broker_never_confirms_the_end(capsys):
    with Peer() as peer:
        peer.on[FLOW] = record_credit
        assert main(["receive", "orders", "--all", "--request-timeout", "1.2", "--url", peer.url]) == 1
    assert "more messages may be waiting" in capsys.readouterr().err


def test_receive_fails_if_the_loss_of_its_acknowledgement_is_not_yet_reported(monkeypatch, capsys):
    def hold_report(event):
        if event.name == "link_lost":
            is_lost.set()
            is_checked.wait(TIMEOUT)

    def lose_connection(line):
        losing.submit(backend.lose_link)
        assert is_lost.wait(TIMEOUT)

    def check(intake, arrival):
        try:
            return has_lost(intake, arrival)
        finally:
            is_checked.set()

    is_lost, is_checked, has_lost = threading.Event(), threading.Event(), Intake.has_lost
    monkeypatch.setattr("jmsclient.cli.receive.write_line", lose_connection)
    monkeypatch.setattr(Intake, "has_lost", check)
    with ScriptedBackend() as backend, ThreadPoolExecutor(1) as losing, ExitStack() as stack:
        stack.callback(events.subscribe(hold_report))
        backend.deliver("queue:///orders", "tea")
        assert main(["receive", "orders", "--timeout", "30", "--url", f"failover:({backend.url})"]) == 1
    assert "may be delivered again" in capsys.readouterr().err


def test_receive_that_times_out_during_an_outage_names_it(monkeypatch, capsys):
    def receive_during_outage(consumer, timeout):
        backend.refuse_connect(ConnectionLostError("down"))
        backend.lose_link()
        wait_until(lambda: "link_lost" in seen)
        return receive(consumer, timeout)

    receive, seen = MessageConsumer.receive, []
    monkeypatch.setattr(MessageConsumer, "receive", receive_during_outage)
    with ScriptedBackend() as backend, ExitStack() as stack:
        stack.callback(events.subscribe(lambda event: seen.append(event.name)))
        assert main(["receive", "orders", "--timeout", "0.01", "--url", f"failover:({backend.url})"]) == 1
    assert "was lost" in capsys.readouterr().err


def test_trace_fails_if_its_search_is_interrupted(store, monkeypatch, capsys):
    def lose_second_search(trace, connection, destination, ids):
        if trace.steps:
            raise ConnectionLostError("cut")
        search(trace, connection, destination, ids)

    search = Trace._search_listing
    monkeypatch.setattr(Trace, "_search_listing", lose_second_search)
    assert main(["trace", "17", "--url", store, "--queue", "DLQ", "--queue", "orders"]) == 1
    assert "DLQ" in capsys.readouterr().out


@pytest.mark.parametrize("action", ["drop", "requeue"])
def test_dead_letters_stay_if_their_connection_was_replaced(action):
    with ScriptedBackend() as backend, connect(f"failover:({backend.url})?initial_reconnect_delay=0.001") as connection:
        backend.deliver("failed", "tea")
        with DeadLetterQueue(connection, Queue("failed")) as letters:
            found = letters.find(lambda _: True, 1)
            backend.lose_link()
            wait_until(lambda: core_of(connection).transport.loss_count)
            with pytest.raises(ConnectionLostError):
                letters.drop(found) if action == "drop" else letters.requeue(found, Queue("orders"))
            with pytest.raises(ConnectionLostError):
                letters.find(lambda _: False, None)
        assert (len(backend.waiting("failed")), backend.waiting("orders")) == (1, [])


@pytest.mark.parametrize("is_reported", [False, True])
def test_refusal_during_a_loss_is_not_final(store, monkeypatch, is_reported):
    def lose(*_):
        raise ConnectionLostError("cut")

    with connect(store) as connection:
        connection.send("failed", "no origin")
        with DeadLetterQueue(connection, Queue("failed")) as letters:
            results = DeadLetterRetry(letters=letters, to_trigger=print).run(letters.find(lambda _: True, 1))
            monkeypatch.setattr(letters, "check_no_known_loss" if is_reported else "check_connection", lose)
            if not is_reported:
                assert next(results).problem
            with pytest.raises(ConnectionLostError):
                next(results)


def test_waiting_receive_fails_if_its_acknowledgement_was_lost(monkeypatch, capsys):
    def receive_and_lose(consumer, timeout):
        message = receive(consumer, timeout)
        backend.lose_link()
        wait_until(lambda: consumer_core(consumer).intake.has_lost(message.arrival))
        return message

    receive = MessageConsumer.receive
    monkeypatch.setattr(MessageConsumer, "receive", receive_and_lose)
    with ScriptedBackend() as backend:
        backend.deliver("orders", "tea")
        assert main(["receive", "orders", "--timeout", "30", "--url", f"failover:({backend.url})"]) == 1
    assert "may be delivered again" in capsys.readouterr().err


def test_tally_says_what_is_done_and_unknown():
    tally = RepairTally("requeued", has_ids=True)
    assert tally.describe() == "requeued: 0; to finish, run the command again"
    tally.begin(5, may_repeat=True)
    tally.record(2)
    tally.record(1, is_done=False)
    assert tally.describe() == (
        "requeued: 2, and unknown: 2; to finish, run the command again with the ids that are still listed, "
        "which may requeue a message twice"
    )
