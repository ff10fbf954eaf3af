"""What a caller is told if Artemis refuses a send without failing its commit. tests/scenarios/refusals uses a real broker."""

from contextlib import nullcontext
from random import Random
from types import SimpleNamespace

import pytest

from jmsclient import Queue
from jmsclient.aio.sending import Sending, send_batch
from jmsclient.concurrency.waits import run_blocking
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    InvalidDestinationError,
    JmsClientError,
    SendError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsclient.jms.sending.send_errors import SendFailure, classify, is_outage
from jmsclient.message.commit_groups import GroupedContent
from jmsclient.outbox.records import to_record
from jmsclient.outbox.sender import BatchSender
from jmsclient.transport.brokers.replies import TemporaryQueueGoneError, concerns_temporary
from jmsclient.transport.capabilities import Capabilities
from jmsclient.trigger.sending.send_queue import REFUSAL_TIMEOUT, SendMode, SendQueue
from jmsclient.trigger.state.publication import OutgoingMessage, Publication, SendInDoubtError
from jmsclient_jvm.sending import producer
from tests.support.fake_jms_answers import AnsweringBroker, FakeAnswers
from tests.support.fake_jms_sends import OUT, line
from tests.support.timeline import Timeline

CAPABILITIES = Capabilities(take_on_arrival=True, delivery_count="exact", reject="requeue")


@pytest.fixture
def broker(monkeypatch):
    with Timeline(Random(1)) as timeline:
        yield AnsweringBroker(monkeypatch, timeline)


@pytest.fixture(params=[False, True], ids=["sending", "receiving"])
def transaction(request, broker):
    session = broker.session(transacted=True)
    session.slot.is_for_receiving = request.param
    return session


def send(sender, texts):
    messages = list(map(line, texts.split())) if isinstance(texts, str) else texts
    return sender.send(messages, room_deadline=0.0, confirm_timeout=60)


def opened(broker):
    return broker.session().open_sender(OUT, None)


@pytest.mark.parametrize(("texts", "stored"), [("bad", ""), ("bad a", ""), ("a b bad c", "a b"), ("a bad1 b bad2", "a")])
def test_send_ends_at_the_rejected_message(broker, texts, stored):
    sender = opened(broker)
    with pytest.raises(SendError, match="rejected by policy") as caught:
        send(sender, texts)
    error = caught.value
    assert (broker.arrived, classify(error)) == (stored.split(), SendFailure.REJECTED)
    assert (len(error.confirmed), len(error.unsent)) == (len(stored.split()), len(texts.split()) - len(stored.split()))
    send(sender, "later")
    assert (broker.arrived[-1], sender._context.failure) == ("later", None)


def test_rejection_leaves_its_whole_commit_group_unsent(broker):
    with pytest.raises(SendError):
        send(opened(broker), [line("a"), GroupedContent(line("b"), "group"), GroupedContent(line("bad"), "group")])
    assert broker.arrived == ["a"]


@pytest.mark.parametrize("texts", ["gone", "a gone"])
def test_known_refusal_keeps_its_class(broker, texts):
    with pytest.raises(ConfigurationError, match="may not create"):
        send(opened(broker), texts)
    assert broker.arrived == []


def test_lone_send_takes_one_round_trip_until_the_broker_refuses_one(broker):
    def round_trips(texts):
        before = broker.round_trips
        send(sender, texts)
        return broker.round_trips - before

    sender = opened(broker)
    assert (round_trips("a"), round_trips("b c d")) == (1, 2)
    with pytest.raises(SendError):
        send(sender, "bad")
    send(sender, "e")
    assert round_trips("f") == 2


@pytest.mark.parametrize("texts", ["bad", "a bad", "gone a"])
def test_transaction_with_a_refused_send_commits_nothing(broker, transaction, texts):
    sender, java_session = transaction.open_sender(OUT, None), transaction.slot.session
    send(sender, texts)
    with pytest.raises(TransactionRolledBackError):
        transaction.commit(None)
    assert broker.commits == 0
    send(sender, "later")
    transaction.commit(None)
    assert broker.arrived == ["later"]
    assert (transaction.slot.session is java_session) == transaction.slot.is_for_receiving


@pytest.mark.parametrize("name", ["replies.*", "replies.#"])
def test_refused_wildcard_fails_its_send_instead_of_the_commit(broker, transaction, monkeypatch, name):
    monkeypatch.setattr(producer, "java_name", lambda _: name)
    sender = transaction.open_sender(OUT, None)
    send(sender, "accepted")
    with pytest.raises(InvalidDestinationError):
        send(sender, "wild")
    transaction.commit(None)
    assert broker.arrived == ["accepted"]


def test_refused_message_with_a_duplicate_id_gets_no_commit_that_would_store_its_id(broker):
    with pytest.raises(ConfigurationError):
        send(opened(broker), [line("gone", duplicate_id="17")])
    assert broker.commits == 0


def test_unconfirmed_commit_is_in_doubt_also_after_a_refusal(broker, transaction):
    send(transaction.open_sender(OUT, None), "bad")
    with pytest.raises(TransactionRolledBackError):
        transaction.commit(None)
    transaction.slot.executor.submit(lambda: transaction.slot.session).wait(None)
    broker.commit_faults = ["after"]
    with pytest.raises(TransactionInDoubtError):
        transaction.commit(None)


def test_rollback_without_a_refusal_keeps_the_session(broker, transaction):
    sender, java_session = transaction.open_sender(OUT, None), transaction.slot.session
    send(sender, "a")
    transaction.rollback(redelivery_delay=0, deadline=None)
    assert (transaction.slot.session is java_session, broker.discarded) == (True, 1)


def test_late_refusal_fails_neither_another_destination_nor_the_rollback(broker, transaction):
    sender = transaction.open_sender(OUT, None)
    send(sender, "bad1")
    send(transaction.open_sender(Queue("other"), None), "a")
    send(sender, "bad2")
    transaction.rollback(redelivery_delay=0, deadline=None)
    transaction.commit(None)
    assert (broker.arrived, transaction.slot.context.failure) == ([], None)


def test_rollback_outlasts_the_refusal_of_a_send_that_has_raised(broker, transaction):
    send(transaction.open_sender(OUT, None), "a")
    transaction.slot.executor.submit(transaction.slot.await_answers).wait(None)
    transaction.slot.sending_session._send(OUT, line("bad"))
    transaction.rollback(redelivery_delay=0, deadline=None)
    assert transaction.slot.context.failure is None


def test_missing_answer_is_an_outage_that_rolls_a_transaction_back(broker, transaction):
    sender, broker.is_silent = transaction.open_sender(OUT, None), True
    send(sender, "a b")
    with pytest.raises(TransactionRolledBackError) as caught:
        transaction.commit(None)
    assert (type(caught.value.__cause__), broker.commits) == (ConnectionLostError, 0)


def test_missing_answer_is_an_outage_that_leaves_a_send_unsent(broker):
    sender, broker.is_silent = opened(broker), True
    with pytest.raises(ConnectionLostError, match="did not answer"):
        send(sender, "a b")
    assert broker.commits == 0


@pytest.mark.parametrize(("earlier", "commits"), [("a", True), ("gone1", False)])
def test_late_reply_alone_does_not_fail_its_transaction(broker, transaction, monkeypatch, earlier, commits):
    sender = transaction.open_sender(OUT, None)
    monkeypatch.setattr(producer, "is_temporary", lambda *_: True)
    replies = transaction.open_sender(Queue("replies"), None)
    send(sender, earlier)
    send(replies, "accepted")
    with pytest.raises(SendError) as caught:
        send(replies, "other gone2")
    assert isinstance(caught.value.__cause__, TemporaryQueueGoneError)
    with nullcontext() if commits else pytest.raises(TransactionRolledBackError):
        transaction.commit(None)
    assert broker.arrived == ["a"] * commits


def test_rejection_by_a_temporary_destination_is_marked(broker, monkeypatch):
    monkeypatch.setattr(producer, "is_temporary", lambda *_: True)
    with pytest.raises(SendError) as caught:
        send(opened(broker), "bad")
    assert concerns_temporary(caught.value)


def test_other_calls_do_not_wait_for_a_rejected_one(broker):
    sender, done, timeline = opened(broker), [], broker.timeline
    resources = SimpleNamespace(
        run=lambda target, _: timeline.thread(target).start(),
        refusals=set(),
        connections=SimpleNamespace(capabilities=CAPABILITIES),
    )
    queue = SendQueue(
        "book", timeline, resources, lambda _: {}, lambda _, batch, *__: send(sender, batch), lambda: SendMode.PIPELINED
    )

    def submit(*texts):
        queue.submit([Publication([OutgoingMessage(text, OUT, line(text))]) for text in texts], done.append)

    submit("bad1", "a", "bad2", "b")
    timeline.pause(1)
    assert broker.arrived == ["a", "b"]
    for number in range(4 * int(REFUSAL_TIMEOUT + 10)):
        submit(str(number))
        timeline.pause(0.25)
    timeline.pause(1)
    assert [type(call.error) for call in done if call.error] == [SendInDoubtError] * 2
    assert len(broker.arrived) == len(done) - 2 == number + 3


class TaskSend:
    """Stands in for `Sending`, which needs an event loop."""

    message_id = Sending.message_id

    def __init__(self, text):
        self._content, self._error = line(text), None


def send_from_tasks(broker, texts, after_attempt=lambda: None):
    """Merge the sends as `jmsclient.aio` does. Return their errors by text, and the number of messages in all attempts."""
    sender, attempted = opened(broker), []
    sends = list(map(TaskSend, texts))

    def transmit(contents):
        attempted.extend(contents)
        try:
            return [receipt.message_id for receipt in send(sender, contents)]
        finally:
            after_attempt()
        yield

    run_blocking(send_batch(sends, transmit, CAPABILITIES))
    return {sending._content.body(): sending._error for sending in sends if sending._error}, len(attempted)


@pytest.mark.parametrize("rejected", [{5}, {0, 1, 39}, {5, 7, 8, 20}, set(range(40))])
def test_other_tasks_do_not_fail_with_a_rejected_one(broker, rejected):
    texts = [f"bad{number}" if number in rejected else str(number) for number in range(40)]
    errors, attempted = send_from_tasks(broker, texts)
    assert (broker.arrived, list(errors)) == ([text for text in texts if text.isdigit()], [f"bad{n}" for n in sorted(rejected)])
    assert attempted <= 3 * len(texts)


def test_tasks_behind_a_rejection_fail_together_at_an_outage(broker):
    errors, attempted = send_from_tasks(broker, ["a", "bad", "b", "c", "d"], lambda: broker.commit_faults.append("after"))
    assert (broker.arrived, attempted) == (["a", "b"], 6)
    assert [text for text, error in errors.items() if is_outage(error)] == ["b", "c", "d"]
    assert [text for text, error in errors.items() if error.in_doubt] == ["b"]


def test_slow_answers_do_not_cause_a_test_of_the_connection(broker, monkeypatch):
    sender, broker.latency = opened(broker), 0.2
    monkeypatch.setattr(sender._context, "is_alive", lambda: pytest.fail("this costs two round trips"))
    send(sender, "a b")
    assert broker.arrived == ["a", "b"]


def test_outbox_rows_wait_only_for_a_rejected_row_of_their_own_key(broker):
    session, sender = broker.session(), opened(broker)
    connection = SimpleNamespace(capabilities=CAPABILITIES)
    pooled = SimpleNamespace(inner=session, connection=connection, senders=SimpleNamespace(sender=lambda *_: sender))
    sessions = SimpleNamespace(borrow=lambda *_, **__: nullcontext(pooled), discard=lambda _: None)
    keys = {"a": None, "bad1": "k", "b": None, "behind": "k", "bad2": None, "c": "other"}
    rows = [(number, *to_record(OUT, line(text), key)[1:3]) for number, (text, key) in enumerate(keys.items())]
    result = BatchSender(SimpleNamespace(connections=connection, sessions=sessions), broker.timeline).send(OUT.route, rows)
    assert (broker.arrived, result.sent, result.refused) == (["a", "b", "c"], [0, 2, 5], {})


def test_lone_send_whose_answer_is_abandoned_is_not_confirmed(broker, monkeypatch):
    sender = opened(broker)
    monkeypatch.setattr(FakeAnswers, "isAbandoned", True)
    with pytest.raises(ConnectionLostError, match="failed before a send was answered"):
        send(sender, "a")
    assert broker.commits == 0


def test_connection_that_is_lost_after_the_answers_gets_no_commit(broker, transaction, monkeypatch):
    slot = transaction.slot
    confirm_sends = slot.confirm_sends

    def confirm_and_lose(**arguments):
        confirm_sends(**arguments)
        slot.context.failure = "lost"

    send(transaction.open_sender(OUT, None), "a b")
    monkeypatch.setattr(slot, "confirm_sends", confirm_and_lose)
    with pytest.raises(JmsClientError):
        transaction.commit(None)
    assert broker.commits == 0
